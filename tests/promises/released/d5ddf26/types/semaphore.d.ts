import { type Client, type Work } from "./client.js";
import type { Lock } from "./lock.js";
import { type LockOptions } from "./options.js";
/**
 * At most N holders at a time, each with a fence. Each permit is a lock, such as `exports#1`. All
 * clients must use the same number of permits.
 */
export declare class Semaphore {
    constructor(redlatch: Client, name: string, permits: number);
    /** Acquires a permit. If all are taken, waits as {@link Client.acquire} does. */
    acquire(ttl: number, options?: LockOptions): Promise<Lock>;
    /** Acquires a permit if there is one. */
    tryAcquire(ttl: number, options?: LockOptions): Promise<Lock>;
    /** Does `work` while holding a permit, like {@link Client.using}. */
    using<T>(ttl: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T>;
}
