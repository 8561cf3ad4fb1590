// Feeds a `ServerWatch` from the connections of an ioredis client, which reconnects on its own
// schedule. This file uses private parts of `Redis.js` and `redis/event_handler.js`, which are the
// same in ioredis 4.31 to 6.2.
import { sleep } from "../base/clock.js";
import { timeoutError } from "../base/node-error.js";
import type { Reconnect } from "./reconnect.js";
import { ServerWatch, forward } from "./server-watch.js";

/** How long the ready check may sleep while a client has locks. */
const MAX_READY_SLEEP_MS = 500;

// biome-ignore lint/suspicious/noExplicitAny: a client of any version, with its private parts
type Ioredis = any;

export class IoredisWatch extends ServerWatch {
    readonly #client: Ioredis;
    /** The socket of the connection that the watch knows. */
    #stream: unknown;
    /** The `INFO` commands on that connection, as objects of ioredis. */
    readonly #commands: Ioredis[];

    constructor(client: Ioredis, reconnect: Reconnect) {
        const commands: Ioredis[] = [];
        const sendCommand = (command: unknown): Promise<unknown> => {
            commands.push(command);
            return client.sendCommand(command);
        };

        super((args, onReply) => {
            reconnect.noteSent(args);
            const reply = client.info.call({ __proto__: client, sendCommand }, args[1]);
            forward(client.status === "ready" ? reply : reply.catch(rethrowFromHandshake), onReply);
        }, Boolean(client.options.sentinels));
        this.#client = client;
        this.#commands = commands;

        client.on("connect", () => {
            this.read();
            void this.#limitReadyCheck(client.stream);
        });
        client.on("ready", () => this.read());
        client.on("close", () => {
            this.noteClose();
            this.#withdraw();
        });
    }

    /**
     * Sends `INFO` if the client has a connection that has not done so. Call this for each command:
     * ioredis 6.2 can replace its socket without an event (`commitHandoff` in `Redis.js`).
     */
    override read(): void {
        const { status, stream, options, condition, manuallyClosing } = this.#client;
        // The ready check is an `INFO` too, and lasts while the server loads its data. Join it, to
        // see the loading. ioredis 6.2 writes no command of ours during its `handshake`.
        const isChecking = status === "connect" && options.enableReadyCheck && !condition.handshake;
        if (!(status === "ready" || isChecking) || !stream.writable || manuallyClosing) return;

        if (stream !== this.#stream) {
            this.#stream = stream;
            this.noteConnection();
        }
        super.read();
    }

    /**
     * Keeps a holder from sleeping through the grace. While a server loads its data, the ready
     * check sleeps for the server's estimate, up to 10 s (`_readyCheck` in `Redis.js`), and
     * renewals wait with it. Only a new connection ends that sleep. The application's commands stay
     * queued.
     */
    async #limitReadyCheck(stream: unknown): Promise<void> {
        const client = this.#client;
        do {
            await sleep(MAX_READY_SLEEP_MS);
            if (client.status !== "connect" || client.stream !== stream) return;
        } while (client.commandQueue.length > 0);

        const wouldReconnect = () => typeof client.options.retryStrategy?.(1) === "number";
        // With no retries, ioredis would fail its queued commands when the connection closes.
        if (client.options.maxRetriesPerRequest === 0) return;
        if (this.followers.size === 0 || client.manuallyClosing || !wouldReconnect()) return;

        // Reset the backoff, as ioredis does when a connection becomes ready.
        client.retryAttempts = 0;
        client.disconnect(true);
    }

    /**
     * Keeps ioredis from replaying `INFO` on its next connection. A proxy that closes the
     * connection on that command would otherwise close each one.
     */
    #withdraw(): void {
        const { prevCommandQueue: queue, options } = this.#client;
        const commands = this.#commands.splice(0);
        for (let index = (queue?.length ?? 0) - 1; index >= 0; index -= 1) {
            if (commands.includes(queue.peekAt(index).command)) queue.remove(index, 1);
        }

        // With a ready check, `INFO` cannot be the reason for the close.
        const error = options.enableReadyCheck
            ? timeoutError()
            : new Error("Connection is closed.");
        for (const command of commands) command.reject(error);
    }
}

/** Makes an error transient unless it concerns `INFO`: a failed handshake fails each command. */
function rethrowFromHandshake(error: Error): never {
    throw /^NOPERM/.test(error.message) ? error : timeoutError();
}
