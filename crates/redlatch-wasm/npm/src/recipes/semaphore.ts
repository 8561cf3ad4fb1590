// Lets a limited number of clients do something at the same time. `recipes/semaphore.rs` of the
// core says how waiters keep their order.
import { ignore, onAbort } from "../abort.js";
import { type Client, type Extras, type Work, workOf } from "../client.js";
import type { Context } from "../context.js";
import { AcquireError, ContendedError, InvalidRequestError, quoted, traced } from "../error.js";
import { publish } from "../events.js";
import type { Lock } from "../lock.js";
import { ask, askAll } from "../inspect.js";
import { type LockOptions, shown } from "../options.js";
import { ALWAYS, failureOf, isContended, pause, refuseShared } from "./shared.js";
import type { Peer } from "../peer.js";
import {
    COUNT_RETENTION,
    Failure,
    MAX_HOLD,
    MAX_PERMITS,
    MAX_REQUESTS,
    MAX_TURN_TTL,
    MIN_LOOKS,
    NEXT_PERMIT,
    PERMITS_OUT_OF_RANGE,
    PERMIT_COUNT,
    PERMIT_SEPARATOR,
    SECOND_ATTEMPT_ROUNDS,
    SPARE_PERMITS,
    TURN_TTL,
    WAIT,
} from "../constants.js";

/**
 * At most N holders at a time, each with a fence. Each permit is a lock, such as `exports#1`. All
 * clients must use the same number of permits.
 */
export class Semaphore {
    readonly #redlatch: Client;
    readonly #name: string;
    readonly #permits: number;
    #isCompared = false;

    constructor(redlatch: Client, name: string, permits: number) {
        if (!Number.isInteger(permits) || permits < 1 || permits > MAX_PERMITS)
            throw new InvalidRequestError(`${PERMITS_OUT_OF_RANGE}, and not ${shown(permits)}`);
        this.#redlatch = redlatch;
        this.#name = name;
        this.#permits = permits;
    }

