// Helpers for the recipes, which are built on locks: `once`, `lead`, `Semaphore` and so on. Their
// decisions are made in the wasm module, which returns one *step* at a time for them to carry out.
import { onAbort } from "../base/abort.js";
import { wakeAfter } from "../base/clock.js";
import { Failure, NOT_SHARED, WRONG_TYPE } from "../base/constants.js";
import {
    AcquireError,
    ContendedError,
    DeadlineExceededError,
    InvalidRequestError,
} from "../base/error.js";
import type { Signal } from "../base/node.js";
import type { LockOptions } from "../base/options.js";
import { hasIsolatedRequests } from "../base/runtime.js";
import type { Core } from "../base/wasm.js";
import type { Context } from "../quorum/context.js";
import type { Sighting } from "../quorum/inspect.js";
import { denialOf } from "../quorum/votes.js";

/**
 * An effectively infinite duration, in ms. It is written as a literal, because bundlers would keep
 * the expression `2 ** 52` even if it is unused.
 */
export const FOREVER = 0x10_0000_0000_0000;

export function refuseShared({ shared }: LockOptions): void {
    if (shared) throw new InvalidRequestError(NOT_SHARED);
}

/** Borrows a `Core` from the pool `idleCores`, to hold the state of one recipe call. */
function borrowCore({ clock, core, nodes, idleCores }: Context): Core {
    // Take the class from the client's own `Core`. The client may come from another copy of the
    // package, and only that copy has loaded the module.
    const Loaded = core.constructor as typeof Core;
    return idleCores.pop() ?? new Loaded(clock, nodes.length, hasIsolatedRequests());
}

/** Runs `use` with a borrowed `Core`. */
export async function withCore<T>(context: Context, use: (core: Core) => Promise<T>): Promise<T> {
    const core = borrowCore(context);
    try {
        return await use(core);
    } finally {
        context.idleCores.push(core);
    }
}

/** The kind of a recipe's next step, the delay before it, and details that depend on the recipe. */
export type Step = [kind: number, after: number, first: number, second: number, third: number];

/** @internal */
interface Steps {
    step(...step: Step): void;
}

/** Returns the step that a call into the module emits. */
export function nextStep(call: (steps: Steps) => void): Step {
    let next: Step | undefined;
    call({
        step(...step) {
            next = step;
        },
    });
    return next as Step;
}

/** Classifies an acquire error for a recipe. */
export function failureOf({ core }: Context, error: unknown): Failure {
    if (!(error instanceof AcquireError)) return Failure.Invalid;

    return denialOf(core, error.votes) ?? (isContended(error) ? Failure.Contended : Failure.Outage);
}

/**
 * Returns `reply`, or `undefined` if it is an error. The exception is a wrong-type error: it shows
 * that the key exists, so it is returned as a key with an empty holder.
 */
export function keyIn(reply: Sighting | undefined): Sighting | undefined {
    if (reply?.error?.message.includes(WRONG_TYPE)) return { holder: "" };
    return reply?.error ? undefined : reply;
}

/** A timeout counts if a node has rejected the attempt, and a majority has accepted or rejected. */
function isContended(error: AcquireError): boolean {
    if (!(error instanceof DeadlineExceededError)) return error instanceof ContendedError;

    const accepted = error.votes.filter(({ vote }) => vote === "accepted").length;
    const rejected = error.votes.filter(({ vote }) => vote === "rejected").length;
    return rejected > 0 && 2 * (accepted + rejected) > error.votes.length;
}

/** Resolves after `ms`, or as soon as the signal is aborted. */
export function pause(ms: number, signal: Signal | undefined): Promise<void> {
    if (signal?.aborted) return Promise.resolve();

    return new Promise((resolve) => {
        const end = (): void => {
            clearTimeout(timer);
            forgetSignal();
            resolve();
        };

        const timer = wakeAfter(ms, end);
        const forgetSignal = onAbort(signal, end);
    });
}

/**
 * Returns how many requests a call may make beyond the default budget, or -1 if the default budget
 * applies.
 */
export function extraRequests(context: Context, wait: number, options: LockOptions): number {
    const unset = -1;
    return context.core.extra_requests(wait, options.retryDelay?.[0] ?? unset, context.isMetered);
}
