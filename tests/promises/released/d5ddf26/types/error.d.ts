/** What one node answered. */
export interface Vote {
    /** The node's name. */
    readonly node: string;
    /**
     * `accepted`: the node did what it was asked. `rejected`: another client has the lock there, or
     * the lock has expired. `quarantined`: the node was restarted, may have forgotten locks, and
     * does not vote yet. `failed`: it could not be reached, or answered with an error. `silent`: it
     * had not answered when the result was clear.
     */
    readonly vote: "accepted" | "rejected" | "quarantined" | "failed" | "silent";
    /** How long the vote stays the same in ms, if the node said so. */
    readonly remaining?: number;
    /** Why it failed. Never shows a credential or a token. */
    readonly error?: NodeError;
}
/** The base class of all errors of locks. */
export declare class RedlatchError extends Error {
    readonly name: string;
    /** What each node answered last, in the order of the nodes; empty if none was asked. */
    readonly votes: readonly Vote[];
    constructor(message: string, votes?: readonly Vote[]);
}
/** The lock cannot be asked for in this way; no node was asked. */
export declare class InvalidRequestError extends RedlatchError {
    readonly name = "InvalidRequestError";
}
/** The lock was not acquired. Nodes that had accepted it release it in the background. */
export declare class AcquireError extends RedlatchError {
    readonly name: string;
}
/** Another client holds the lock, or several asked at the same time and none got a majority. */
export declare class ContendedError extends AcquireError {
    readonly name = "ContendedError";
    /** After how many ms a majority may be free, as far as the nodes said. */
    readonly retryAfter: number | undefined;
    constructor(resources: string, votes: readonly Vote[], retryAfter: number | undefined, 
    /** @internal */ isOwn?: boolean);
}
/**
 * A job that runs once was not started, although no majority shows that another client runs it or
 * has run it. The message says what is in the way.
 */
export declare class BlockedError extends AcquireError {
    readonly name = "BlockedError";
}
/** @deprecated Never thrown: if a client with other nodes holds a lock, it is contended. */
export declare class OtherNodesError extends AcquireError {
    readonly name = "OtherNodesError";
}
/** Too few nodes answered. */
export declare class NoQuorumError extends AcquireError {
    readonly name = "NoQuorumError";
}
/**
 * The lock would have been of no use any more: too little of its time was left when enough nodes
 * had agreed.
 */
export declare class TooLateError extends AcquireError {
    readonly name = "TooLateError";
}
/** Too few nodes vote, because some were restarted and may have forgotten locks. */
export declare class QuarantinedError extends AcquireError {
    readonly name = "QuarantinedError";
    /** After how many ms the first of them votes again. */
    readonly remaining: number;
    constructor(resources: string, votes: readonly Vote[], remaining: number);
}
/** The time for waiting ended in the middle of an attempt. */
export declare class DeadlineExceededError extends AcquireError {
    readonly name = "DeadlineExceededError";
}
/**
 * Too few nodes extended the lock. It is still held for a while, and the extension is tried again.
 */
export declare class AtRiskError extends RedlatchError {
    readonly name = "AtRiskError";
    /** For how many ms the lock is still held. */
    readonly remaining: number;
    constructor(resources: string, votes: readonly Vote[], remaining: number);
}
/** Too few nodes confirmed the release. The lock is not held any more. */
export declare class UnconfirmedError extends RedlatchError {
    readonly name = "UnconfirmedError";
    /** After how many ms the last key has expired. */
    readonly expiresIn: number;
    constructor(resources: string, votes: readonly Vote[], expiresIn: number);
}
/** The lock is not held any more: another client may hold it. */
export declare class LostError extends RedlatchError {
    readonly name = "LostError";
    /**
     * `expired`: it was not extended in time. `maxHold`: it was held for as long as `renewUpTo`
     * allows. `gone`: most nodes do not have it any more, because it was deleted or another client
     * has taken it.
     */
    readonly loss: "expired" | "maxHold" | "gone";
    constructor(resources: string, votes: readonly Vote[], loss: LostError["loss"]);
}
/**
 * Why a node could not be asked, or the error that it answered. Never shows a credential or a
 * token.
 */
export declare class NodeError extends Error {
    readonly name = "NodeError";
    /** The code of the underlying error, such as `ECONNREFUSED`, `HTTP_401`, or `READONLY`. */
    readonly code: string | undefined;
    constructor(message: string, code?: string);
}
