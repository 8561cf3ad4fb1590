import { type Client, type Work } from "./client.js";
import type { Lock } from "./lock.js";
import { type LockOptions } from "./options.js";
export declare function once<T>(redlatch: Client, job: string, run: string | number | Date, keep: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T | null>;
export declare function isDone(redlatch: Client, job: string, run: string | number | Date): Promise<boolean>;
export declare function lead<T>(redlatch: Client, role: string, ttl: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T | undefined>;
export declare class Semaphore {
    constructor(redlatch: Client, name: string, permits: number);
    acquire(ttl: number, options?: LockOptions): Promise<Lock>;
    tryAcquire(ttl: number, options?: LockOptions): Promise<Lock>;
    using<T>(ttl: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T>;
}
export declare function announce(redlatch: Client, name: string): Promise<void>;
export interface Holder {
    readonly name: string;
    readonly since?: Date;
}
export declare function holder(redlatch: Client, resource: string): Promise<Holder | undefined>;
export declare function revoke(redlatch: Client, resources: string | readonly string[], options?: {
    now?: boolean;
    foreign?: boolean;
}): Promise<boolean>;
