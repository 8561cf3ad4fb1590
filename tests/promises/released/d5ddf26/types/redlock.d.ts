import { EventEmitter } from "events";
import type { Signal } from "./node.js";
import { type IoredisLike } from "./nodes/clients.js";
/** A client, or a cluster, of ioredis. */
export type RedisClient = IoredisLike & {
    quit(): Promise<unknown>;
};
/** A cluster of ioredis 4, whose declarations leave `call` out. */
type Cluster4 = {
    evalsha: unknown;
    quit(): Promise<unknown>;
};
/** What the clients said to one attempt. */
export type ExecutionStats = {
    readonly membershipSize: number;
    readonly quorumSize: number;
    readonly votesFor: Set<RedisClient>;
    readonly votesAgainst: Map<RedisClient, Error>;
};
/** The attempts of an operation; each resolves when every client has voted or has had its time. */
export type ExecutionResult = {
    attempts: ReadonlyArray<Promise<ExecutionStats>>;
};
/** As node-redlock has them. All times in ms. */
export interface Settings {
    /** The share of the duration that is given away to clocks of different rates. */
    readonly driftFactor: number;
    /** How often to try again; -1 is without end. */
    readonly retryCount: number;
    readonly retryDelay: number;
    /** By how much more or less the delay may be. */
    readonly retryJitter: number;
    /** `using` wants a duration that is 100 ms longer than this at least. */
    readonly automaticExtensionThreshold: number;
}
/** An `AbortSignal` that also has the error. */
export type RedlockAbortSignal = Signal & {
    error?: Error;
};
/** A client said that the resource is locked. */
export declare class ResourceLockedError extends Error {
    readonly name = "ResourceLockedError";
}
/** An operation did not come about. Its `cause` tells why, as the errors of `redlatch` do. */
export declare class ExecutionError extends Error {
    readonly name = "ExecutionError";
    readonly attempts: ReadonlyArray<Promise<ExecutionStats>>;
    constructor(message: string, attempts: ReadonlyArray<Promise<ExecutionStats>>, options?: {
        cause?: unknown;
    });
}
/** A lock, from its acquisition or latest extension to its release or next extension. */
export declare class Lock {
    readonly redlock: Redlock;
    readonly resources: string[];
    /** What the servers store. It is enough to release the lock, so keep it secret. */
    readonly value: string;
    readonly attempts: ReadonlyArray<Promise<ExecutionStats>>;
    /** Until when the lock is held, as `Date.now` counts; 0 once it was released or extended. */
    expiration: number;
    constructor(redlock: Redlock, resources: string[], value: string, attempts: ReadonlyArray<Promise<ExecutionStats>>, expiration: number);
    release(): Promise<ExecutionResult>;
    extend(duration: number): Promise<Lock>;
}
/** Takes the place of node-redlock 5. */
export default class Redlock extends EventEmitter {
    readonly clients: Set<RedisClient>;
    readonly settings: Settings;
    constructor(clients: Iterable<RedisClient | Cluster4>, settings?: Partial<Settings> & {
        acceptOtherNodes?: boolean;
    }, scripts?: object);
    /** Runs `quit` on all clients. */
    quit(): Promise<void>;
    /** Acquires a lock on the resources for `duration` ms. */
    acquire(resources: string[], duration: number, settings?: Partial<Settings>): Promise<Lock>;
    /** Releases a lock. It is not held any more, whatever the clients say. */
    release(lock: Lock, _settings?: Partial<Settings>): Promise<ExecutionResult>;
    /** Extends a lock that is held; the result replaces it. */
    extend(existing: Lock, duration: number, settings?: Partial<Settings>): Promise<Lock>;
    /**
     * Does `routine` under a lock that is extended as long as it takes. If the lock is lost, its
     * signal aborts, by the lock's expiration.
     */
    using<T>(resources: string[], duration: number, settings: Partial<Settings>, routine?: (signal: RedlockAbortSignal) => Promise<T>): Promise<T>;
    using<T>(resources: string[], duration: number, routine: (signal: RedlockAbortSignal) => Promise<T>): Promise<T>;
}
export {};
