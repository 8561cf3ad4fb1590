import { type Client } from "./client.js";
/**
 * Takes a lock away from its holder. Resolves to `false` if it is free. The holder cannot renew
 * the lock any more, and others get it when the current lease ends; with `now`, at once: then two
 * clients can believe that they hold it until that time, and only the fence protects your data.
 * Rejects if there is something else, such as a record of an application; `foreign` also takes away
 * the lock of another library, for which any text is taken that expires.
 */
export declare function revoke(redlatch: Client, resources: string | readonly string[], options?: {
    now?: boolean;
    foreign?: boolean;
}): Promise<boolean>;
