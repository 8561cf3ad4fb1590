// Hastens a reconnect that an ioredis client needs anyway. The connection is the application's: a
// reconnect ends its `WATCH` and repeats its pending commands, so nothing less certain causes one.
import { sleep } from "../base/clock.js";

/** Load balancers and NAT gateways drop a connection only after it has been idle for longer. */
const IDLE_MS = 30_000;
const SILENCE_MS = 2000;
const MIN_INTERVAL_MS = 5000;

// biome-ignore lint/suspicious/noExplicitAny: a client of any version, with its private parts
type Ioredis = any;

/** Watches the connection of a client that is no cluster. */
export class Reconnect {
    readonly #client: Ioredis;
    /** When bytes last arrived; unknown for a client that was connected before we got it. */
    #arrivedAt: number | undefined;
    /** The first arguments of the commands that we have sent since the connection was idle. */
    #sent: Set<unknown> | undefined;
    #allowedAt = -Infinity;

    constructor(client: Ioredis) {
        this.#client = client;
        const note = (): void => {
            this.#arrivedAt = performance.now();
            this.#sent = undefined;
        };
        client.on("ready", () => (note(), client.stream.on("data", note)));
        if (client.status === "ready") client.stream.on("data", note);
    }

    /** Notes a command. Reconnects if it finds an idle connection dead. */
    noteSent(command: readonly string[]): void {
        if (performance.now() - (this.#arrivedAt ?? -Infinity) < IDLE_MS) return;
        if (!this.#sent) void this.#watch((this.#sent = new Set()));
        this.#sent.add(command[1]);
    }

    async #watch(sent: Set<unknown>): Promise<void> {
        // After a busy moment, timers fire before the answers that have arrived are read.
        for (const ms of [SILENCE_MS + (this.#arrivedAt ? 0 : IDLE_MS), 1]) await sleep(ms);
        const isOurs = ({ command }: Ioredis): boolean => sent.has(command.args[0]);
        if (this.#sent === sent && this.#client.commandQueue.toArray().every(isOurs)) this.now();
    }

    /** Reconnects, unless that has just been done, or the client would stay closed. */
    now(): void {
        const { status, options, stream } = this.#client;
        if (status !== "ready" || performance.now() < this.#allowedAt) return;
        this.#allowedAt = performance.now() + MIN_INTERVAL_MS;
        if (typeof options.retryStrategy?.(1) === "number") stream.destroy();
    }
}
