// Keeps the process or the request alive while a lock has work to do. When a request ends,
// Cloudflare cancels work that was not passed to `waitUntil`, and the keys would stay until they
// expire: see "Isolated invocations" in base/runtime.ts.
//
// *Frozen functions.* AWS Lambda freezes the process between invocations, so a timer or a request
// that is still pending after the response may never run. Without `waitUntil`, a call therefore
// ends only after its releases. See
// https://docs.aws.amazon.com/lambda/latest/dg/lambda-runtime-environment.html.
//
// A lock ends in three stages. It is in the *background* once the application has its result,
// *cleaned up* once each node has replied to its release or timed out, and *settled* once the wasm
// module has no release left to retry. `sender.lock` is then `undefined`.
import { onAbort } from "../base/abort.js";
import { type Timer, keepProcess, wakeAfter } from "../base/clock.js";
import { Input, MAX_RETRY_DELAY } from "../base/constants.js";
import { warn } from "../base/events.js";
import type { Signal } from "../base/node.js";
import type { LockOptions } from "../base/options.js";
import type { Sender } from "./sender.js";

let hasWarned = false;

/**
 * Passes work to `waitUntil`, and returns `true` if it was accepted. If `waitUntil` throws, as
 * `ctx.waitUntil` does without its `ctx`, this warns and returns `false`, as if `waitUntil` were
 * unset. It does not rethrow, because the application's job may be done already.
 */
export function keepAlive(waitUntil: LockOptions["waitUntil"], work: Promise<void>): boolean {
    try {
        waitUntil?.(work);
        return !!waitUntil;
    } catch (error) {
        const text = "redlatch: `waitUntil` has no effect; pass `(work) => ctx.waitUntil(work)`.";
        // Defer the warning until the module returns: the application may have replaced the
        // function that prints it, and the application's code must not run in the middle of a call
        // into the module.
        if (!hasWarned) queueMicrotask(() => warn(`${text} It threw ${error}`));
        hasWarned = true;
        return false;
    }
}

export class Lifetime {
    /** Whether the application has stopped waiting for the lock's remaining work. */
    isBackground = false;
    /** The timer that wakes the module. */
    timer: Timer | undefined;
    /** Callbacks to run when the lock has ended, and no release is left to retry. */
    readonly #onSettled: (() => void)[] = [];
    readonly #sender: Sender;
    readonly #waitUntil: LockOptions["waitUntil"];
    /** Whether the lock has ended, and each node has replied to its releases or timed out. */
    #isCleanedUp = false;
    #afterCleanup: (() => void) | undefined;
    #isKeptAlive: boolean | undefined;
    #forgetSignal: (() => void) | undefined;
    #afterHold: (() => void) | undefined;

    constructor(sender: Sender, waitUntil: LockOptions["waitUntil"]) {
        this.#sender = sender;
        this.#waitUntil = waitUntil;
    }

    /** Whether a caller of `whenSettled` or `afterCleanup` is still waiting. */
    get isAwaited(): boolean {
        return this.#onSettled.length > 0 || this.#afterCleanup !== undefined;
    }

    /**
     * Calls `callback` once a lost lock is cleaned up. The process can then exit without leaving
     * the lock's keys behind.
     */
    afterCleanup(callback: () => void): void {
        if (this.#isCleanedUp || this.#sender.lock === undefined) return callback();

        this.#afterCleanup = callback;
        // Wake the module, so that it sets a new timer. Cloudflare may have cancelled the old one
        // when an earlier request ended (see the top of this file). Use a microtask, because the
        // module may still be reporting the loss.
        queueMicrotask(() => this.#sender.input(Input.Wake));
    }

    endCleanup(): void {
        this.#isCleanedUp = true;
        this.#afterCleanup?.();
        this.#afterCleanup = undefined;
    }

    /** Resolves when the lock is settled: it has ended, and no release is left to retry. */
    whenSettled(): Promise<void> {
        return new Promise((resolve) => {
            if (this.#sender.lock === undefined) return resolve();

            this.#onSettled.push(resolve);
            keepProcess(this.timer, true);
        });
    }

    /**
     * Passes the remaining work to `waitUntil`, at most once. Returns `true` if it was accepted.
     */
    keepRequest(): boolean {
        this.#forgetSignal?.();

        this.#isKeptAlive ??= !!this.#waitUntil && keepAlive(this.#waitUntil, this.whenSettled());
        return this.#isKeptAlive;
    }

    /**
     * Keeps the lock's work running if the Worker's caller disconnects. A renewed lock is passed to
     * `waitUntil` immediately. A lock that is not renewed is passed only when `signal` aborts: the
     * application may leave it to expire on purpose, and `waitUntil` would then keep the request
     * alive until the expiry.
     */
    outliveCaller(isRenewed: boolean, signal: Signal | undefined): void {
        if (!this.#waitUntil || this.#sender.lock === undefined) return;

        if (isRenewed) this.keepRequest();
        else this.#forgetSignal = onAbort(signal, () => this.keepRequest());
    }

    /**
     * Calls `callback` when the lock is released or lost, or after `MAX_RETRY_DELAY` if that is
     * sooner.
     */
    afterHold(callback: () => void): void {
        this.#afterHold = () => {
            this.#afterHold = undefined;
            clearTimeout(timer);
            callback();
        };
        const timer = wakeAfter(MAX_RETRY_DELAY, this.#afterHold);
    }

    enterBackground(): void {
        if (this.isBackground) return;

        this.isBackground = true;
        this.#afterHold?.();
        this.keepRequest();
    }

    settle(): void {
        clearTimeout(this.timer);
        this.timer = undefined;

        this.#forgetSignal?.();
        for (const listener of this.#onSettled.splice(0)) listener();
    }
}
