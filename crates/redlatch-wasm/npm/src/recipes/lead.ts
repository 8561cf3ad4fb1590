// Elects a leader: the client that holds the lock of a role. The other candidates wait for it.
import { CAMPAIGN, Failure } from "../base/constants.js";
import type { LockOptions } from "../base/options.js";
import type { Client } from "../client/client.js";
import { type Work, workOf } from "../client/work.js";
import type { Lock } from "../lock/lock.js";
import { FOREVER, failureOf, pause } from "./shared.js";

/**
 * Takes part in the election for `role`, and calls `work` whenever this client is the leader, until
 * `work` returns. Resolves to its result, or to `undefined` if the `signal` of the options aborts
 * first.
 *
 * `lock.fence` is the election term. If the leader loses its lock, the signal passed to `work`
 * aborts before another client leads. Once `work` has ended, this client is a candidate again.
 * Aborting the `signal` of the options lets the next candidate lead immediately.
 *
 * Rejects if `work` throws while the lock is still held, if the options can never work, or if the
 * nodes keep rejecting the client's password or ACL permissions for 5 s. Also rejects, with a plain
 * `RedlatchError`, if `work` still runs 10 s after a loss. Only the end of the process can stop
 * such work. Everything else, such as an outage, ends the leadership but not the candidacy.
 */
export async function lead<T>(
    redlatch: Client,
    role: string,
    ttl: number,
    ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
): Promise<T | undefined> {
    const [options, work] = workOf<T>("lead", rest);
    const { signal, wait = CAMPAIGN, renewUpTo = FOREVER } = options;
    const context = await redlatch.ready();

    let denials = 0;
    while (!signal?.aborted) {
        let lock: Lock | undefined;
        let stuck: Error | undefined;
        try {
            const lockOptions = { ...options, wait, renewUpTo };
            return await redlatch.using(role, ttl, lockOptions, (signal, held) => {
                lock = held;
                const overdue = new Promise<never>((_, reject) => {
                    held.hold.onStuck = (error) => {
                        stuck = error;
                        reject(error);
                    };
                });
                return Promise.race([work(signal, held), overdue]);
            });
        } catch (error) {
            if (stuck) throw stuck;
            if (signal?.aborted) break;
            // Rethrow an error of the work, unless the lock was lost. After a loss, campaign again
            // whatever the work threw.
            if (lock && !lock.hold.loss) throw error;

            const failure = lock ? Failure.Contended : failureOf(context, error);
            // The core returns a negative delay if a retry is pointless.
            const delay = context.core.lead_pause(denials, failure);
            if (delay < 0) throw error;

            if (failure === Failure.Denied) denials += 1;
            if (failure === Failure.Contended) denials = 0;
            await pause(delay, signal);
        }
    }
    return undefined;
}
