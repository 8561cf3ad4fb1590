// What the recipes share.
import { onAbort } from "./abort.js";
import { wakeAfter } from "./clock.js";
import {
    type AcquireError,
    ContendedError,
    DeadlineExceededError,
    InvalidRequestError,
} from "./error.js";
import type { Context } from "./loop.js";
import type { Signal } from "./node.js";
import type { LockOptions } from "./options.js";
import type { Peer } from "./scripts.js";

/** Without a limit, in ms. */
export const ALWAYS = 2 ** 52;
export const DAY_S = 24 * 3600;

export function refuseShared({ shared }: LockOptions): void {
    if (shared)
        throw new InvalidRequestError("a permit, or a job that runs once, cannot be shared");
}

export function isContended(error: unknown): error is AcquireError {
    return (
        error instanceof ContendedError ||
        (error instanceof DeadlineExceededError &&
            error.votes.some(({ vote }) => vote === "rejected"))
    );
}

export function pause(ms: number, signal: Signal | undefined): Promise<void> {
    return new Promise((resolve) => {
        const end = (): void => {
            clearTimeout(timer);
            done();
            resolve();
        };
        const timer = wakeAfter(ms, end);
        const done = onAbort(signal, end);
    });
}

/** The nodes that have rejected an attempt. They answer, and have the holder's key. */
export function rejecting({ nodes }: Context, { votes }: AcquireError): Peer[] {
    return nodes.filter((_, index) => votes[index]?.vote === "rejected");
}
