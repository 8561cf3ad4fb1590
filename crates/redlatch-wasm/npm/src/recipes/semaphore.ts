// Lets a limited number of clients do something at the same time. `Search` of the core decides.
import * as constants from "../base/constants.js";
import { ignore, onAbort } from "../base/abort.js";
import { number, shown } from "../base/arguments.js";
import { Failure, PERMITS_OUT_OF_RANGE, PERMIT_SEPARATOR, StepKind } from "../base/constants.js";
import { AcquireError, ContendedError, InvalidRequestError, traced } from "../base/error.js";
import { publish } from "../base/events.js";
import type { LockOptions } from "../base/options.js";
import { hasIsolatedRequests } from "../base/runtime.js";
import { encodeAll, textOf } from "../base/text.js";
import type { Client } from "../client/client.js";
import { type Work, workAndRelease, workOf } from "../client/work.js";
import type { Extras } from "../lock/call.js";
import type { Lock } from "../lock/lock.js";
import { ask, askAll } from "../peers/ask.js";
import type { Context } from "../quorum/context.js";
import { ALWAYS, failureOf, nextStep, pause, refuseShared, withCore } from "./shared.js";

/** The application sees only a call's first attempt, and whichever is granted. */
const LATER: Extras = { isRetry: true, isInternal: true };
/** A reason to abort that is cheaper than the default one, which has a stack trace. */
const OVER = "the call is over";

/**
 * At most N holders at a time, each with a fence. Each permit is a lock, such as `exports#1`. All
 * clients must use the same number of permits.
 */
export class Semaphore {
    readonly #redlatch: Client;
    readonly #name: string;
    readonly #locks: readonly string[];
    #comparison: Promise<void> | undefined;

    constructor(redlatch: Client, name: string, permits: number) {
        if (!Number.isInteger(permits) || permits < 1 || permits > constants.MAX_PERMITS)
            throw new InvalidRequestError(`${PERMITS_OUT_OF_RANGE}, and not ${shown(permits)}`);
        this.#redlatch = redlatch;
        this.#name = name;
        this.#locks = [...Array(permits).keys()].map((at) => name + PERMIT_SEPARATOR + (at + 1));
    }

