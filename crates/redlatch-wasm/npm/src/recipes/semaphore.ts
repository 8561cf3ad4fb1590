// Limits how many clients do something concurrently. The core's `Search` chooses each step of
// finding a permit, and this file carries it out.
//
// Each *permit* is a lock. A call tries a random permit, then reads all permits, and tries a free
// one. Meanwhile it may wait in the nodes' *queues* of some permits. Within a client, only the
// first calls search concurrently, and the others wait in a *line*.
import * as constants from "../base/constants.js";
import { onAbort } from "../base/abort.js";
import { checkNumber, formatValue, namesOf } from "../base/arguments.js";
import { Failure, PERMITS_OUT_OF_RANGE, PERMIT_SEPARATOR, StepKind } from "../base/constants.js";
import {
    AcquireError,
    ContendedError,
    InvalidRequestError,
    quoted,
    traced,
} from "../base/error.js";
import { publish } from "../base/events.js";
import type { LockOptions } from "../base/options.js";
import { hasIsolatedRequests } from "../base/runtime.js";
import { encodeAll, textOf } from "../base/text.js";
import type { Client } from "../client/client.js";
import { type Work, workAndRelease, workOf } from "../client/work.js";
import type { Extras } from "../lock/call.js";
import type { Lock } from "../lock/lock.js";
import { Query, queryAll } from "../peers/query.js";
import { type Context, waitedSince } from "../quorum/context.js";
import { noteSpentBudget } from "../quorum/votes.js";
import {
    FOREVER,
    extraRequests,
    failureOf,
    nextStep,
    pause,
    refuseShared,
    withCore,
} from "./shared.js";

/**
 * The extras for every attempt after a call's first. They suppress events, so the application sees
 * events only from the first attempt and from the granted attempt.
 */
const LATER_ATTEMPT: Extras = { isRetry: true, isInternal: true };
/** An abort reason that is cheaper than the default reason, which captures a stack trace. */
const CALL_ENDED = "the call is over";

/**
 * At most N holders at a time, each with a fence. Each permit is a lock, such as `exports#1`. All
 * clients must use the same number of permits.
 *
 * Waiters have no strict order: with a few more workers than permits, or on a budget of requests,
 * new calls can overtake a waiter until its wait ends.
 *
 * A waiter finds a free permit by reading all permits with one `MGET`. If the ACL denies `MGET`, or
 * if the name has no hash tag on a Redis Cluster, the waiter instead tries all permits once a
 * second.
 *
 * Over REST in a Worker, a call has a budget of requests. Over TCP in a Worker, and over REST
 * elsewhere, it has one after two minutes. To stay within the budget, a waiter behaves differently:
 *
 * - It polls instead of joining a queue, so waiters are not served in order.
 * - If other clients beat it to a permit a few times, it makes one last attempt at the end of its
 *   wait. That attempt can fail although another permit is free.
 * - If `MGET` is unavailable, it tries all permits only at the start and the end of its wait. In
 *   between, it tries one permit at least every 5 s.
 * - It does not retry the cleanup after a failed attempt. If an outage begins during the cleanup,
 *   the permit can stay taken until its ttl ends.
 */
export class Semaphore {
    readonly #redlatch: Client;
    readonly #name: string;
    readonly #locks: readonly string[];
    /** When the next comparison of permit counts is due, by the monotonic clock. */
    #comparesAt = -Infinity;

    constructor(redlatch: Client, name: string, permits: number) {
        if (!Number.isInteger(permits) || permits < 1 || permits > constants.MAX_PERMITS) {
            throw new InvalidRequestError(
                `${PERMITS_OUT_OF_RANGE}, and not ${formatValue(permits)}`,
            );
        }

        this.#redlatch = redlatch;
        this.#name = name;
        this.#locks = [...Array(permits).keys()].map((at) => name + PERMIT_SEPARATOR + (at + 1));
    }

    /**
     * Acquires a permit. If all are taken, or too few nodes reply, waits as {@link Client.acquire}
     * does.
     */
    acquire(ttl: number, options: LockOptions = {}): Promise<Lock> {
        return this.#acquire(ttl, options, undefined);
    }

