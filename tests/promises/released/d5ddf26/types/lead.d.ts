import { type Client, type Work } from "./client.js";
import type { LockOptions } from "./options.js";
/**
 * Takes part in the election for `role`, and calls `work` whenever this client is the leader, until
 * `work` returns. Resolves to its result, or to `undefined` if the `signal` of the options aborted
 * before.
 *
 * `lock.fence` is the term. A leader that loses its lock is a candidate again when `work` has
 * ended: the signal that `work` gets aborts before another client leads. The signal of the options
 * makes the next candidate lead at once.
 *
 * Rejects if the options can never work, or the nodes keep rejecting the client's password or
 * rights for 5 s. Everything else, such as an outage, ends the leadership but not the candidacy.
 */
export declare function lead<T>(redlatch: Client, role: string, ttl: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T | undefined>;
