// The errors that the application sees. A lock's errors carry each node's response, called a vote.
import { QUARANTINE_TEXT } from "./constants.js";

/** One node's response. */
export interface Vote {
    /** The node's name. */
    readonly node: string;
    /**
     * `accepted`: the node applied the command. `rejected`: another client has the lock there, or
     * the lock has expired. `quarantined`: the node is new or may have forgotten locks, and does
     * not vote yet. `failed`: it could not be reached, or replied with an error. `silent`: it had
     * not replied when the outcome was decided.
     */
    readonly vote: "accepted" | "rejected" | "quarantined" | "failed" | "silent";
    /**
     * Set for `quarantined` if the node has lost the key of a held lock. It does not vote until the
     * client has repaired it, and a later renewal has succeeded.
     */
    readonly isOnProbation?: true;
    /**
     * For `rejected`, the ms until the node's key expires, if the node reported that. For
     * `quarantined`, the ms until the node votes again.
     */
    readonly remaining?: number;
    /** Why the node failed. Never contains a credential or a token. */
    readonly error?: NodeError;
}

/** The base class of all lock errors. */
export class RedlatchError extends Error {
    override readonly name: string = "RedlatchError";
    /** Each node's latest response, in node order. Empty if no command was sent. */
    declare readonly votes: readonly Vote[];

    constructor(message: string, votes: readonly Vote[] = []) {
        const cause = votes.find((vote) => vote.error)?.error;
        super(withReasons(message, votes), cause && { cause });
        this.votes = votes;
    }
}

/**
 * An argument, an option or the list of nodes is invalid, or the lock cannot do what was asked, as
 * with `extend` after `release`.
 */
export class InvalidRequestError extends RedlatchError {
    override readonly name = "InvalidRequestError";
}

/** The lock was not acquired. Nodes that had accepted it release it in the background. */
export class AcquireError extends RedlatchError {
    override readonly name: string = "AcquireError";
    /**
     * Set if so many nodes reject the client's credentials or ACL permissions that the rest cannot
     * form a majority. Unlike an outage, this lasts until a setting is changed.
     */
    declare readonly isDenied?: true;
}

/**
 * Either the lock is held, by another client or by this one, or several clients tried concurrently
 * and none got a majority. A majority of the nodes has voted, so this is not an outage.
 */
export class ContendedError extends AcquireError {
    override readonly name = "ContendedError";
    /** The time in ms until a majority may be free, according to the nodes' replies. */
    declare readonly retryAfter: number | undefined;

    constructor(
        resources: string,
        votes: readonly Vote[],
        retryAfter: number | undefined,
        isOwn = false,
        holder = isOwn ? "this client" : "another client",
    ) {
        const time = retryAfter === undefined ? "" : ` for up to ${duration(retryAfter)}`;
        super(`${resources} is locked by ${holder}${time}`, votes);
        this.retryAfter = retryAfter;
    }
}

/**
 * A `once` job was not started, and is not known to be done or to have a living winner. The message
 * says what blocks it.
 */
export class BlockedError extends AcquireError {
    override readonly name = "BlockedError";
    /**
     * If the winner shows no sign of life: the time in ms until its lock expires, unless it is
     * renewed. The job may then run again.
     */
    declare readonly retryAfter: number | undefined;

    constructor(message: string, votes?: readonly Vote[], retryAfter?: number) {
        super(message, votes);
        this.retryAfter = retryAfter;
    }
}

/** The client was overloaded, so this call was not admitted in time. No command was sent. */
export class OverloadedError extends AcquireError {
    override readonly name = "OverloadedError";
}

/** Too many nodes did not reply, or replied with an error. */
export class NoQuorumError extends AcquireError {
    override readonly name = "NoQuorumError";
}

/** Too little of the lock's validity was left when a majority had accepted it. */
export class TooLateError extends AcquireError {
    override readonly name = "TooLateError";
}

/** Too few nodes vote, because some are new, or may have forgotten locks. */
export class QuarantinedError extends AcquireError {
    override readonly name = "QuarantinedError";
    /** The time in ms until the first quarantined node votes again. */
    declare readonly remaining: number;

    constructor(resources: string, votes: readonly Vote[], remaining: number) {
        super(
            `${resources} cannot be locked: ${QUARANTINE_TEXT}; the first votes again in ${duration(remaining)}`,
            votes,
        );
        this.remaining = remaining;
    }
}

