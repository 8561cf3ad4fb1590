// Receives notifications that a node has reserved a key for one of this client's waiters (R18).
// They are only hints: without them, the waiter polls.
import { type Timer, keepProcess, wakeAfter } from "../base/clock.js";
import { NOTIFY_CHANNEL } from "../base/constants.js";
import type { Node } from "../base/node.js";

/**
 * How long the subscriptions stay open after the last waiter has left. This is short, because with
 * some Redis libraries, an open subscription keeps the process alive.
 */
const MAX_UNUSED_MS = 1000;
/**
 * The timeout for subscribing, and the maximum backoff after a failure. The backoff has to grow
 * this long, because the ACL of some Redis users forbids subscribing, so that every retry fails.
 */
const SUBSCRIBE_TIMEOUT_MS = 5000;
const MIN_BACKOFF_MS = 20;

/** @internal */
export interface Waiter {
    /** Called when the set of subscribed nodes has changed. */
    listen(): void;
    notify(node: number): void;
}

/** The waiters of a client, and its subscriptions. */
export class Notifications {
    /** Bit mask of the subscribed nodes. */
    subscribed = 0;
    readonly #nodes: readonly Node[];
    /** The waiters, keyed by nonce. */
    readonly #waiters = new Map<string, Waiter>();
    /**
     * For each node, the controller of its latest subscription attempt. `undefined` if the node is
     * neither subscribed nor waiting to resubscribe.
     */
    readonly #tries: (AbortController | undefined)[] = [];
    #unused: Timer | undefined;

    constructor(nodes: readonly Node[]) {
        this.#nodes = nodes;
    }

    add(nonce: string, waiter: Waiter): void {
        if (!this.#nodes.some((node) => node.subscribe)) return;

        clearTimeout(this.#unused);
        this.#waiters.set(nonce, waiter);

        // The first 16 digits are the client's id.
        const channel = NOTIFY_CHANNEL + nonce.slice(0, 16);
        for (const [index, node] of this.#nodes.entries()) {
            if (node.subscribe && !this.#tries[index]) void this.#subscribe(index, channel, 0);
        }
    }

    remove(nonce: string): void {
        if (!this.#waiters.delete(nonce) || this.#waiters.size > 0) return;
        this.#unused = wakeAfter(MAX_UNUSED_MS, () => this.#tries.map((each) => each?.abort()));
        keepProcess(this.#unused, false);
    }

    /**
     * Drops a node's subscription after a command to that node has failed. The subscription's
     * connection may be broken too, or lead to a former primary.
     */
    distrust(node: number): void {
        this.#tries[node]?.abort();
    }

    /** Subscribes, and resubscribes with exponential backoff for as long as locks wait. */
    async #subscribe(node: number, channel: string, backoff: number): Promise<void> {
        const subscription = new AbortController();
        this.#tries[node] = subscription;

        const deadline = wakeAfter(SUBSCRIBE_TIMEOUT_MS, () => subscription.abort());
        keepProcess(deadline, false);

        subscription.signal.addEventListener("abort", () => {
            this.#announce(this.subscribed & ~(1 << node));

            const next = Math.min(2 * backoff || MIN_BACKOFF_MS, SUBSCRIBE_TIMEOUT_MS);
            const again = wakeAfter(next, () => {
                this.#tries[node] = undefined;
                if (this.#waiters.size > 0) void this.#subscribe(node, channel, next);
            });
            keepProcess(again, false);
        });

        try {
            const listener = (nonce: string): void => this.#waiters.get(nonce)?.notify(node);
            await this.#nodes[node]?.subscribe?.(channel, listener, subscription);
            backoff = 0;
            if (!subscription.signal.aborted) this.#announce(this.subscribed | (1 << node));
        } catch {
            subscription.abort();
        }
        clearTimeout(deadline);
    }

    #announce(subscribed: number): void {
        this.subscribed = subscribed;
        for (const waiter of this.#waiters.values()) waiter.listen();
    }
}
