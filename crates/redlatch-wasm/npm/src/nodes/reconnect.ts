// Triggers early a reconnect that an ioredis client needs anyway. The application may share the
// client, and a reconnect ends its `WATCH` and replays its pending commands. So this reconnects
// only when the need is certain.
import { sleep } from "../base/clock.js";

/**
 * Load balancers and NAT gateways drop a connection only after it has been idle for longer than
 * this.
 */
const IDLE_MS = 30_000;
const UNRESPONSIVE_AFTER_MS = 2000;
const MIN_INTERVAL_MS = 5000;

// biome-ignore lint/suspicious/noExplicitAny: a client of any version, with its private parts
type Ioredis = any;

/** Monitors the connection of a non-cluster client. */
export class Reconnect {
    readonly #client: Ioredis;
    /** The socket that we listen to. */
    #stream: unknown;
    /** When bytes last arrived, or else when we began to listen. */
    #idleSince = performance.now();
    /**
     * Until this is set, the connection may have been idle for any time before we began to listen.
     */
    #hasReplied = false;
    /** The first arguments of the commands that we have sent since the connection was idle. */
    #sent: Set<unknown> | undefined;
    #allowedAt = -Infinity;

    constructor(client: Ioredis) {
        this.#client = client;
        this.#listen();
        client.on("ready", () => {
            this.#listen();
            this.#reset(true);
        });
    }

    /** Records a command. Reconnects if the command shows that an idle connection is dead. */
    noteSent(command: readonly string[]): void {
        this.#listen();
        const untilIdle = Math.max(this.#idleSince + IDLE_MS - performance.now(), 0);
        if (this.#hasReplied && untilIdle > 0) return;

        if (!this.#sent) {
            this.#sent = new Set();
            void this.#watch(this.#sent, untilIdle + UNRESPONSIVE_AFTER_MS);
        }
        this.#sent.add(command[1]);
    }

    /** Disconnects from a server that has replied as a replica. */
    leaveReplica(): void {
        // With `true`, ioredis 4.31 to 6.2 reconnect afterwards (`Redis.js` of 5.11). They only
        // half-close the socket at first (`connectors/AbstractConnector.js`), so pending commands
        // get their replies. After `stream.destroy()`, ioredis would replay them.
        if (this.#tryBegin()) this.#client.disconnect(true);
    }

    /**
     * Follows the client's socket. During maintenance, ioredis 6.2 replaces it without the event
     * `ready` (`commitHandoff` in `Redis.js`). We would listen to the old socket, and destroy a
     * healthy connection as unresponsive.
     */
    #listen(): void {
        const { status, stream } = this.#client;
        if (status !== "ready" || stream === this.#stream) return;

        this.#stream = stream;
        this.#reset(false);
        stream.on("data", () => this.#reset(true));
    }

    #reset(hasReplied: boolean): void {
        this.#idleSince = performance.now();
        this.#hasReplied = hasReplied;
        this.#sent = undefined;
    }

    async #watch(sent: Set<unknown>, ms: number): Promise<void> {
        await sleep(ms);
        // After the event loop was blocked, timers fire before the received replies are read.
        await sleep(1);
        this.#listen();
        if (this.#sent !== sent) return;

        // ioredis 4.31 to 6.2 keep the pending commands in the private `commandQueue`
        // (`sendCommand` in `Redis.js` of 5.11). Without it, we would mistake a blocking command of
        // the application, such as `BLPOP`, for a dead connection.
        const pending = this.#client.commandQueue.toArray();
        if (pending.length === 0) {
            // No reply is pending, so the lack of traffic proves nothing. Watch the next command.
            this.#sent = undefined;
            return;
        }

        const isOurs = ({ command }: Ioredis): boolean => sent.has(command.args[0]);
        if (pending.every(isOurs) && this.#tryBegin()) this.#client.stream.destroy();
    }

    /**
     * Returns `true` to allow a reconnect, unless one was recent or the client would stay closed.
     */
    #tryBegin(): boolean {
        const { status, options } = this.#client;
        if (status !== "ready" || performance.now() < this.#allowedAt) return false;

        this.#allowedAt = performance.now() + MIN_INTERVAL_MS;
        // ioredis 4.31 to 6.2 reconnect only if `retryStrategy` returns a number, and pass it 1 for
        // the first attempt (`closeHandler` in `redis/event_handler.js`). Without this trial call,
        // we could close the application's client for good.
        return typeof options.retryStrategy?.(1) === "number";
    }
}
