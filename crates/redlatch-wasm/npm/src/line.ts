// Queues a client's calls for the same lock. Only the first asks the nodes, because many concurrent
// attempts would keep splitting the vote.
import { onAbort } from "./abort.js";
import { wakeAfter } from "./clock.js";
import type { Signal } from "./node.js";

export class Lines {
    /** For each lock that a call asks for, the functions that let the calls behind it go on. */
    readonly #lines = new Map<string, Set<(isFirst: boolean) => void> | undefined>();

    /** Makes the caller the first, unless the lock has a line. The first has to {@link leave}. */
    tryEnter(key: string): boolean {
        if (this.#lines.has(key)) return false;
        this.#lines.set(key, undefined);
        return true;
    }

    /**
     * Waits in a line that exists, until `wait` ms have passed or the signal aborts. Resolves to
     * whether the caller has become the first.
     */
    enter(key: string, wait: number, signal: Signal | undefined): Promise<boolean> {
        const line = this.#lines.get(key) ?? new Set();
        this.#lines.set(key, line);
        return new Promise((resolve) => {
            const proceed = (isFirst = false): void => {
                line.delete(proceed);
                clearTimeout(timer);
                forget();
                resolve(isFirst);
            };
            const timer = wakeAfter(wait, proceed);
            const forget = onAbort(signal, proceed);
            line.add(proceed);
            if (signal?.aborted) proceed();
        });
    }

    /** Lets the next call be the first. */
    leave(key: string): void {
        const [next] = this.#lines.get(key) ?? [];
        if (next) next(true);
        else this.#lines.delete(key);
    }

    /** Whether other calls wait behind the first. */
    hasMore(key: string): boolean {
        return Boolean(this.#lines.get(key)?.size);
    }
}
