// Tells a client's module which servers are behind its nodes (R23). Clients may share a node's
// connection, and so its `ServerWatch`. A client follows the watches only while it has locks, so
// that they do not keep it in memory, and catches up at its next lock.
//
// In a Worker, no invocation may act for another. So a client only catches up before each vote, and
// each holder renews when its own socket has closed: see `Sender.renewIfDisconnected`.
import { hasIsolatedRequests } from "../base/runtime.js";
import { encodeOne } from "../base/text.js";
import type { Core } from "../base/wasm.js";
import type { Follower, ServerInfo, WatchedServer } from "../base/watched.js";
import type { Peer } from "../peers/peer.js";

export class Restarts {
    /** Called after a restart, for holders that the module does not renew. */
    readonly listeners = new Set<() => void>();
    readonly #followers: NodeFollower[] = [];
    /** In a Worker, the follower of each node. */
    readonly #isolated: (NodeFollower | undefined)[] = [];
    #locks = 0;

    constructor(core: Core, nodes: readonly Peer[]) {
        const isIsolated = hasIsolatedRequests();
        for (const [node, { health }] of nodes.entries()) {
            if (!health?.watch || (isIsolated && !health.connection)) continue;

            health.watch.isWanted = true;
            const follower = new NodeFollower(core, node, health.watch, this.listeners);
            if (isIsolated) this.#isolated[node] = follower;
            else this.#followers.push(follower);
        }
    }

    /** Call this before the module gets a reply of `node`. */
    beforeVote(node: number): void {
        this.#isolated[node]?.catchUp();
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
        if (!this.catchUp()) return;

        this.core.handle_restart(this.node);
        for (const listener of this.listeners) listener();
    }

    isWatching(): boolean {
        return this.core.is_watched(this.node);
    }

    reconnectDelay(): number {
        return this.core.reconnect_delay(this.node);
    }

    /** Passes the latest replies to the module. Returns `true` if the node may have restarted. */
    catchUp(): boolean {
        const { latest, hasSentinels } = this.watch;
        if (!latest || latest === this.#noted) return false;
        this.#noted = latest;

        const unset = -1;
        const now = performance.now();
        const { server, persistence, readAt, failures = unset, restartedAt } = latest;
        return this.core.note_server(
            this.node,
            encodeOne(server),
            encodeOne(persistence),
            now - readAt,
            failures,
            restartedAt === undefined ? unset : now - restartedAt,
            hasSentinels,
        );
    }
}
