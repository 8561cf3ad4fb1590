import { EventEmitter } from "events";
import type { Signal } from "./base/node.js";
import { type Settings } from "./drop-in/settings.js";
import { type ExecutionStats, type RedisClient } from "./drop-in/statistics.js";
export type { Settings } from "./drop-in/settings.js";
export { type ExecutionStats, type RedisClient, ResourceLockedError, } from "./drop-in/statistics.js";
type Cluster4 = {
    evalsha: unknown;
    quit(): Promise<unknown>;
};
export type ExecutionResult = {
    attempts: ReadonlyArray<Promise<ExecutionStats>>;
};
export type RedlockAbortSignal = Signal & {
    error?: Error;
};
export declare class ExecutionError extends Error {
    readonly name = "ExecutionError";
    readonly attempts: ReadonlyArray<Promise<ExecutionStats>>;
    constructor(message: string, attempts: ReadonlyArray<Promise<ExecutionStats>>, options?: {
        cause?: unknown;
    });
}
export declare class Lock {
    readonly redlock: Redlock;
    readonly resources: string[];
    readonly value: string;
    readonly attempts: ReadonlyArray<Promise<ExecutionStats>>;
    expiration: number;
    constructor(redlock: Redlock, resources: string[], value: string, attempts: ReadonlyArray<Promise<ExecutionStats>>, expiration: number);
    release(): Promise<ExecutionResult>;
    extend(duration: number): Promise<Lock>;
}
export default class Redlock extends EventEmitter {
    readonly clients: Set<RedisClient>;
    readonly settings: Settings;
    constructor(clients: Iterable<RedisClient | Cluster4>, settings?: Partial<Settings> & {
        acceptOtherNodes?: boolean;
    }, scripts?: object);
    quit(): Promise<void>;
    acquire(resources: string[], duration: number, settings?: Partial<Settings>): Promise<Lock>;
    release(lock: Lock, settings?: Partial<Settings>): Promise<ExecutionResult>;
    extend(existing: Lock, duration: number, settings?: Partial<Settings>): Promise<Lock>;
    using<T>(resources: string[], duration: number, settings: Partial<Settings>, routine?: (signal: RedlockAbortSignal) => Promise<T>): Promise<T>;
    using<T>(resources: string[], duration: number, routine: (signal: RedlockAbortSignal) => Promise<T>): Promise<T>;
}
export { Redlock };
