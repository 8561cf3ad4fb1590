import { type LostError } from "./error.js";
/** A lock that this client holds until it is released or lost. */
export declare class Lock {
    /** The names of the locked resources, without the key prefix of the client. */
    readonly resources: readonly string[];
    /**
     * The fencing token: a number that is higher each time the lock changes hands. Store it with
     * what the lock protects, and reject writes with a lower one: they come from a client that has
     * lost the lock.
     *
     * Throws if the lock was acquired with `fence: false`, or by a client with `plain`.
     */
    get fence(): number;
    /**
     * How long the lock is still held unless it is extended, in ms; 0 if it is not held any more.
     *
     * On Workers, clocks stand still between I/O, so the result is too high after long
     * computations. Use {@link check} there.
     */
    remaining(): number;
    /** Whether the lock is held now: `remaining() > 0`. */
    get isValid(): boolean;
    /** When the lock expires unless it is extended, as a time of `Date.now()`. */
    get validUntil(): number;
    /** Whether the last extension failed. The lock is lost unless a later one succeeds in time. */
    get isAtRisk(): boolean;
    /**
     * Resolves to the reason when the lock is lost, before another client can have it. Never
     * resolves after a release that succeeded.
     */
    get lost(): Promise<LostError>;
    /** Resolves when the lock has ended and all releases have been answered or given up. */
    get settled(): Promise<void>;
    /**
     * Asks the nodes whether they still have the lock, and resolves to {@link remaining}. If a
     * majority does not, the lock is lost. Rejects if the lock was lost or released.
     */
    check(): Promise<number>;
    /**
     * Extends the lock for its ttl from now.
     *
     * Rejects with `AtRiskError` if too few nodes extended it: the lock is still held, and the
     * client tries again. Rejects with `LostError` if the lock is not held any more.
     */
    extend(): Promise<void>;
    /**
     * Releases the lock. Resolves when a majority has freed it; nodes that do not answer are asked
     * again in the background. Further calls do nothing and have the same result.
     *
     * Rejects with `UnconfirmedError` if too few nodes answered, and with `LostError` if the lock
     * was lost before. The lock is not held any more in either case.
     */
    release(): Promise<void>;
    /** `await using`: releases. Rejects with `LostError` if the lock was lost before. */
    [Symbol.asyncDispose](): Promise<void>;
}
