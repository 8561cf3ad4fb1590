// A burst lasts from its first call until the microtasks that were pending then have run.

/** Grows at each start and end of a burst, so it is odd during one. */
let current = 0;

/** Counts calls in each burst. One microtask serves all counters. */
export class Burst {
    #seen = 0;
    #calls = 0;

    /** Counts a call, and returns how many came before it. */
    count(): number {
        if (current % 2 === 0) {
            current += 1;
            soon(() => (current += 1));
        }
        if (this.#seen !== current) this.#calls = 0;
        this.#seen = current;
        return this.#calls++;
    }
}

/** As `queueMicrotask`, which the fake timers of a test may replace. */
export function soon(callback: () => void): void {
    void Promise.resolve().then(callback);
}
