// Timeouts count timer ticks, not elapsed time. So a blocked event loop or a frozen process uses up
// only one tick. The client then reads the replies that arrived meanwhile, instead of timing out a
// healthy server.
import { type Timer, keepProcess, wakeAfter } from "../base/clock.js";
import { NodeError } from "../base/error.js";

export const TICK_MS = 100;

/**
 * Returns the ms since `time`, a value of `Date.now()`. The result is an absolute value, so that a
 * clock that is set back does not prolong a backoff.
 */
export function since(time: number): number {
    return Math.abs(Date.now() - time);
}

/** Starts a timer that does not keep the process alive. */
export function inBackground(ms: number, wake: () => void): Timer {
    const timer = wakeAfter(ms, wake);
    keepProcess(timer, false);
    return timer;
}

/** Waits for `step`, and rejects after `ms`. */
export function within<T>(ms: number, step: Promise<T>): Promise<T> {
    let timer: Timer;
    const timeout = new Promise<never>((_, reject) => {
        const wait = (left: number): void => {
            if (left > 0) timer = inBackground(TICK_MS, () => wait(left - TICK_MS));
            else reject(new NodeError(`no answer within ${ms / 1000} s`, "ETIMEDOUT"));
        };
        wait(ms);
    });
    return Promise.race([step, timeout]).finally(() => clearTimeout(timer));
}
