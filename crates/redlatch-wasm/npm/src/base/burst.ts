// Detects commands that are sent together, so that they can share a write or a batch.
//
// Such a group of calls is a *burst*. The first call starts the burst, and queues a microtask that
// ends it.

/** Incremented when a burst starts and when it ends, so it is odd during a burst. */
let epoch = 0;

/** Counts the calls in the current burst. All instances share the microtask that ends a burst. */
export class Burst {
    /** The value of `epoch` at the latest call. If `epoch` has changed since, `#calls` is stale. */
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
