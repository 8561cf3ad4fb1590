// Queues a client's calls for the same lock or semaphore. Only the calls at the head contact the
// nodes, because many concurrent attempts would keep splitting the vote.
import { onAbort } from "../base/abort.js";
import { wakeAfter } from "../base/clock.js";
import type { Signal } from "../base/node.js";

/** @internal */
interface Line {
    /** How many calls are at the head, and may contact the nodes. */
    active: number;
    /** The callbacks that wake the waiting calls. */
    behind?: Set<(isFirst: boolean) => void>;
}

export class Lines {
    readonly #lines = new Map<string, Line>();

    /** Admits the caller if fewer than `width` calls are active. It must then {@link leave}. */
    tryEnter(key: string, width = 1): boolean {
        const line = this.#lines.get(key) ?? { active: 0 };
        if (line.active >= width) return false;

        line.active += 1;
        this.#lines.set(key, line);
        return true;
    }

    /**
     * Waits in an existing line, until no time is `left` or the signal aborts. Resolves to `true`
     * if the caller has reached the head.
     */
    enter(key: string, left: () => number, signal: Signal | undefined): Promise<boolean> {
        const line = ((this.#lines.get(key) as Line).behind ??= new Set());
        return new Promise((resolve) => {
            const proceed = (isFirst = false): void => {
                line.delete(proceed);
                clearTimeout(timer);
                forget();
                resolve(isFirst);
            };
            const check = (): void => {
                const ms = left();
                if (ms >= 1) timer = wakeAfter(ms, check);
                else proceed();
            };
            let timer = wakeAfter(left(), check);
            const forget = onAbort(signal, proceed);

            line.add(proceed);
            if (signal?.aborted) proceed();
        });
    }

    /** Leaves the head of the line, and wakes the next call. */
    leave(key: string): void {
        const line = this.#lines.get(key) as Line;
        const [next] = line.behind ?? [];

        if (next) {
            next(true);
        } else {
            line.active -= 1;
            if (line.active === 0) this.#lines.delete(key);
        }
    }

    /** Returns `true` if other calls wait behind the head. */
    hasMore(key: string): boolean {
        return !!this.#lines.get(key)?.behind?.size;
    }
}
