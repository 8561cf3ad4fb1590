import { type LockOptions } from "../base/options.js";
import { Lock } from "../lock/lock.js";
import { type Inspection } from "./inspection.js";
import { type Work } from "./work.js";
export declare class Client {
    acquire(resources: string | readonly string[], ttl: number, options?: LockOptions): Promise<Lock>;
    tryAcquire(resources: string | readonly string[], ttl: number, options?: LockOptions): Promise<Lock>;
    using<T>(resources: string | readonly string[], ttl: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T>;
    inspect(resources: string | readonly string[]): Promise<Inspection>;
}
