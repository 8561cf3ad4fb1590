// What an isolate has seen of a server, so that later invocations notice its restart (R23).
import { INFO_PAUSE, WORKER_SERVERS } from "../base/constants.js";
import { since } from "../connect/ticks.js";
import { SECTIONS, ServerHistory } from "../nodes/server-history.js";
import type { Connection } from "./connection.js";

/** By user and address, because only some users may read `INFO`. Most recently used last. */
const histories = new Map<string, History>();

export function historyOf(address: string): History {
    const history = histories.get(address) ?? new History(false);
    histories.delete(address);
    histories.set(address, history);

    const [oldest = ""] = histories.keys();
    if (histories.size > WORKER_SERVERS) histories.delete(oldest);
    return history;
}

export class History extends ServerHistory {
    /** When `INFO` has last been useless, as with a proxy. */
    #refusedAt: number | undefined;

    /** Sends `INFO` on a new connection, unless that is needless. Resolves after its replies. */
    async read(connection: Connection): Promise<void> {
        const hasRefused = this.#refusedAt !== undefined && since(this.#refusedAt) < INFO_PAUSE;
        if (!this.isWanted || hasRefused) return;

        const replies = await connection.query(SECTIONS.map((section) => ["INFO", section]));
        if (this.record(replies)) return;

        // A proxy may close the connection on `INFO`, as twemproxy does.
        if (connection.error) this.failures += 1;
        if (!this.latest) this.#refusedAt = Date.now();
    }

    /** Records a failed attempt to connect. The node is down, and so has refused nothing. */
    noteFailure(): void {
        this.failures += 1;
        this.#refusedAt = undefined;
    }
}
