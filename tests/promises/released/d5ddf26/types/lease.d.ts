import { type Client } from "./client.js";
import { Lock } from "./lock.js";
import type { LockOptions } from "./options.js";
/**
 * A lock that was handed over. As JSON, it is what `redlatch acquire --json` prints. Anyone who has
 * it can release the lock, so keep it secret.
 */
export interface Lease {
    readonly version: 1;
    /** The locked resources, without the key prefix of the client. */
    readonly resources: readonly string[];
    readonly token: string;
    readonly fence: number | null;
    /** The ttl of the lock. Extensions use it too. */
    readonly ttl_ms: number;
    /** When the lock ends, as `Date.now()` of the machine that handed it over. */
    readonly valid_until_ms: number;
}
/**
 * Takes the lease out of a lock, for {@link adopt}, `redlatch extend` or `redlatch release`. Until
 * then it is neither renewed nor released. Throws if the lock is not held any more.
 */
export declare function handOver(lock: Lock): Lease;
/**
 * Takes over a lock from {@link handOver} or `redlatch acquire`: the lease, its JSON, or the
 * command's line of text. The wall clocks of both machines must agree to within `drift`.
 *
 * Rejects with `LostError` if the lease has expired. It asks no node: `extend` and `check` do.
 */
export declare function adopt(redlatch: Client, lease: Lease | string, options?: LockOptions): Promise<Lock>;
