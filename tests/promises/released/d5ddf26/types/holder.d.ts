import { type Client } from "./client.js";
/**
 * Tells others the name of this client, who see it in `holder` and `redlatch status` when the
 * client holds a lock. The nodes keep it for 30 days.
 */
export declare function announce(redlatch: Client, name: string): Promise<void>;
/** The client that holds a lock. */
export interface Holder {
    /** Such as `worker-7 (pid 4211)`. */
    readonly name: string;
    /** When it acquired the lock, if the lock has a fence. */
    readonly since?: Date;
}
/**
 * Asks the nodes for the client that holds a lock. Resolves to `undefined` if it is free, or the
 * client has not told its name.
 */
export declare function holder(redlatch: Client, resource: string): Promise<Holder | undefined>;