    async #acquire(ttl: number, given: LockOptions, kind: Extras["kind"]): Promise<Lock> {
        // The last permit has the longest name.
        namesOf(this.#locks.slice(-1));
        const { maxAttempts, ...options } = this.#redlatch.withDefaults(given, this.#locks);
        refuseShared(options);

        const context = await this.#redlatch.ready();
        const { clock, lines } = context;
        const wait = waitOf(options, maxAttempts, context.isHttp);
        const arrival = clock.performance();

        // Begin the key with `\0`, so that it cannot collide with a lock's key in `lines`. A lock's
        // key is its resource names joined with `\0`, and names are never empty.
        const line = `\0${this.#name}`;
        const maxSearches =
            constants.SEARCHES_PER_PERMIT * this.#locks.length + constants.EXTRA_SEARCHES;
        let mustLeaveLine = false;
        if (wait > 0 && !hasIsolatedRequests()) {
            mustLeaveLine =
                lines.tryEnter(line, maxSearches) ||
                (await lines.enter(
                    line,
                    () => wait - waitedSince(context, arrival),
                    options.signal,
                ));
        }

        const compare = this.#compareIfDue.bind(this, context);

        // A call that timed out in the line still looks for a free permit once.
        const found = withCore(context, async (core) => {
            const call = { ...options, wait };
            const search = new Search(this.#redlatch, context, core, this.#locks, ttl, call, kind);
            const waited = clock.performance() - arrival;

            try {
                const permit = await search.run(waited, compare);
                permit.hold.whileHeld = compare;
                return permit;
            } catch (error) {
                if (!(error instanceof AcquireError)) throw error;

                this.#relabelError(error);
                if (core.search_has_spent_budget()) noteSpentBudget(error);
                throw error;
            }
        }).finally(() => {
            if (mustLeaveLine) lines.leave(line);
        });

        return traced(found);
    }

    /** Acquires a permit if one is free. Does not wait. */
    tryAcquire(ttl: number, options: LockOptions = {}): Promise<Lock> {
        return this.acquire(ttl, { ...options, wait: 0 });
    }

    /** Runs `work` while holding a permit, like {@link Client.using}. */
    async using<T>(
        ttl: number,
        ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
    ): Promise<T> {
        const [given, work] = workOf<T>("using", rest);
        const options = this.#redlatch.withDefaults(given);

        const permit = await this.#acquire(ttl, options, "renewed");
        return workAndRelease(permit, options, work);
    }

    /** Names the semaphore in an error, instead of one of its locks. */
    #relabelError(error: AcquireError): void {
        // The message begins with the name of the permit's lock, in backticks.
        const name = quoted([this.#name]);
        const afterName = error.message.slice(error.message.indexOf("` ", name.length - 1) + 1);
        const problem = error instanceof ContendedError ? " has no free permit" : afterName;
        error.message = `semaphore ${name}${problem}`;
    }

    /** Compares permit counts at the first call, and again before the nodes forget this one. */
    #compareIfDue(context: Context): void {
        const now = context.clock.performance();
        if (now < this.#comparesAt) return;

        const { fenceRetention = constants.FENCE_RETENTION } = context.options;
        const retention = Math.min(fenceRetention, constants.COUNT_RETENTION);
        this.#comparesAt = now + (retention * constants.COUNT_REFRESH_PERCENT) / 100;
        void this.#comparePermitCounts(context, Math.floor(retention / 1000));
    }

    /** Publishes `redlatch:other-permits` if another client uses a different permit count. */
    async #comparePermitCounts(context: Context, seconds: number): Promise<void> {
        const semaphore = this.#name;
        const ours = this.#locks.length;
        const key = context.keyPrefix + semaphore + PERMIT_SEPARATOR + constants.PERMIT_COUNT;

        const previous = await queryAll(context, [
            "SET",
            key,
            `${ours}`,
            "EX",
            `${seconds}`,
            "GET",
        ]);
        const theirs = previous.map(Number).find((count) => count && count !== ours);
        if (theirs) publish("other-permits", () => ({ semaphore, ours, theirs }));
    }
}

/**
 * Returns how long a call may wait. A semaphore tries several locks, so it cannot apply
 * `maxAttempts` directly. Instead it caps the wait at the time that so many attempts would take for
 * a single lock. Over HTTP, attempts are by default spread over the whole wait, so only
 * `maxAttempts: 1` shortens it.
 */
function waitOf(options: LockOptions, maxAttempts: number | undefined, isHttp: boolean): number {
    const wait = checkNumber("wait", options.wait ?? constants.WAIT);
    if (maxAttempts === undefined) return wait;

    const delay = options.retryDelay?.[1] ?? (isHttp ? FOREVER : constants.MAX_RETRY_DELAY);
    const retries = checkNumber("maxAttempts", maxAttempts, 1) - 1;
    return Math.min(wait, retries * delay);
}

/** One call's search for a permit. Runs the core's steps, and concurrently waits in queues. */
class Search {
    /** For each permit, the controller that cancels the wait in its queue. */
    readonly #queues = new Map<number, AbortController>();
    /**
     * Aborts when the call is over. Unless the call has a permit, the abort reason is its error.
     */
    readonly #callEnd = new AbortController();
    /**
     * The acquires that are waiting in the queues of permits. If one is aborted, its promise
     * resolves only after its releases.
     */
    readonly #waits = new Set<Promise<void>>();
    #permit: Lock | undefined;
    /** The error of the latest attempt. */
    #lastError: AcquireError | undefined;
    /** When the wait began, by the monotonic clock. Unset until the first attempt has its slot. */
    #since: number | undefined;

