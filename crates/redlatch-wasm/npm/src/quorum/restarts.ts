// Tells a client's module which servers are behind its nodes (R23). Clients may share a node's
// connection, and so its `ServerWatch`. A client follows the watches only while it has locks, so
// that they do not keep it in memory, and catches up at its next lock.
import { RESTART_GRACE } from "../base/constants.js";
import { encodeOne } from "../base/text.js";
import type { Core } from "../base/wasm.js";
import type { Follower, ServerInfo, WatchedServer } from "../base/watched.js";
import type { Peer } from "../peers/peer.js";

export class Restarts {
    /** Called after a restart, for holders that the module does not renew. */
    readonly listeners = new Set<() => void>();
    readonly #followers: NodeFollower[] = [];
    #locks = 0;

    constructor(core: Core, nodes: readonly Peer[]) {
        for (const [node, { health }] of nodes.entries()) {
            if (!health?.watch) continue;

            health.watch.isWanted = true;
            this.#followers.push(new NodeFollower(core, node, health.watch, this.listeners));
        }
    }

    /** Records that the module has opened a lock, which has not sent a command yet. */
    addLock(): void {
        this.#locks += 1;
        if (this.#locks > 1) return;

        for (const follower of this.#followers) {
            follower.watch.followers.add(follower);
            follower.update();
        }
    }

    removeLock(): void {
        this.#locks -= 1;
        if (this.#locks > 0) return;

        for (const follower of this.#followers) follower.watch.followers.delete(follower);
    }
}

class NodeFollower implements Follower {
    /** The replies that the module has got last. */
    #noted: ServerInfo | undefined;

    constructor(
        readonly core: Core,
        readonly node: number,
        readonly watch: WatchedServer,
        readonly listeners: ReadonlySet<() => void>,
    ) {}

    update(): void {
        const { latest, previous } = this.watch;
        if (!latest || latest === this.#noted) return;

        // A new client also learns of a restart that its connection has just seen. After the grace
        // it does not, or each client of a program that makes one per request would wait a second.
        const isRecent = performance.now() < latest.readAt + RESTART_GRACE;
        if (!this.#noted && previous && isRecent) this.#note(previous);

        if (!this.#note(latest)) return;
        for (const listener of this.listeners) listener();
    }

    isWatching(): boolean {
        return this.core.is_watched(this.node);
    }

    reconnectDelay(): number {
        return this.core.reconnect_delay(this.node);
    }

    /** Returns `true` if the node has restarted. */
    #note(info: ServerInfo): boolean {
        this.#noted = info;
        return this.core.note_server(
            this.node,
            encodeOne(info.server),
            encodeOne(info.persistence),
            performance.now() - info.readAt,
            this.watch.hasSentinels,
        );
    }
}
