// Detects commands that are sent together, so that they can share a write or a batch.
//
// A burst lasts from its first call until the microtasks that were pending then have run.

/** Incremented when a burst starts and when it ends, so it is odd during a burst. */
let epoch = 0;

/** Counts the calls in the current burst. All instances share the microtask that ends a burst. */
export class Burst {
    /** The epoch of the burst that `#calls` counts. */
    #countedEpoch = 0;
    #calls = 0;

    /** Counts a call, and returns the number of earlier calls in this burst. */
    count(): number {
        const isBetweenBursts = epoch % 2 === 0;
        if (isBetweenBursts) {
            epoch += 1;
            soon(() => (epoch += 1));
        }

        if (this.#countedEpoch !== epoch) this.#calls = 0;
        this.#countedEpoch = epoch;
        return this.#calls++;
    }
}

/**
 * Like `queueMicrotask`, but unaffected by a test's fake timers, which may replace that function.
 */
export function soon(callback: () => void): void {
    void Promise.resolve().then(callback);
}