    /**
     * Acquires a permit. If all are taken, or too few nodes answer, waits as {@link Client.acquire}
     * does.
     */
    async acquire(ttl: number, given: LockOptions = {}): Promise<Lock> {
        const { maxAttempts, ...options } = this.#redlatch.withDefaults(given, this.#locks);
        refuseShared(options);
        const context = await this.#redlatch.ready();
        const { clock, lines, isHttp } = context;
        // The call makes attempts at several locks, so their number becomes the time that they
        // would take at one. Over HTTP, they are spread over the wait.
        const delay = options.retryDelay?.[1] ?? (isHttp ? ALWAYS : constants.MAX_RETRY_DELAY);
        let wait = number("wait", options.wait ?? constants.WAIT);
        if (maxAttempts !== undefined)
            wait = Math.min(wait, (number("maxAttempts", maxAttempts, 1) - 1) * delay);
        // No resource has an empty name, so no lock has this line.
        const [line, arrival] = [`\0${this.#name}`, clock.performance()];
        const width = constants.SEARCHES_PER_PERMIT * this.#locks.length + constants.EXTRA_SEARCHES;
        let isInside = wait > 0 && !hasIsolatedRequests();
        // A call whose wait ends in the line still looks for a free permit once.
        isInside &&= lines.tryEnter(line, width) || (await lines.enter(line, wait, options.signal));
        const found = withCore(context, (core) => {
            const [call, waited] = [{ ...options, wait }, clock.performance() - arrival];
            const search = new Search(this.#redlatch, context, core, this.#locks, ttl, call);
            return search.run(waited, () => (this.#comparison ??= this.#compare(context)));
        }).finally(() => isInside && lines.leave(line));
        return traced(found.catch((error) => Promise.reject(this.#explain(error))));
    }

    /** Acquires a permit if there is one. */
    tryAcquire(ttl: number, options: LockOptions = {}): Promise<Lock> {
        return this.acquire(ttl, { ...options, wait: 0 });
    }

    /** Does `work` while holding a permit, like {@link Client.using}. */
    async using<T>(
        ttl: number,
        ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
    ): Promise<T> {
        const [given, work] = workOf<T>("using", rest);
        const { renewUpTo = constants.MAX_HOLD, ...options } = this.#redlatch.withDefaults(given);
        return workAndRelease(await this.acquire(ttl, { ...options, renewUpTo }), options, work);
    }

    /** Names the semaphore in an error, instead of one of its locks. */
    #explain(error: unknown): unknown {
        if (!(error instanceof AcquireError)) return error;
        const rest = error.message.slice(error.message.indexOf("` ", this.#name.length) + 1);
        const problem = error instanceof ContendedError ? " has no free permit" : rest;
        return Object.assign(error, { message: `semaphore \`${this.#name}\`${problem}` });
    }

    /** Publishes `redlatch:other-permits` if another client has another number. */
    async #compare(context: Context): Promise<void> {
        const [semaphore, ours] = [this.#name, this.#locks.length];
        const key = context.keyPrefix + semaphore + PERMIT_SEPARATOR + constants.PERMIT_COUNT;
        const command = ["SET", key, `${ours}`, "EX", `${constants.COUNT_RETENTION / 1000}`, "GET"];
        const theirs = (await askAll(context, command)).map(Number).find((it) => it && it !== ours);
        if (theirs) publish("other-permits", () => ({ semaphore, ours, theirs }));
    }
}

/** One call's search for a permit. */
class Search {
    /** Ends the wait in the queue of each permit. */
    readonly #queues = new Map<number, AbortController>();
    /** Aborts when the call is over. Unless it has a permit, the reason is its error. */
    readonly #over = new AbortController();
    /** The waits in queues, until they have ended. An aborted one ends after its releases. */
    readonly #waits = new Set<Promise<void>>();
    #permit: Lock | undefined;
    /** When the wait began, by the steady clock. Unset until the first attempt has its slot. */
    #since: number | undefined;

    constructor(
        readonly redlatch: Client,
        readonly context: Context,
        readonly core: Context["core"],
        readonly locks: readonly string[],
        readonly ttl: number,
        readonly options: LockOptions & { wait: number },
    ) {}

    /** Finds a permit for a call that has `waited` in its client's line. */
    async run(waited: number, onBegun: () => void): Promise<Lock> {
        const [{ context, core }, { signal, wait }, over] = [this, this.options, this.#over.signal];
        const ended = new Promise<void>((resolve) => onAbort(over, resolve));
        const forget = onAbort(signal, () => this.#over.abort(signal?.reason));
        const onAttempt = (outage: number): void => {
            this.#since = context.clock.performance() - outage - waited;
            onBegun();
        };
        core.search(context.link, this.locks.length, wait, 2 ** 32 * Math.random());
        try {
            for (let refusal: unknown; !over.aborted; ) {
                const step = nextStep((steps) => core.search_step(steps, this.#elapsed()));
                const [kind, after, target, ...queues] = step;
                this.#waitIn(queues);
                if (kind === StepKind.Inspect) {
                    await Promise.race([ended, this.#read(after, target)]);
                    continue;
                }
                if (kind === StepKind.Blocked && !(refusal instanceof ContendedError))
                    throw new ContendedError("", [], undefined);
                if (kind !== StepKind.Attempt) throw refusal;
                const attempt = this.#acquire(target, signal, {
                    ...(refusal ? LATER : { maxOutage: wait - waited, onAttempt }),
                    otherRequests: constants.MAX_REQUESTS - core.search_requests(false),
                    isSingleAttempt: true,
                    isOnlyAttempt: wait > 0,
                }).catch((error) => error);
                // As for a lock, a caller that gives up may exit only after the releases.
                refusal = await Promise.race([attempt, ended.then(() => this.#permit ?? attempt)]);
                if (over.aborted) break;
                if (this.#since === undefined || !(refusal instanceof AcquireError)) throw refusal;
                core.search_failure(failureOf(context, refusal), votersOf(refusal));
            }
        } finally {
            forget();
            this.#over.abort(OVER);
            this.#waitIn([]);
        }
        if (!this.#permit) {
            // A permit may have just been handed to one of them, and the caller may exit next.
            await Promise.all(this.#waits);
            throw over.reason;
        }
        this.#permit.hold.keepPermit(core.search_requests(true));
        return this.#permit;
    }

    /** Waits in the queues of these permits, and of no others. */
    #waitIn(permits: readonly number[]): void {
        for (const [permit, queue] of this.#queues)
            if (!permits.includes(permit)) this.#queues.delete(permit), queue.abort(OVER);
        for (const permit of permits.filter((it) => it > 0 && !this.#queues.has(it))) {
            const [queue, since] = [new AbortController(), this.#since as number];
            this.#queues.set(permit, queue);
            const wait = this.#acquire(permit, queue.signal, { ...LATER, since }).catch((error) => {
                if (queue.signal.aborted) return;
                this.#queues.delete(permit);
                if (failureOf(this.context, error) > Failure.Outage) this.#over.abort(error);
            });
            this.#waits.add(wait);
            void wait.then(() => this.#waits.delete(wait));
        }
    }

    /** Ends the call with a permit. Releases a second one. */
    async #acquire(permit: number, signal: LockOptions["signal"], extras: Extras): Promise<void> {
        const name = this.locks[permit - 1] as string;
        const wait = Math.max(this.options.wait - this.#elapsed(), 1);
        const options = { ...this.options, wait, signal };
        const lock = await this.redlatch.acquireLock(name, this.ttl, options, extras);
        if (this.#over.signal.aborted) return lock.release();
        this.#permit = lock;
        this.#over.abort(OVER);
    }

    /** Reads all permits on the nodes in the bit mask `asked`, until enough have answered. */
    async #read(after: number, asked: number): Promise<void> {
        const [{ keyPrefix, nodes }, over] = [this.context, this.#over.signal];
        if (after > 0) await pause(after, over);
        const command = ["MGET", ...this.locks.map((name) => keyPrefix + name)];
        let isEnough = over.aborted;
        const reads = nodes.map(async (node, index) => {
            if (isEnough || !((asked >> index) & 1)) throw OVER;
            const keys = (await ask(node, command, this.options.nodeTimeout)) as unknown[];
            // A late answer must not count for the next read, or for another call.
            isEnough ||= over.aborted || this.core.search_keys(index, encodeAll(keys.map(textOf)));
            if (!isEnough) throw OVER;
        });
        await Promise.any(reads).catch(ignore);
    }

    #elapsed(): number {
        return this.#since === undefined ? 0 : this.context.clock.performance() - this.#since;
    }
}

/** The nodes that have voted on an attempt, as bits. */
function votersOf({ votes }: AcquireError): number {
    const hasVoted = (vote: string): boolean => vote === "accepted" || vote === "rejected";
    return votes.reduce((bits, { vote }, node) => (hasVoted(vote) ? bits | (1 << node) : bits), 0);
}
