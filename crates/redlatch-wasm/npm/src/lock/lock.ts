// The public handle of a lock. Its state is in a `Hold`.
import { ignore } from "../base/abort.js";
import { ASK_TIMEOUT } from "../base/constants.js";
import { InvalidRequestError, type LostError, traced } from "../base/error.js";
import type { LockOptions } from "../base/options.js";
import { anchorOf } from "./dropped.js";
import type { Hold } from "./hold.js";

/**
 * A lock that this client holds until it is released or lost.
 *
 * You may leave a lock that is not renewed to expire. Once your program cannot reach it, the client
 * frees its memory, and its keys stay on the nodes.
 */
export class Lock {
    /** The names of the locked resources, without the key prefix of the client. */
    readonly resources: readonly string[];
    readonly #hold: Hold;
    readonly #anchor: object | undefined;
    readonly #timeout: number;
    #lost: Promise<LostError> | undefined;

    /** @internal */
    constructor(resources: readonly string[], hold: Hold, options: LockOptions) {
        this.resources = resources;
        this.#hold = hold;
        this.#anchor = anchorOf(hold);
        this.#timeout = options.nodeTimeout ?? ASK_TIMEOUT;
    }

    /**
     * The fencing token: a number that is higher each time the lock changes hands. Store it with
     * what the lock protects, and reject writes with a lower token: such writes come from a client
     * that has lost the lock. With `shared`, a reader's token may equal the previous holder's.
     *
     * Throws if the lock was acquired with `fence: false`, or by a client with `plain`.
     */
    get fence(): number {
        const { fence } = this.#hold;
        if (fence === 0) {
            throw new InvalidRequestError(
                "this lock has no fence: it was acquired with `fence: false` or `plain`",
            );
        }
        return fence;
    }

    /**
     * How long the lock is still held unless it is extended, in ms; 0 if it is not held any more.
     *
     * As a defense against Spectre, the clocks of a deployed Worker advance only after I/O (see
     * "Performance and timers" in Cloudflare's documentation). So the result is too high after a
     * long computation. Use {@link check} there.
     */
    remaining(): number {
        return this.#hold.remaining();
    }

    /** Whether the lock is held now: `remaining() > 0`. */
    get isValid(): boolean {
        return this.#hold.remaining() > 0;
    }

    /** When the lock expires unless it is extended, as a `Date.now()` timestamp. */
    get validUntil(): number {
        return Math.floor(Date.now() + this.#hold.remaining());
    }

    /** Whether the last extension failed. The lock is lost unless a later one succeeds in time. */
    get isAtRisk(): boolean {
        return this.#hold.isAtRisk;
    }

    /**
     * Resolves to the reason when the lock is lost, before another client can have it. Never
     * resolves after a release that succeeded.
     */
    get lost(): Promise<LostError> {
        this.#lost ??= new Promise((resolve) => this.#hold.onLost(resolve));
        return this.#lost;
    }

    /** Resolves when the lock has ended and every release has got a reply or been abandoned. */
    get settled(): Promise<void> {
        return this.#hold.lifetime.whenSettled();
    }

    /** @internal */
    get hold(): Hold {
        return this.#hold;
    }

    /**
     * Checks whether the nodes still have the lock, and resolves to {@link remaining}.
     *
     * **Test the result: it is 0 if this call detects the loss**, because the lock has expired or a
     * majority lacks one of its resources. The call rejects if the lock was released, or if the
     * loss was known before, as in a second check.
     *
     * For a reader, the check confirms only that some reader holds the lock; `extend` confirms that
     * you do. If the platform sets its clock back, the client notices the lock's expiry that much
     * too late.
     *
     * Outside a Worker, the clock can be trusted, so the check queries the nodes once. A Worker's
     * clock is frozen during a computation, and then catches up one timer at a time. A timeout can
     * thus fire before any node could reply, while the lease still looks valid. So in a Worker, the
     * check retries while a majority is unresponsive, with twice the timeout, until the lease ends
     * or five minutes have passed. That takes up to ten requests for each node, and one lost
     * request delays the check by about a node timeout. Renewals that retry meanwhile make their
     * own requests.
     *
     * After a computation in a Worker, the time can be too high by up to the length of the
     * computation. The check can also report a lost lock as held:
     *
     * - If most nodes fail its first request immediately, as when they refuse connections. No timer
     *   has then advanced the clock, and the check has only the clock to go by.
     * - If the computation took over five minutes. Cloudflare lets a cron job compute for so long,
     *   but not an HTTP request.
     * - If, over HTTP without pipelines, most nodes do not reply for a resource other than the
     *   first. Each of these resources costs a request for each node, so the check does not retry.
     *
     * ```js
     * if ((await lock.check()) === 0) throw await lock.lost;
     * ```
     */
    check(): Promise<number> {
        // Keep the anchor reachable meanwhile: this call may be the application's last use of the
        // lock, and a lock that was freed would look released.
        const remaining = this.#hold.check(this.resources, this.#timeout);
        return traced(remaining.finally(() => this.#anchor));
    }

    /**
     * Extends the lock for its ttl from now, or for `ms` if that is longer. An extension never
     * shortens the lock, and later renewals use its ttl again. `ms` must not exceed `restartGuard`,
     * and the limit of `renewUpTo` stays in force.
     *
     * Rejects with `AtRiskError` if too few nodes extended it: the lock is still held, and the
     * client retries. Rejects with `LostError` if the lock is not held any more.
     */
    extend(ms?: number): Promise<void> {
        return traced(this.#hold.extend(ms));
    }

    /**
     * Releases the lock. Resolves when a majority has freed it; the release is retried in the
     * background on nodes that do not reply. Idempotent: further calls do nothing and have the same
     * result.
     *
     * Rejects with `UnconfirmedError` if too few nodes replied, and with `LostError` if the lock
     * was lost before. The lock is not held any more in either case, and the process may exit. The
     * `LostError` is false if a proxy, a Redis library or Deno's `fetch` has repeated the release
     * on most nodes without telling the client.
     *
     * Await it before `process.exit`. If Redis cannot reply to a client that has disconnected, it
     * drops the commands that it has not read yet, so their locks stay until they expire.
     */
    release(): Promise<void> {
        return traced(this.#hold.release());
    }

    /**
     * Releases the lock at the end of an `await using` scope. Rejects with `LostError` if the lock
     * was lost before the release.
     */
    async [Symbol.asyncDispose](): Promise<void> {
        // An unconfirmed release does not change the result of the work.
        await this.release().catch(ignore);

        const { loss } = this.#hold;
        if (loss) throw loss;
    }
}
