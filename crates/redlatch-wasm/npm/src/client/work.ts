// Runs the application's work under a lock.
import { expectRelease } from "#batch";
import { ignore, onAbort } from "../base/abort.js";
import { type Timer, keepProcess } from "../base/clock.js";
import { InvalidRequestError, type LostError, RedlatchError } from "../base/error.js";
import { warn } from "../base/events.js";
import { recall } from "../base/invocation.js";
import type { Signal } from "../base/node.js";
import { type JobOptions, type LockOptions, lacksWaitUntil } from "../base/options.js";
import { keepAlive } from "../lock/lifetime.js";
import type { Lock } from "../lock/lock.js";

/** How long work may take to stop after its lock is lost, in seconds: the CLI's `--grace`. */
const MAX_STOP = 10;

/** Work that needs a lock. */
export type Work<T> = (signal: Signal, lock: Lock) => Promise<T> | T;

/**
 * Splits the trailing arguments `[options?, work]` of a function such as `using`. `what` names that
 * function in the error. @internal
 */
export function workOf<T>(what: string, rest: readonly unknown[]): [JobOptions, Work<T>] {
    const work = rest.at(-1);
    if (typeof work !== "function") {
        throw new InvalidRequestError(`\`${what}\` needs a function as its last argument`);
    }

    const options = rest.length > 1 ? (rest[0] as LockOptions | undefined) : undefined;
    return [options ?? {}, work as Work<T>];
}

/**
 * Runs `work`, then releases the lock even if `work` throws. Rejects if the lock was lost.
 * @internal
 */
export async function workAndRelease<T>(
    lock: Lock,
    options: LockOptions,
    work: Work<T>,
): Promise<T> {
    let output: T;
    try {
        output = await runWork(lock, options.signal, work);
    } finally {
        if (!options.releaseInBackground) expectRelease(lock.hold.token);
        // Ignore the release's error: an unconfirmed release does not change the result of the
        // work.
        await awaitLastStep(lock.hold.release(), options);
    }

    // Check for a loss again, because the release itself may have detected one. With
    // `releaseInBackground`, such a loss is not reported, because the release is normally still
    // pending here. If that option is set without `waitUntil`, the release has been awaited, but
    // ignore the loss in that case too.
    if (lock.hold.loss && !lacksWaitUntil(options)) throw lock.hold.loss;
    return output;
}

/** Runs `work`, whose signal aborts when the lock is lost or `signal` aborts. @internal */
export async function runWork<T>(
    lock: Lock,
    signal: Signal | undefined,
    work: Work<T>,
): Promise<T> {
    // The signal may have aborted just as the lock was granted.
    if (signal?.aborted) throw signal.reason;

    const controller = lock.hold.context.platform.newController();
    const workSignal = controller.signal;

    // Track the state in `isAborted`, because the `aborted` getter below cannot call the original
    // getter. Before the compatibility date 2022-01-31 (flag
    // `workers_api_getters_setters_on_prototype`), workerd defines `aborted` on the instance, where
    // our getter overwrites it. See "the work's signal aborts in a Worker from before 2022" in
    // edge.test.js.
    let isAborted = false;
    const abort = (reason: unknown): void => {
        // Abort before setting `isAborted`. Deno 2.9.6 reads our getter, and calls no listener if
        // `aborted` is true already: see `signalAbort` in its `ext/web/03_abort_signal.js` (2022).
        controller.abort(reason);
        isAborted = true;
    };

    const forgetSignal = onAbort(signal, () => abort(signal?.reason));
    let isWorking = true;
    let overdue: Timer | undefined;
    lock.hold.onLost((loss) => {
        if (isWorking) overdue = watchStop(lock, loss);
        abort(loss);
    });

    // Reading `aborted` checks the clock, which aborts the signal if the lease has ended.
    Object.defineProperty(workSignal, "aborted", {
        get() {
            // A process that was paused beyond the lease may get here before any timer fires.
            lock.remaining();
            // Check `reason` too, so that abort listeners see `aborted` as true. They run inside
            // `controller.abort`, after `reason` is set but before `isAborted` is.
            return isAborted || workSignal.reason !== undefined;
        },
    });

    try {
        const output = await work(workSignal as Signal, lock);

        // Check the clock for an expiry: the work may have blocked the thread, so that no timer
        // could fire.
        const { loss } = lock.hold;
        if (loss) throw loss;
        return output;
    } finally {
        isWorking = false;
        clearTimeout(overdue);
        forgetSignal();
        recall(lock.hold.sender.invocation);
    }
}

/** Starts the timer that reports work which goes on after this `loss`. */
function watchStop({ hold }: Lock, loss: LostError): Timer {
    const timer = hold.context.platform.wakeAfter(1000 * MAX_STOP, () => {
        const message = `${loss.message}; ${MAX_STOP} s later its work still runs, perhaps beside the next holder, and has to stop when its \`signal\` aborts`;
        if (hold.onStuck) hold.onStuck(Object.assign(new RedlatchError(message), { cause: loss }));
        else warn(`redlatch: ${message}`);
    });
    keepProcess(timer, false);
    return timer;
}

/**
 * Awaits the last step of a call: releasing the lock, or marking the job as done. Resolves to the
 * step's error if it fails. With `releaseInBackground`, the step is passed to `waitUntil` instead.
 * If there is no `waitUntil`, the step is awaited, but its error is dropped. @internal
 */
export function awaitLastStep(step: Promise<unknown>, options: LockOptions): Promise<unknown> {
    const done = step.then(ignore, (error: unknown) => error);
    if (lacksWaitUntil(options)) return done.then(ignore);

    const isInBackground =
        options.releaseInBackground && keepAlive(options.waitUntil, done.then(ignore));
    return isInBackground ? Promise.resolve() : done;
}
