// The calls of one client that want the same lock. Only the first asks the nodes: a thousand that
// all did would split the votes for ever.
import { onAbort } from "./abort.js";
import { wakeAfter } from "./clock.js";
import type { Signal } from "./node.js";

export class Lines {
    /** For each lock, the functions that let its calls go on, first to last. */
    readonly #lines = new Map<string, Set<() => void>>();

    /**
     * Waits until this call is the first, `wait` ms have passed, or the signal aborts. Resolves to
     * the function that leaves the line.
     */
    enter(key: string, wait: number, signal: Signal | undefined): Promise<() => void> {
        const line = this.#lines.get(key) ?? new Set();
        this.#lines.set(key, line);
        return new Promise((resolve) => {
            const leave = (): void => {
                if (!line.delete(proceed)) return;
                const [first] = line;
                if (first) first();
                else this.#lines.delete(key);
            };
            const proceed = (): void => {
                clearTimeout(timer);
                forget();
                resolve(leave);
            };
            const timer = line.size > 0 && !signal?.aborted ? wakeAfter(wait, proceed) : undefined;
            const forget = onAbort(signal, proceed);
            line.add(proceed);
            if (timer === undefined) proceed();
        });
    }

    /** Whether other calls wait behind the first. */
    hasMore(key: string): boolean {
        return (this.#lines.get(key)?.size ?? 0) > 1;
    }
}