    /**
     * Acquires a permit. If all are taken, or too few nodes answer, waits as {@link Client.acquire}
     * does.
     */
    async acquire(ttl: number, given: LockOptions = {}): Promise<Lock> {
        const options = this.#redlatch.withDefaults(given);
        refuseShared(options);
        const context = await this.#redlatch.ready();
        // Clients begin at different permits, so that most find a free one at once.
        const [count, first] = [this.#permits, Math.floor(Math.random() * this.#permits)];
        const permits = Array.from({ length: count }, (_, at) =>
            keyOf(this.#name, ((first + at) % count) + 1),
        );
        const search = new Search(this.#redlatch, context, this.#name, permits, ttl, options);
        const found = search.run(() => void this.#compare(context));
        return traced(found.catch((error) => Promise.reject(this.#explain(error))));
    }

    /** Names the semaphore in an error, instead of one of its locks. */
    #explain(error: unknown): unknown {
        if (!(error instanceof AcquireError)) return error;
        const name = `semaphore ${quoted([this.#name])}`;
        const rest = error.message.slice(error.message.indexOf("` ", this.#name.length) + 1);
        error.message = name + (error instanceof ContendedError ? " has no free permit" : rest);
        return error;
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
        const options = this.#redlatch.withDefaults(given);
        const lock = await this.acquire(ttl, {
            ...options,
            renewUpTo: options.renewUpTo ?? MAX_HOLD,
        });
        return this.#redlatch.workAndRelease(lock, options, work);
    }

    /** Publishes `redlatch:other-permits` if another client has another number. */
    async #compare(context: Context): Promise<void> {
        if (this.#isCompared) return;
        this.#isCompared = true;
        const [semaphore, ours] = [this.#name, this.#permits];
        const key = context.keyPrefix + keyOf(semaphore, PERMIT_COUNT);
        const previous = await askAll(context, [
            "SET",
            key,
            `${ours}`,
            "EX",
            `${COUNT_RETENTION / 1000}`,
            "GET",
        ]);
        const theirs = previous.find((text) => text && Number(text) !== ours);
        if (theirs) publish("other-permits", () => ({ semaphore, ours, theirs: Number(theirs) }));
    }
}

function keyOf(semaphore: string, which: string | number): string {
    return semaphore + PERMIT_SEPARATOR + which;
}

/** The result of reading the permits. A key counts as taken if all answering nodes have it. */
interface View {
    readonly answering: readonly Peer[];
    readonly free: readonly string[];
    readonly hasWaiter: boolean;
}

/** One call's search for a permit. */
class Search {
    readonly #redlatch: Client;
    readonly #context: Context;
    readonly #name: string;
    readonly #permits: readonly string[];
    readonly #ttl: number;
    readonly #options: LockOptions;
    readonly #canWait: boolean;
    /** 0 until the first attempt. */
    #giveUpAt = 0;
    /** The HTTP requests that the call has spent or set aside. */
    #requests: number;
    /** Why the latest acquire has failed. */
    #refusal: AcquireError | undefined;

    constructor(
        redlatch: Client,
        context: Context,
        name: string,
        permits: readonly string[],
        ttl: number,
        options: LockOptions,
    ) {
        this.#redlatch = redlatch;
        this.#context = context;
        this.#name = name;
        this.#permits = permits;
        this.#ttl = ttl;
        this.#options = options;
        this.#canWait = options.wait !== 0 && options.maxAttempts !== 1;
        // Two rounds acquire and release the permit, and one compares the number of permits. In a
        // pipeline, the comparison and the first read share the first attempt's request.
        this.#requests = (context.sharesRequests ? 1 : 3) * context.nodes.length;
    }

    /** Calls `onAttempt` when the first commands leave. */
    async run(onAttempt: () => void): Promise<Lock> {
        const { clock, isHttp, nodes } = this.#context;
        const { wait = WAIT } = this.#options;
        const canWait = this.#canWait;
        const [first = ""] = this.#permits;
        let view = Promise.resolve<View>({ answering: [], free: this.#permits, hasWaiter: false });
        let lock = await this.#try([first], {
            maxOutage: canWait ? wait : 0,
            onAttempt: (outage) => {
                this.#giveUpAt = clock.performance() + wait - outage;
                onAttempt();
                if (isHttp) view = this.#readPermits(nodes);
            },
        });
        const { answering, free, hasWaiter } = await view;
        const others = free.filter((permit) => permit !== first);
        if (canWait && hasWaiter && others.length < SPARE_PERMITS) {
            await lock?.release().catch(ignore);
            lock = undefined;
        } else if (isContended(this.#refusal)) {
            lock = await this.#try(others);
        }
        if (canWait && this.#giveUpAt > 0) lock ??= await this.#wait(answering);
        if (lock) return lock;
        throw this.#refusal ?? new ContendedError(quoted([this.#name]), [], undefined);
    }

    /** Waits for the turn, and then for a permit. */
    async #wait(answering: readonly Peer[]): Promise<Lock | undefined> {
        const { isHttp, nodes, restartGuard } = this.#context;
        const { renewUpTo: _, ...options } = this.#options;
        const wait = this.#left();
        const wanted = isHttp ? Math.min(Math.ceil(wait), MAX_TURN_TTL) : 0;
        const ttl = Math.min(Math.max(wanted, TURN_TTL), restartGuard || Infinity);
        const isRenewed = !isHttp || ttl < wait;
        const turn = await this.#acquire(
            keyOf(this.#name, NEXT_PERMIT),
            ttl,
            {
                ...options,
                minValidity: 0,
                wait,
                fence: false,
                ...(isRenewed && { renewUpTo: ALWAYS }),
            },
            // The turn has no fence, so it does not need the round that a lock keeps for a seal.
            {
                otherRequests: this.#requests + MIN_LOOKS - nodes.length,
                outlivesCaller: true,
                isInternal: true,
                isRetry: true,
            },
        );
        try {
            return await (isHttp ? this.#poll(answering, turn) : turn && this.#queueForAll());
        } finally {
            // A serverless function that is not kept alive may be frozen before the release is
            // sent.
            const released = turn?.release().catch(ignore);
            if (isHttp && !options.waitUntil) await released;
        }
    }

    /** Waits in the queues of all permits, and takes the first that is granted. */
    async #queueForAll(): Promise<Lock | undefined> {
        const { signal } = this.#options;
        if (signal?.aborted) throw signal.reason;
        const waits = new Set<AbortController>();
        const stop = (): void => waits.forEach((each) => void each.abort(signal?.reason));
        const forget = onAbort(signal, stop);
        const waitFor = async (permit: string): Promise<Lock> => {
            const own = new AbortController();
            waits.add(own);
            const options = { ...this.#options, wait: this.#left(), signal: own.signal };
            const lock = await this.#redlatch.acquireLock(permit, this.#ttl, options, {
                isRetry: true,
            });
            waits.delete(own);
            stop();
            if (!own.signal.aborted) return lock;
            // Another permit was granted at the same moment.
            await lock.release().catch(ignore);
            throw own.signal.reason;
        };
        return Promise.any(this.#permits.map(waitFor))
            .catch(({ errors }: AggregateError) => Promise.reject(errors[0]))
            .finally(forget);
    }

    /**
     * Polls for a free permit until the wait ends. A caller without the turn checks only once, in
     * case the client with the turn has died.
     */
    async #poll(answering: readonly Peer[], turn: Lock | undefined): Promise<Lock | undefined> {
        const { clock, core, nodes } = this.#context;
        const { signal } = this.#options;
        const since = clock.performance();
        for (let count = 0; ; count += 1) {
            const isLast = this.#left() === 0;
            // The nodes take turns, because one of them may have a stale key.
            const node = answering[count % answering.length];
            let view = node && (await this.#readPermits([node]));
            if (!view?.answering.length) ({ answering } = view = await this.#readPermits(nodes));
            const lock = await this.#try(view.free);
            if (view.free.length === 0 && !isContended(this.#refusal)) this.#refusal = undefined;
            if (lock || isLast || !turn) return lock;
            const reads = MAX_REQUESTS - this.#requests - turn.loop.commands - nodes.length;
            const time = core.permit_pause(
                Math.max(reads, 0),
                clock.performance() - since,
                this.#left(),
            );
            // A timer may fire a moment early, which would cost one more read.
            if (time >= this.#left() - 1) this.#giveUpAt = 0;
            await pause(time, signal);
            if (signal?.aborted) throw signal.reason;
        }
    }

    /**
     * Reads all keys on a majority of these nodes. If `MGET` is denied, or fails in a cluster, all
     * permits count as free and are tried.
     */
    async #readPermits(nodes: readonly Peer[]): Promise<View> {
        const names = [keyOf(this.#name, NEXT_PERMIT), ...this.#permits];
        const command = ["MGET", ...names.map((name) => this.#context.keyPrefix + name)];
        const answers = new Map<Peer, readonly unknown[]>();
        this.#requests += nodes.length;
        await new Promise<void>((resolve) => {
            let failures = 0;
            nodes.forEach(async (node) => {
                const answer = await ask(node, command, this.#options.nodeTimeout).catch(ignore);
                if (Array.isArray(answer)) answers.set(node, answer);
                else failures += 1;
                if (2 * answers.size > nodes.length || 2 * failures >= nodes.length) resolve();
            });
        });
        const isTaken = (index: number): boolean =>
            answers.size > 0 && [...answers.values()].every((keys) => keys[index]);
        const free = this.#permits.filter((_, index) => !isTaken(index + 1));
        return { answering: [...answers.keys()], free, hasWaiter: isTaken(0) };
    }

    /** Makes one attempt at each of these permits, until one is granted or the nodes fail. */
    async #try(
        permits: readonly string[],
        extras: Extras = { isRetry: true },
    ): Promise<Lock | undefined> {
        const nodes = this.#context.nodes.length;
        for (const permit of permits) {
            this.#requests += 2 * nodes;
            const lock = await this.#acquire(permit, this.#ttl, this.#options, {
                ...extras,
                isSingleAttempt: true,
                // A call that can wait spends no requests on repeating a split vote.
                otherRequests: this.#canWait
                    ? MAX_REQUESTS - (SECOND_ATTEMPT_ROUNDS * nodes - 1)
                    : 0,
            });
            if (lock || !isContended(this.#refusal)) return lock;
        }
        return undefined;
    }

    /** Resolves to `undefined` after a failure that is worth a wait. */
    #acquire(...args: Parameters<Client["acquireLock"]>): Promise<Lock | undefined> {
        return this.#redlatch.acquireLock(...args).catch((error) => {
            const failure = failureOf(this.#context, error);
            if (failure !== Failure.Contended && failure !== Failure.Outage) throw error;
            this.#refusal = error;
            return undefined;
        });
    }

    #left(): number {
        return Math.max(this.#giveUpAt - this.#context.clock.performance(), 0);
    }
}
