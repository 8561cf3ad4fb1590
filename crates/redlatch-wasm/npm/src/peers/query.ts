// Sends single commands with a timeout, for recipes and checks.
import { type TimeSource, type Timer, keepProcess, wakeAfter } from "../base/clock.js";
import { ASK_TIMEOUT } from "../base/constants.js";
import { nodeError, timeoutError } from "../base/node-error.js";
import type { Node, Reply, Signal } from "../base/node.js";
import { textOf } from "../base/text.js";
import type { Core } from "../base/wasm.js";
import type { Replies } from "./replies.js";

/** A node whose connection may reply in order. @internal */
interface Target extends Pick<Node, "send"> {
    repliesOf(args: readonly string[]): Replies | undefined;
    probe(): void;
}

/** @internal */
interface Client {
    readonly core: Core;
    readonly clock: TimeSource;
    readonly nodes: readonly unknown[];
}

/**
 * A read or a mark that several nodes get concurrently. On an ordered connection, its timeout
 * measures silence (R9). @internal
 */
export class Query {
    readonly #client: Client;
    readonly #timeout: number;
    /** How many more replies make a majority, with the nodes that do not get the query. */
    #missing: number;
    /** From then on, progress prolongs no timeout, so that a slow minority delays no call. */
    #majorityAt: number;
    readonly #timers = new Set<Timer>();
    #isAwaited = true;

    /** `count` of the client's nodes get the query. */
    constructor(client: Client, timeout: number, count = client.nodes.length) {
        const { length } = client.nodes;
        this.#client = client;
        this.#timeout = timeout;
        this.#missing = Math.floor(length / 2) + 1 - (length - count);
        this.#majorityAt = this.#missing > 0 ? Infinity : 0;
    }

    /**
     * Sends the query to one node. Set `endsLock` for a mark, which ends a lock as a release does:
     * a Worker then closes the idle connection sooner. Unless the command `isUrgent`, it first
     * waits for the node's reply to any query that has timed out.
     */
    send(
        node: Target,
        args: string[],
        { endsLock = false, isUrgent = false } = {},
    ): Promise<Reply> {
        const { core, clock } = this.#client;
        const controller = new AbortController();
        let replies = node.repliesOf(args);
        let sequence: number | undefined;
        // Count in whole ms, because the module compares these times exactly.
        const now = (): number => Math.floor(clock.performance());
        const timeout = Math.ceil(this.#timeout);
        let sentAt = now();

        return new Promise((resolve, reject) => {
            let timer: Timer;
            const wakeAt = (due: number): void => {
                timer = this.#wakeAfter(due - now(), () => {
                    const repliedAt = replies?.repliedAt(sequence) ?? -1;
                    const progressAt = Math.floor(Math.min(repliedAt, this.#majorityAt));
                    const at = Math.max(now(), due);
                    const next =
                        repliedAt < 0 ? at : core.overdue_at(at, due, sentAt, progressAt, timeout);
                    if (next > at) return wakeAt(next);

                    cancelWait?.();
                    if (sequence) replies?.noteOverdue(sequence);
                    controller.abort(timeoutError());
                    // Give the transport one tick to report the abort with a better error.
                    timer = this.#wakeAfter(0, () => reject(timeoutError()));
                });
            };

            const end = (error?: Error): void => {
                clearTimeout(timer);
                this.#timers.delete(timer);
                replies?.noteEnd(sequence ?? 0, error);
                if (!error && --this.#missing === 0) this.#majorityAt = now();
            };
            const send = (): void => {
                const reply = node.send(args, optionsOf(controller, this.#timeout, endsLock));
                replies = node.repliesOf(args);
                sequence = replies?.noteSent();
                sentAt = now();
                reply.then(resolve, reject);
                reply.then(
                    () => end(),
                    (error) => end(nodeError(error)),
                );
            };

            wakeAt(sentAt + timeout);
            const cancelWait = replies && !isUrgent ? replies.afterOverdue(send) : void send();
            if (cancelWait) node.probe();
        });
    }

    /** Lets the process exit before the remaining replies. They still time out. */
    abandon(): void {
        this.#isAwaited = false;
        for (const timer of this.#timers) keepProcess(timer, false);
    }

    #wakeAfter(ms: number, wake: () => void): Timer {
        const timer = wakeAfter(ms, () => {
            this.#timers.delete(timer);
            wake();
        });
        this.#timers.add(timer);
        keepProcess(timer, this.#isAwaited);
        return timer;
    }
}

function optionsOf(controller: AbortController, timeout: number, endsLock = false) {
    // Only the package's own nodes read `timeout` and `endsLock`. Make them non-enumerable, so
    // that a transport that spreads the options does not copy them.
    const hidden = { timeout: { value: timeout }, endsLock: { value: endsLock } };
    return Object.defineProperties({ signal: controller.signal as Signal }, hidden);
}

/** Sends a command that no lock waits for to one node, with a fixed timeout. */
export function query(
    node: Pick<Node, "send">,
    args: string[],
    timeout = ASK_TIMEOUT,
): Promise<Reply> {
    const controller = new AbortController();
    return new Promise((resolve, reject) => {
        const timer = wakeAfter(timeout, () => {
            controller.abort(timeoutError());
            reject(timeoutError());
        });

        node.send(args, optionsOf(controller, timeout))
            .then(resolve, reject)
            .finally(() => clearTimeout(timer));
    });
}

/**
 * Sends a command outside the lock protocol to all nodes. Each result is a string, which is empty
 * for a null reply, or `undefined` if the command failed.
 */
export function queryAll(
    { nodes }: { readonly nodes: readonly Node[] },
    args: string[],
): Promise<(string | undefined)[]> {
    return Promise.all(nodes.map((node) => query(node, args).then(textOf, () => undefined)));
}
