// What a program has seen of one server, on all its connections (R23). `nodes/tcp/history.rs` of
// edge Rust is this file's counterpart.
import type { Reply } from "../base/node.js";
import { textOf } from "../base/text.js";
import type { Follower, ServerInfo, WatchedServer } from "../base/watched.js";

/** The sections of `INFO` that show a start. Redis 6.2 takes only one in each command. */
export const SECTIONS = ["server", "persistence"];

export class ServerHistory implements WatchedServer {
    latest: ServerInfo | undefined;
    connections = 0;
    readonly followers = new Set<Follower>();
    isWanted = false;
    /** How many attempts to connect have failed. */
    failures = 0;

    constructor(readonly hasSentinels: boolean) {}

    get isLoading(): boolean {
        return /^loading:1/m.test(this.latest?.persistence ?? "");
    }

    /** Records the replies to `INFO`. Returns `false` if they have an error other than `NOPERM`. */
    record(replies: readonly (Reply | Error)[]): boolean {
        const error = replies.find((it) => it instanceof Error);
        if (error && !error.message.startsWith("NOPERM")) return false;

        const [server = "", persistence = ""] = error ? [] : replies.map(textOf);
        const failures = error && this.failures;
        const readAt = performance.now();

        const { latest } = this;
        const [id, earlierId] = [server, latest?.server].map(runId);
        const hasRestarted = failures
            ? failures !== latest?.failures
            : id && earlierId && id !== earlierId;
        const restartedAt = hasRestarted || this.isLoading ? readAt : latest?.restartedAt;

        this.latest = { server, persistence, readAt, failures, restartedAt };
        for (const follower of this.followers) follower.update();
        return true;
    }
}

function runId(server = ""): string | undefined {
    return /^run_id:(\w+)/m.exec(server)?.[1];
}
