// Keeps the subscriptions of all clients of a server on one connection.
import { ignore } from "../base/abort.js";
import { NodeError } from "../base/error.js";
import type { Reply, Subscription } from "../base/node.js";
import { refuse } from "../nodes/resp-codec.js";
import type { Connection, Open } from "./connection.js";
import { Queue } from "./queue.js";
import { within } from "./ticks.js";

/** A connection with a reply outstanding for this long counts as dead. */
const REPLY_TIMEOUT_MS = 5000;
/**
 * How many channels one connection may subscribe to in its lifetime. A channel stays subscribed
 * until the connection ends, because `UNSUBSCRIBE` needs another ACL permission.
 */
const MAX_CHANNELS = 1024;

type Listener = (message: string) => void;

/** One connection, which ends with its last subscription. It never reconnects. */
export class Subscriber {
    readonly #controller = new AbortController();
    readonly #opened: Promise<Connection>;
    readonly #channels = new Map<string, { listener: Listener; subscription: Subscription }>();
    /** The callbacks for the replies to `SUBSCRIBE`. */
    readonly #callbacks = new Queue<(reply: Reply | NodeError) => void>();
    #channelCount = 0;

    constructor(open: Open) {
        this.#opened = open(this.#controller.signal);
        this.#opened.then(
            (connection) => {
                connection.onReply = (reply) => this.#handleReply(reply);
                connection.onEnd((error) => {
                    for (const callback of this.#callbacks.takeAll()) callback(error);
                    this.close();
                });
            },
            () => this.close(),
        );
    }

    get isClosed(): boolean {
        return this.#controller.signal.aborted;
    }

    get isFull(): boolean {
        return this.#channelCount >= MAX_CHANNELS;
    }

    /** Implements `Node.subscribe`. */
    async subscribe(
        channel: string,
        listener: Listener,
        subscription: Subscription,
    ): Promise<void> {
        this.#channels.set(channel, { listener, subscription });
        this.#channelCount += 1;
        subscription.signal.addEventListener("abort", () => {
            this.#channels.delete(channel);
            if (this.#channels.size === 0) this.close();
        });

        const connection = await this.#opened;
        if (connection.error) throw connection.error;

        const pending = new Promise((resolve) => this.#callbacks.push(resolve));
        connection.write(["SUBSCRIBE", channel]);
        within(REPLY_TIMEOUT_MS, pending).catch(() => this.close());

        const reply = await pending;
        if (reply instanceof NodeError) throw reply;
    }

    /** Ends the connection, and all its subscriptions. */
    close(): void {
        if (this.isClosed) return;

        this.#controller.abort();
        this.#opened.then((connection) => connection.close(), ignore);
        for (const { subscription } of this.#channels.values()) subscription.abort();
    }

    #handleReply(reply: Reply | NodeError): void {
        const [kind, channel, message] = Array.isArray(reply) ? reply : [];
        if (kind === "message") this.#channels.get(channel)?.listener(`${message}`);
        else (this.#callbacks.shift() ?? refuse)(reply);
    }
}
