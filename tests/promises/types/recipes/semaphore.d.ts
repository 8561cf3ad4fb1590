import type { LockOptions } from "../base/options.js";
import type { Client } from "../client/client.js";
import { type Work } from "../client/work.js";
import type { Lock } from "../lock/lock.js";
export declare class Semaphore {
    constructor(redlatch: Client, name: string, permits: number);
    acquire(ttl: number, options?: LockOptions): Promise<Lock>;
    tryAcquire(ttl: number, options?: LockOptions): Promise<Lock>;
    using<T>(ttl: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T>;
}
