// Makes an ioredis client reconnect sooner than it would by itself, if its connection is dead or
// leads to a former primary. The application may share the client, and a reconnect ends its `WATCH`
// and replays its pending commands. So this reconnects only if the server replies as a replica, if
// sentinels have replaced it, or if a long-idle connection leaves our commands without a reply.
import { sleep } from "../base/clock.js";
import { followSentinels } from "./failover.js";

/**
 * A connection is suspect only after it has been idle for this long. Load balancers and NAT
 * gateways do not drop a connection sooner.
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
     * Whether this socket is known to have delivered a reply. Until then, `#idleSince` is
     * unreliable: the connection may have been idle for any time before we began to listen.
     */
    #hasReplied = false;
    /**
     * The first argument of each command that we have sent since the connection was idle. `#watch`
     * uses them to tell our pending commands from the application's.
     */
    #sent: Set<unknown> | undefined;
    #allowedAt = -Infinity;

    constructor(client: Ioredis) {
        this.#client = client;
        this.#listen();
        client.on("ready", () => {
            this.#listen();
            this.#reset(true);
        });

        followSentinels(client, () => {
            // Don't wait for `MIN_INTERVAL_MS`: until the client leaves, a lock can have two
            // holders.
            this.#allowedAt = -Infinity;
            return this.leaveServer();
        });
    }

    /**
     * Records a command that is being sent. If the connection may have been idle, starts `#watch`,
     * which reconnects if no reply arrives.
     */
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

    /** Disconnects from a server that is not the primary. Returns `false` if it may not. */
    leaveServer(): boolean {
        if (!this.#tryBegin()) return false;

        // `disconnect(true)` makes ioredis 4.31 to 6.2 reconnect afterwards (`Redis.js` of 5.11).
        // These versions only half-close the socket at first (`connectors/AbstractConnector.js`),
        // so pending commands get their replies. With `stream.destroy()` instead, ioredis would
        // replay those commands.
        this.#client.disconnect(true);
        return true;
    }

    /**
     * Listens to the client's socket, if that has changed. During maintenance, ioredis 6.2 replaces
     * the socket without the event `ready` (`commitHandoff` in `Redis.js`). If we relied on that
     * event, we would listen to the old socket, and destroy a healthy connection as unresponsive.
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
        // Sleep once more, so that replies which have already arrived are read. After the event
        // loop was blocked, timers fire before the sockets are read.
        await sleep(1);
        this.#listen();
        if (this.#sent !== sent) return;

        // Reconnect only if all pending commands are ours. ioredis 4.31 to 6.2 keep the pending
        // commands in the private `commandQueue` (`sendCommand` in `Redis.js` of 5.11). Without
        // this check, we would mistake a blocking command of the application, such as `BLPOP`, for
        // a dead connection.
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
     * Returns `true` if the client may be disconnected now. Returns `false` if that was tried
     * within `MIN_INTERVAL_MS`, or if ioredis would not reconnect afterwards.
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
