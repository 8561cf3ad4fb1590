export interface Vote {
    readonly node: string;
    readonly vote: "accepted" | "rejected" | "quarantined" | "failed" | "silent";
    readonly isOnProbation?: true;
    readonly remaining?: number;
    readonly error?: NodeError;
}
export declare class RedlatchError extends Error {
    readonly name: string;
    readonly votes: readonly Vote[];
    constructor(message: string, votes?: readonly Vote[]);
}
export declare class InvalidRequestError extends RedlatchError {
    readonly name = "InvalidRequestError";
}
export declare class AcquireError extends RedlatchError {
    readonly name: string;
    readonly isDenied?: true;
}
export declare class ContendedError extends AcquireError {
    readonly name = "ContendedError";
    readonly retryAfter: number | undefined;
    constructor(resources: string, votes: readonly Vote[], retryAfter: number | undefined, isOwn?: boolean, holder?: string);
}
export declare class BlockedError extends AcquireError {
    readonly name = "BlockedError";
    readonly retryAfter: number | undefined;
    constructor(message: string, votes?: readonly Vote[], retryAfter?: number);
}
export declare class OverloadedError extends AcquireError {
    readonly name = "OverloadedError";
}
export declare class NoQuorumError extends AcquireError {
    readonly name = "NoQuorumError";
}
export declare class TooLateError extends AcquireError {
    readonly name = "TooLateError";
}
export declare class QuarantinedError extends AcquireError {
    readonly name = "QuarantinedError";
    readonly remaining: number;
    constructor(resources: string, votes: readonly Vote[], remaining: number);
}
export declare class DeadlineExceededError extends AcquireError {
    readonly name = "DeadlineExceededError";
}
export declare class AtRiskError extends RedlatchError {
    readonly name = "AtRiskError";
    readonly remaining: number;
    constructor(resources: string, votes: readonly Vote[], remaining: number);
}
export declare class UnconfirmedError extends RedlatchError {
    readonly name = "UnconfirmedError";
    readonly expiresIn: number;
    constructor(resources: string, votes: readonly Vote[], expiresIn: number);
}
export declare class LostError extends RedlatchError {
    readonly name = "LostError";
    readonly loss: "expired" | "maxHold" | "gone";
    constructor(resources: string, votes: readonly Vote[], loss: LostError["loss"]);
}
export declare class NodeError extends Error {
    readonly name = "NodeError";
    readonly code: string | undefined;
    constructor(message: string, code?: string);
}
