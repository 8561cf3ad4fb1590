import type { LockOptions } from "../base/options.js";
import type { Client } from "../client/client.js";
import { Lock } from "../lock/lock.js";
export interface Lease {
    readonly version: 1;
    readonly resources: readonly string[];
    readonly token: string;
    readonly fence: number | null;
    readonly ttl_ms: number;
    readonly valid_until_ms: number;
    readonly valid_until?: string;
}
export declare function handOver(lock: Lock): Lease;
export declare function adopt(redlatch: Client, lease: Lease | string, given?: LockOptions): Promise<Lock>;
