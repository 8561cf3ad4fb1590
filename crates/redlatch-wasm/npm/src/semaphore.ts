// Lets a limited number of clients do something at the same time.
import { type Client, type Work, workOf } from "./client.js";
import { type AcquireError, InvalidRequestError } from "./error.js";
import { publish } from "./events.js";
import type { Lock } from "./lock.js";
import { ask, askAll } from "./look.js";
import { type LockOptions, shown } from "./options.js";
import { ALWAYS, isContended, pause, refuseShared } from "./recipe.js";
import {
    COUNT_RETENTION,
    FIRST_LOOKS,
    HTTP_LOOKS,
    MAX_HOLD,
    MAX_PERMITS,
    NEXT_PERMIT,
    OTHER_ROUNDS,
    PERMITS_OUT_OF_RANGE,
    PERMIT_COUNT,
    PERMIT_SEPARATOR,
    TURN_TTL,
    WAIT,
} from "./constants.js";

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

    /** Acquires a permit. If all are taken, waits as {@link Client.acquire} does. */
    async acquire(ttl: number, options: LockOptions = {}): Promise<Lock> {
        const { wait = WAIT, signal } = options;
        const giveUpAt = Date.now() + wait;
        let refusal = await this.#first(ttl, options);
        if (!(refusal instanceof Error)) return refusal;
        if (wait === 0) throw refusal;
        const { core, isHttp, nodes, restartGuard } = await this.#redlatch.ready();
        const otherRequests = OTHER_ROUNDS * nodes.length + FIRST_LOOKS + HTTP_LOOKS;
        // Only the client whose turn it is looks for the next free permit.
        const turn = await this.#redlatch.acquireLock(
            this.#key(NEXT_PERMIT),
            Math.min(TURN_TTL, restartGuard || TURN_TTL),
            { ...options, minValidity: 0, wait, renewUpTo: ALWAYS, fence: false },
            { otherRequests },
        );
        try {
            for (let looks = 1; ; looks += 1) {
                const left = giveUpAt - Date.now();
                refusal = await this.#next(this.#order(), refusal, 1, ttl, options);
                if (!(refusal instanceof Error)) return refusal;
                if (left <= 0) throw refusal;
                await pause(core.permit_pause(looks, left, isHttp), signal);
                if (signal?.aborted) throw signal.reason;
            }
        } finally {
            // Without `waitUntil`, a function may be frozen before its requests are sent.
            const released = turn.release().catch(() => {});
            if (isHttp && !options.waitUntil) await released;
        }
    }

    /** Acquires a permit if there is one. */
    async tryAcquire(ttl: number, options: LockOptions = {}): Promise<Lock> {
        const outcome = await this.#first(ttl, options);
        return outcome instanceof Error ? Promise.reject(outcome) : outcome;
    }

    /** Does `work` while holding a permit, like {@link Client.using}. */
    async using<T>(
        ttl: number,
        ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
    ): Promise<T> {
        const [options, work] = workOf<T>("using", rest);
        const lock = await this.acquire(ttl, {
            ...options,
            renewUpTo: options.renewUpTo ?? MAX_HOLD,
        });
        return this.#redlatch.workAndRelease(lock, options, work);
    }

    /** Tries one permit without looking, which is usually free, and then the others. */
    async #first(ttl: number, options: LockOptions): Promise<Lock | AcquireError> {
        refuseShared(options);
        void this.#compare();
        const [first = "", ...others] = this.#order();
        const outcome = await this.#attempt(first, ttl, options);
        if (!(outcome instanceof Error) || others.length === 0) return outcome;
        return this.#next(others, outcome, FIRST_LOOKS, ttl, options);
    }

    /**
     * Tries these permits. Over HTTP, it first `looks` at so many nodes of the `refusal`, and
     * leaves out those that all of them have.
     */
    async #next(
        permits: string[],
        refusal: AcquireError,
        looks: number,
        ttl: number,
        options: LockOptions,
    ): Promise<Lock | AcquireError> {
        const context = await this.#redlatch.ready();
        // The nodes that have rejected it answer, and have the holder's key.
        const nodes = context.nodes.filter(
            (_, index) => context.isHttp && refusal.votes[index]?.vote === "rejected",
        );
        if (Math.random() < 0.5) nodes.reverse();
        const command = ["MGET", ...permits.map((permit) => context.keyPrefix + permit)];
        // A user who may not send this command, or a cluster, leaves all of them to be tried.
        const answers = await Promise.all(
            nodes
                .slice(0, looks)
                .map((node) => ask(node, command, options.nodeTimeout).catch(() => {})),
        );
        const holders = answers.filter(Array.isArray);
        let outcome: Lock | AcquireError = refusal;
        for (const [index, permit] of permits.entries()) {
            if (holders.length > 0 && holders.every((ofNode) => ofNode[index])) continue;
            outcome = await this.#attempt(permit, ttl, options);
            if (!(outcome instanceof Error)) break;
        }
        return outcome;
    }

    /** Resolves to the error if another client has this permit. */
    #attempt(permit: string, ttl: number, options: LockOptions): Promise<Lock | AcquireError> {
        return this.#redlatch
            .tryAcquire(permit, ttl, options)
            .catch((error) => (isContended(error) ? error : Promise.reject(error)));
    }

    /** Clients begin at different permits, so that most find a free one at once. */
    #order(): string[] {
        const [count, first] = [this.#permits, Math.floor(Math.random() * this.#permits)];
        return Array.from({ length: count }, (_, at) => this.#key(((first + at) % count) + 1));
    }

    #key(which: string | number): string {
        return this.#name + PERMIT_SEPARATOR + which;
    }

    /** Publishes `redlatch:other-permits` if another client has another number. */
    async #compare(): Promise<void> {
        if (this.#isCompared) return;
        this.#isCompared = true;
        const [semaphore, ours] = [this.#name, this.#permits];
        const context = await this.#redlatch.ready();
        const key = context.keyPrefix + this.#key(PERMIT_COUNT);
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