/**
 * The wait ended during an attempt, before anything showed why the lock was unavailable. If it ends
 * during an outage, the call fails with a `NoQuorumError` instead.
 */
export class DeadlineExceededError extends AcquireError {
    override readonly name = "DeadlineExceededError";
}

/**
 * Too few nodes extended the lock. It is still held for a while, and the extension is retried.
 */
export class AtRiskError extends RedlatchError {
    override readonly name = "AtRiskError";
    /** For how many ms the lock is still held. */
    declare readonly remaining: number;

    constructor(resources: string, votes: readonly Vote[], remaining: number) {
        super(
            `${resources} was not extended by a majority, and is held for ${duration(remaining)} more`,
            votes,
        );
        this.remaining = remaining;
    }
}

/** Too few nodes confirmed the release. The lock is not held any more. */
export class UnconfirmedError extends RedlatchError {
    override readonly name = "UnconfirmedError";
    /** The time in ms until the last key expires. */
    declare readonly expiresIn: number;

    constructor(resources: string, votes: readonly Vote[], expiresIn: number) {
        super(
            `the release of ${resources} was not confirmed by a majority; it is free in ${duration(expiresIn)} at the latest`,
            votes,
        );
        this.expiresIn = expiresIn;
    }
}

/**
 * The lock is not held any more: another client may hold it.
 *
 * If the work of `using` throws, the call rejects with that error instead. The timers of Node.js,
 * for example, throw an `AbortError` whose `cause` is this error.
 */
export class LostError extends RedlatchError {
    override readonly name = "LostError";
    /**
     * `expired`: it was not extended in time. `maxHold`: it was held for as long as `renewUpTo`
     * allows. `gone`: most nodes do not have it any more, because it was deleted or another client
     * has taken it.
     */
    declare readonly loss: "expired" | "maxHold" | "gone";

    constructor(resources: string, votes: readonly Vote[], loss: LostError["loss"]) {
        super(`the lock on ${resources} was lost: ${lossText[loss]}`, votes);
        this.loss = loss;
    }
}

const lossText = {
    expired: "it was not extended in time",
    maxHold: "it was held for as long as `renewUpTo` allows",
    gone: "most nodes do not have it any more",
};

/**
 * A node's transport error or error reply. Never contains a credential or a token.
 */
export class NodeError extends Error {
    override readonly name = "NodeError";
    /** The code of the underlying error, such as `ECONNREFUSED`, `HTTP_401`, or `READONLY`. */
    declare readonly code: string | undefined;

    constructor(message: string, code?: string) {
        super(message);
        this.code = code;
    }
}

/**
 * Waits for `work`, and gives its error the caller's stack trace. The original trace shows only a
 * timer or a socket.
 *
 * @internal
 */
export async function traced<T>(work: Promise<T>): Promise<T> {
    try {
        return await work;
    } catch (error) {
        if (error instanceof RedlatchError) {
            (Error as V8ErrorConstructor).captureStackTrace?.(error, traced);
        }
        throw error;
    }
}

/** The `Error` constructor with V8's `captureStackTrace`, which some engines lack. @internal */
interface V8ErrorConstructor {
    captureStackTrace?(error: Error, above: unknown): void;
}

/** Formats resource names for a message. @internal */
export function quoted(names: readonly string[]): string {
    // Escape control characters, which could forge a line in a log, or manipulate the terminal.
    const escaped = (control: string): string => `\\u{${control.charCodeAt(0).toString(16)}}`;
    return `\`${names.join("`, `").replace(/\p{Cc}/gu, escaped)}\``;
}

/** Appends the votes of the nodes that have not accepted to a message. @internal */
export function withReasons(message: string, votes: readonly Vote[]): string {
    const reasons = votes.filter(({ vote }) => vote !== "accepted").map(voteText);
    return reasons.length === 0 ? message : `${message}: ${reasons.join(", ")}`;
}

/** Formats a vote for a message, such as `redis-2 rejected (for 1.5 s)`. */
function voteText({ node, vote, isOnProbation, remaining, error }: Vote): string {
    if (isOnProbation) return `${node} is on probation (it had lost the key)`;

    const detail =
        error === undefined
            ? remaining !== undefined && `for ${duration(remaining)}`
            : error.message;

    const verb = vote === "silent" ? "has not answered yet" : vote;
    return `${node} ${verb}${detail ? ` (${detail})` : ""}`;
}

/** Formats a time for a message. @internal */
export function duration(ms: number): string {
    return ms < 1000 ? `${Math.ceil(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}