    constructor(
        readonly redlatch: Client,
        readonly context: Context,
        readonly core: Context["core"],
        readonly locks: readonly string[],
        readonly ttl: number,
        readonly options: LockOptions & { wait: number },
        readonly kind: Extras["kind"],
    ) {}

    /**
     * Finds a permit. `waited` is how many ms the call has already spent in its client's line.
     * `onBegun` is called when the first attempt starts.
     */
    async run(waited: number, onBegun: () => void): Promise<Lock> {
        const { context, core } = this;
        const { signal, wait } = this.options;
        const forgetSignal = onAbort(signal, () => this.#callEnd.abort(signal?.reason));
        const onAttempt = (outage: number): void => {
            this.#since = context.clock.performance() - outage - waited;
            onBegun();
        };

        const seed = 2 ** 32 * Math.random();
        const extra = extraRequests(context, wait, this.options);
        core.search(context.link, this.locks.length, wait, seed, extra, context.isMetered);

        try {
            await this.#takeSteps({ maxOutage: wait - waited, onAttempt });
        } finally {
            forgetSignal();
            this.#callEnd.abort(CALL_ENDED);
            this.#setQueues([]);
        }

        if (!this.#permit) {
            // Wait until the cancelled queue waits have sent their releases. One of them may have
            // just been granted a permit, and the caller may exit next.
            await Promise.all(this.#waits);
            throw this.#callEnd.signal.reason;
        }

        const isGranted = true;
        this.#permit.hold.keepPermit(core.search_requests(isGranted));
        return this.#permit;
    }

    /** Runs steps until the call is over. Throws if the core abandons the search. */
    async #takeSteps(ofFirstAttempt: Extras): Promise<void> {
        while (!this.#callEnd.signal.aborted) {
            const step = nextStep((steps) => this.core.search_step(steps, this.#elapsed()));
            // `Attempt` and `Inspect` are the core's `Try` and `Read`. The target of an attempt is
            // a permit's number, and the target of a read is a bit mask of nodes.
            const [kind, after, target, ...queues] = step;
            this.#setQueues(queues);

            if (kind === StepKind.Attempt) {
                await this.#attempt(target, this.#lastError ? LATER_ATTEMPT : ofFirstAttempt);
            } else if (kind === StepKind.Inspect) {
                await this.#raceWithCallEnd(this.#readPermits(after, target));
            } else {
                throw this.#lastError;
            }
        }
    }

    /** Tries one permit, and tells the core if that fails. */
    async #attempt(permit: number, extras: Extras): Promise<void> {
        const isGranted = false;
        const attempt = this.#acquire(permit, this.options.signal, {
            ...extras,
            otherRequests: constants.MAX_REQUESTS - this.core.search_requests(isGranted),
            singleAttempt: this.options.wait > 0 ? "neverRepeat" : "repeatAfterSplitVote",
        }).catch((error: unknown) => error);

        await this.#raceWithCallEnd(attempt);
        if (this.#permit) return;

        // If the caller has cancelled, still wait for the attempt and its releases, as `acquire`
        // does for a lock. The caller may exit next.
        const error = await attempt;
        if (this.#callEnd.signal.aborted) return;

        const hasQueriedNodes = this.#since !== undefined;
        if (!hasQueriedNodes || !(error instanceof AcquireError)) throw error;

        this.#lastError = error;
        this.core.search_failure(failureOf(this.context, error), votersOf(error));
    }

    /**
     * Waits until `step` settles or the call ends. This avoids `Promise.race` against a single
     * promise for the call's end, which would keep the result of every step in memory until the
     * call ends.
     */
    #raceWithCallEnd(step: Promise<unknown>): Promise<unknown> {
        return new Promise((resolve, reject) => {
            const forgetSignal = onAbort(this.#callEnd.signal, () => resolve(undefined));
            void step.then(resolve, reject).then(forgetSignal);
        });
    }

    /**
     * Joins the queues of these permits, and leaves all other queues. Permits are numbered from 1,
     * and an entry of 0 is ignored.
     */
    #setQueues(permits: readonly number[]): void {
        for (const [permit, queue] of this.#queues) {
            if (permits.includes(permit)) continue;
            this.#queues.delete(permit);
            queue.abort(CALL_ENDED);
        }

        for (const permit of permits) {
            if (permit > 0 && !this.#queues.has(permit)) this.#joinQueue(permit);
        }
    }

    #joinQueue(permit: number): void {
        const queue = new AbortController();
        this.#queues.set(permit, queue);

        const extras = { ...LATER_ATTEMPT, since: this.#since as number };
        const wait = this.#acquire(permit, queue.signal, extras).catch((error) => {
            if (queue.signal.aborted) return;

            // Forget the failed wait, so that the next step rejoins its queue. If the error is
            // permanent, end the call instead.
            this.#queues.delete(permit);
            const isWorthWaiting = failureOf(this.context, error) <= Failure.Outage;
            if (!isWorthWaiting) this.#callEnd.abort(error);
        });

        this.#waits.add(wait);
        void wait.then(() => this.#waits.delete(wait));
    }

    /** Acquires a permit, and ends the call with it. Releases it if the call is over already. */
    async #acquire(permit: number, signal: LockOptions["signal"], extras: Extras): Promise<void> {
        const name = this.locks[permit - 1] as string;
        const wait = Math.max(this.options.wait - this.#elapsed(), 1);
        const options = { ...this.options, wait, signal };
        const { redlatch, ttl, kind } = this;
        const lock = await redlatch.acquireLock(name, ttl, options, { ...extras, kind });
        if (this.#callEnd.signal.aborted) return lock.release();

        this.#permit = lock;
        this.#callEnd.abort(CALL_ENDED);
    }

    /** Reads all permits on the nodes in the bit mask `queried`, until enough nodes reply. */
    async #readPermits(after: number, queried: number): Promise<void> {
        const { keyPrefix, nodes } = this.context;
        const endSignal = this.#callEnd.signal;
        if (after > 0) await pause(after, endSignal);
        if (endSignal.aborted) return;

        const command = ["MGET", ...this.locks.map((name) => keyPrefix + name)];
        const timeout = this.options.nodeTimeout ?? this.core.search_read_timeout();
        const count = nodes.filter((_, index) => (queried >> index) & 1).length;
        const query = new Query(this.context, timeout, count);
        let isEnough = false;
        await new Promise((resolve) => {
            const reads = nodes.map(async (node, index) => {
                const isQueried = (queried >> index) & 1;
                if (!isQueried) return;

                const keys = (await query.send(node, command)) as unknown[];

                // Ignore a late reply. By now, `core` may be in its next read, or be serving
                // another call.
                if (isEnough || endSignal.aborted) return;
                isEnough = this.core.search_keys(index, encodeAll(keys.map(textOf)));
                if (isEnough) resolve(undefined);
            });
            void Promise.allSettled(reads).then(resolve);
        });
    }

    #elapsed(): number {
        return this.#since === undefined ? 0 : Math.max(waitedSince(this.context, this.#since), 0);
    }
}

/** Returns a bit mask of the nodes that have voted on an attempt. */
function votersOf({ votes }: AcquireError): number {
    let voters = 0;
    for (const [node, { vote }] of votes.entries()) {
        if (vote === "accepted" || vote === "rejected") voters |= 1 << node;
    }
    return voters;
}
