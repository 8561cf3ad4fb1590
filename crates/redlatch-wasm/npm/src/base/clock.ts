/** Where a client reads the time. Both in ms. */
export interface TimeSource {
    /** The wall clock, as `Date.now`: counts suspended time, but can be set. */
    date(): number;
    /** As `performance.now`: never set back, but may stand still while the machine is suspended. */
    performance(): number;
}

/** @internal */
export const systemTime: TimeSource = {
    date: () => Date.now(),
    performance: () => performance.now(),
};

/** The longest delay that `setTimeout` accepts. It treats longer delays as 1 ms. */
const TIMEOUT_MAX_MS = 2 ** 31 - 1;

/** @internal */
export type Timer = ReturnType<typeof setTimeout>;

/** Wakes up after `ms`, or a little later. @internal */
export function wakeAfter(ms: number, wake: () => void): Timer {
    return setTimeout(wake, Math.min(Math.max(ms, 0), TIMEOUT_MAX_MS));
}

/** Waits, but keeps no process alive. @internal */
export function sleep(ms: number): Promise<void> {
    return new Promise((resolve) => inBackground(wakeAfter(ms, resolve)));
}

/** Stops the timer from keeping the process alive, if the runtime supports that. @internal */
export function inBackground(timer: Timer): void {
    (timer as { unref?: () => void }).unref?.();
}

/** The timer keeps its process alive again. @internal */
export function inForeground(timer: Timer): void {
    (timer as { ref?: () => void }).ref?.();
}
