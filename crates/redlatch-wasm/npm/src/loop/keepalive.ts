// Gives the rest of a lock's work to `waitUntil`. An edge runtime cancels everything else when the
// request ends, and the keys would then stay until they expire.
import { onAbort } from "../abort.js";
import type { Signal } from "../node.js";

export class KeepAlive {
    readonly #handOver: () => void;
    #isStarted = false;
    #stopWatching: (() => void) | undefined;

    /** `handOver` calls `waitUntil`. */
    constructor(handOver: () => void) {
        this.#handOver = handOver;
    }

    /** Hands the work over, unless that was done before. */
    start(): void {
        this.unwatch();
        if (this.#isStarted) return;
        this.#isStarted = true;
        // Before the application goes on, but not in the midst of the module's work: an exception
        // from `waitUntil` would leave the lock half updated.
        queueMicrotask(this.#handOver);
    }

    /** Hands the work over when the signal says that the caller has gone away. */
    watch(signal: Signal | undefined): void {
        this.#stopWatching = onAbort(signal, () => this.start());
    }

    unwatch(): void {
        this.#stopWatching?.();
    }
}
