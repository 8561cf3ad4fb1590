// Gives the rest of a lock's work to `waitUntil`. An edge runtime cancels everything else when the
// request ends, and the keys would then stay until they expire.
import { onAbort } from "../base/abort.js";
import { warn } from "../base/events.js";
import type { Signal } from "../base/node.js";
import type { LockOptions } from "../base/options.js";

let hasWarned = false;

/**
 * Gives work to `waitUntil`, and returns whether that took it. If it throws, as `ctx.waitUntil`
 * does without its `ctx`, the caller goes on as if there were none: the job may be done already.
 */
export function keepAlive(waitUntil: LockOptions["waitUntil"], work: Promise<void>): boolean {
    try {
        waitUntil?.(work);
        return !!waitUntil;
    } catch (error) {
        const text = "redlatch: `waitUntil` has no effect; is it bound?";
        // Not in the midst of the module's work: the application may have replaced what prints it.
        if (!hasWarned) queueMicrotask(() => warn(`${text} ${error}`));
        hasWarned = true;
        return false;
    }
}

export class KeepAlive {
    readonly #handOver: () => boolean;
    #isTaken: boolean | undefined;
    #stopWatching: (() => void) | undefined;

    /** `handOver` calls `waitUntil`. */
    constructor(handOver: () => boolean) {
        this.#handOver = handOver;
    }

    /** Hands the work over, unless that was done before. Returns whether `waitUntil` took it. */
    start(): boolean {
        this.unwatch();
        return (this.#isTaken ??= this.#handOver());
    }

    /** Hands the work over when the signal says that the caller has gone away. */
    watch(signal: Signal | undefined): void {
        this.#stopWatching = onAbort(signal, () => this.start());
    }

    unwatch(): void {
        this.#stopWatching?.();
    }
}
