import type { LockOptions } from "../base/options.js";
import type { Client } from "../client/client.js";
import { type Work } from "../client/work.js";
export declare function lead<T>(redlatch: Client, role: string, ttl: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T | undefined>;
