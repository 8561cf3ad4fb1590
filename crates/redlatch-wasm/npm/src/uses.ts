// What people use locks for. Functions, so that bundles have only those that are used.
import { onAbort } from "./abort.js";
import { type Client, type Work, namesOf, workOf } from "./client.js";
import { wakeAfter } from "./clock.js";
import { hex } from "./core.js";
import {
    AcquireError,
    ContendedError,
    DeadlineExceededError,
    InvalidRequestError,
    NoQuorumError,
    RedlatchError,
    traced,
} from "./error.js";
import { publish } from "./events.js";
import type { Lock } from "./lock.js";
import { ASK_MS, askAll, look } from "./loop.js";
import type { Signal } from "./node.js";
import { type LockOptions, number, shown } from "./options.js";

/** Without a limit, in ms. */
const ALWAYS = 2 ** 52;
const DAY_S = 24 * 3600;

function refuseShared({ shared }: LockOptions): void {
    if (shared)
        throw new InvalidRequestError("a permit, or a job that runs once, cannot be shared");
}

function isContended(error: unknown): boolean {
    return (
        error instanceof ContendedError ||
        (error instanceof DeadlineExceededError &&
            error.votes.some(({ vote }) => vote === "rejected"))
    );
}

function pause(ms: number, signal: Signal | undefined): Promise<void> {
    return new Promise((resolve) => {
        const end = (): void => {
            clearTimeout(timer);
            done();
            resolve();
        };
        const timer = wakeAfter(ms, end);
        const done = onAbort(signal, end);
    });
}

/** The text that names a run, which is the same on all replicas, whatever their time zone. */
function nameOf(run: string | number | Date): string {
    if (run instanceof Date && !Number.isNaN(run.getTime())) return run.toISOString();
    if (typeof run === "string" || Number.isFinite(run)) return `${run}`;
    throw new InvalidRequestError(
        `a run must be a string, a number or a Date, and is ${shown(run)}`,
    );
}

/**
 * Runs `work` unless another client has run `job` for the same `run`, or is running it. Then
 * resolves to `null`, at once unless `wait` is given.
 *
 * `run` names the scheduled time, so that all replicas mean the same run. The nodes remember it for
 * `keep` ms: longer than replicas can be late, the `wait` included. If `work` throws, another
 * replica that waits or asks later runs the job. If the process crashes, or most nodes crash just
 * as `work` starts, no replica runs the job until `keep` is over.
 */
export async function once<T>(
    redlatch: Client,
    job: string,
    run: string | number | Date,
    keep: number,
    ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
): Promise<T | null> {
    const [options, work] = workOf<T>("once", rest);
    const { wait = 0 } = options;
    refuseShared(options);
    if (wait >= keep) throw new InvalidRequestError("`wait` must be shorter than `keep`");
    const name = `${job}@${nameOf(run)}`;
    const context = await redlatch.ready();
    // Over HTTP, an attempt and a look cost each node three of the 40 requests.
    const maxAttempts = Math.max(
        Math.floor((40 / context.nodes.length - 3) / 3),
        Math.ceil(wait / 5000),
        1,
    );
    const isCostly = context.isHttp && wait > 0 && !options.retryDelay;
    const waiting = new AbortController();
    const signal = waiting.signal as Signal;
    if (options.signal?.aborted) throw options.signal.reason;
    const forget = onAbort(options.signal, () => waiting.abort(options.signal?.reason));
    const watch = async (): Promise<void> => {
        while (wait > 0 && !signal.aborted) {
            await pause(isCostly ? wait / maxAttempts : DONE_LOOK_MS, signal);
            if (!signal.aborted && (await isDone(redlatch, job, run))) waiting.abort(DONE);
        }
    };
    watch().catch((error) => waiting.abort(error));
    let lock: Lock;
    try {
        const all = {
            renewUpTo: ALWAYS,
            ...(isCostly && { maxAttempts }),
            ...options,
            wait,
            signal,
        };
        // The looks, and the two rounds that mark the job as done.
        const otherRequests = (maxAttempts + 2) * context.nodes.length;
        lock = await traced(redlatch.acquireLock(name, keep, all, { otherRequests }));
    } catch (error) {
        if (error === DONE || isContended(error)) return null;
        throw error;
    } finally {
        forget();
        waiting.abort();
    }
    let output: T;
    try {
        output = await redlatch.work(lock, options.signal, work);
    } catch (error) {
        await lock.release().catch(() => {});
        throw error;
    }
    // If this fails, the nodes remember the run for less time.
    await lock.extend().catch(() => {});
    if (lock.isValid) {
        const mark = lock.detach().slice(0, -DONE.length) + DONE;
        await askAll(context, ["SET", context.keyPrefix + name, mark, "XX", "KEEPTTL"]);
    }
    return output;
}

/** The end of the token of a job that is done: `Token::done`. */
const DONE = "fffffffe";
/** How often a replica that waits asks whether the job is done, unless that takes HTTP requests. */
const DONE_LOOK_MS = 200;

/**
 * Whether a client has finished `job` for this `run`. Ask after {@link once} has resolved to
 * `null`: otherwise the other client is still at work, and may fail.
 */
export async function isDone(
    redlatch: Client,
    job: string,
    run: string | number | Date,
): Promise<boolean> {
    const answers = await look(
        await redlatch.ready(),
        [`${job}@${nameOf(run)}`],
        ASK_MS,
        () => false,
    );
    return answers.filter((answer) => answer?.holder?.endsWith(DONE)).length > answers.length / 2;
}

/** How long a candidate waits for one acquire, in ms. */
const CAMPAIGN_MS = 3_600_000;
/** How long it waits after an error. */
const PAUSE_MS = 1000;

/**
 * Takes part in the election for `role`, and calls `work` whenever this client is the leader, until
 * `work` returns. Resolves to its result, or to `undefined` if the `signal` of the options aborted
 * before.
 *
 * `lock.fence` is the term. A leader that loses its lock is a candidate again when `work` has
 * ended: the signal that `work` gets aborts before another client leads. The signal of the options
 * makes the next candidate lead at once.
 */
export async function lead<T>(
    redlatch: Client,
    role: string,
    ttl: number,
    ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
): Promise<T | undefined> {
    const [options, work] = workOf<T>("lead", rest);
    const { signal } = options;
    while (!signal?.aborted) {
        let lock: Lock | undefined;
        try {
            const all = { wait: CAMPAIGN_MS, renewUpTo: ALWAYS, ...options };
            return await redlatch.using(role, ttl, all, (signal, held) =>
                work(signal, (lock = held)),
            );
        } catch (error) {
            if (signal?.aborted) break;
            // After a loss, it does not matter what the work threw.
            const isOutage = lock === undefined && error instanceof AcquireError;
            if (!isOutage && lock?.loss === undefined) throw error;
            if (isOutage && !isContended(error)) await pause(PAUSE_MS, signal);
        }
    }
    return undefined;
}

const MAX_PERMITS = 100;
/** The ttl of the lock on the turn. */
const TURN_MS = 10_000;
/**
 * How often the client whose turn it is looks for a free permit; with nodes behind HTTP, and with
 * others.
 */
const LOOK_MS = [2000, 100] as const;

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
        if (!Number.isInteger(permits))
            throw new InvalidRequestError("the number of permits must be an integer");
        this.#redlatch = redlatch;
        this.#name = name;
        this.#permits = number("the number of permits", permits, 1, MAX_PERMITS);
    }

    /** Acquires a permit. If there is none, waits as {@link Client.acquire} does. */
    async acquire(ttl: number, options: LockOptions = {}): Promise<Lock> {
        const { wait = 10_000, signal } = options;
        const giveUpAt = Date.now() + wait;
        try {
            return await this.tryAcquire(ttl, options);
        } catch (error) {
            if (wait === 0 || !isContended(error)) throw error;
        }
        // Only the client whose turn it is looks for the next free permit.
        const turn = await this.#redlatch.acquire(`${this.#name}#next`, TURN_MS, {
            ...options,
            minValidity: 0,
            wait,
            renewUpTo: ALWAYS,
            fence: false,
        });
        const { isHttp } = await this.#redlatch.ready();
        try {
            for (;;) {
                const left = giveUpAt - Date.now();
                try {
                    return await this.tryAcquire(ttl, options);
                } catch (error) {
                    if (left <= 0 || !isContended(error)) throw error;
                }
                await pause(Math.min(left, LOOK_MS[isHttp ? 0 : 1]), signal);
            }
        } finally {
            turn.release().catch(() => {});
        }
    }

    /** Acquires a permit if there is one. */
    async tryAcquire(ttl: number, options: LockOptions = {}): Promise<Lock> {
        refuseShared(options);
        void this.#compare();
        // Clients begin at different permits, so that most find a free one at once.
        let permit = Math.floor(Math.random() * this.#permits);
        for (let left = this.#permits; ; left -= 1) {
            permit = (permit % this.#permits) + 1;
            try {
                return await this.#redlatch.tryAcquire(`${this.#name}#${permit}`, ttl, options);
            } catch (error) {
                if (left === 1 || !isContended(error)) throw error;
            }
        }
    }

    /** Does `work` while holding a permit, like {@link Client.using}. */
    async using<T>(
        ttl: number,
        ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
    ): Promise<T> {
        const [options, work] = workOf<T>("using", rest);
        const lock = await this.acquire(ttl, { renewUpTo: 3_600_000, ...options });
        return this.#redlatch.workAndRelease(lock, options.signal, work);
    }

    /** Publishes `redlatch:other-permits` if another client has another number. */
    async #compare(): Promise<void> {
        if (this.#isCompared) return;
        this.#isCompared = true;
        const [semaphore, ours] = [this.#name, this.#permits];
        const context = await this.#redlatch.ready();
        const key = `${context.keyPrefix}${semaphore}#permits`;
        const previous = await askAll(context, ["SET", key, `${ours}`, "EX", `${DAY_S}`, "GET"]);
        const theirs = previous.find((text) => text && Number(text) !== ours);
        if (theirs) publish("other-permits", () => ({ semaphore, ours, theirs: Number(theirs) }));
    }
}

/**
 * Tells others the name of this client, who see it in `holder` and `redlatch status` when the
 * client holds a lock. The nodes keep it for 30 days.
 */
export async function announce(redlatch: Client, name: string): Promise<void> {
    const context = await redlatch.ready();
    context.name = name;
    await askAll(context, [
        "SET",
        nameKey(context.keyPrefix, hex(context.id)),
        name,
        "EX",
        `${30 * DAY_S}`,
    ]);
}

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
export async function holder(redlatch: Client, resource: string): Promise<Holder | undefined> {
    const context = await redlatch.ready();
    const { state, nodes } = await redlatch.inspect(resource);
    if (state !== "held") return undefined;
    const tokens = await askAll(context, ["GET", context.keyPrefix + resource]);
    const token = tokens.find((text) => text?.length === 40);
    if (!token) return undefined;
    const names = await askAll(context, ["GET", nameKey(context.keyPrefix, token.slice(0, 16))]);
    const name = names.find((text) => text);
    if (!name) return undefined;
    // Fences are the time of the grant in µs, or a little more.
    const fence = Math.max(...nodes.map((node) => node.fence ?? 0));
    return {
        name: name.replace(/\p{Cc}/gu, " "),
        ...(fence > 0 ? { since: new Date(fence / 1000) } : {}),
    };
}

function nameKey(keyPrefix: string, id: string): string {
    return `redlatch:client:${keyPrefix}${id}`;
}

/**
 * Takes a lock away from its holder. Resolves to `false` if there is none. The holder cannot renew
 * the lock any more, and others get it when the current lease ends; with `now`, at once: then two
 * clients can believe that they hold it until that time, and only the fence protects your data.
 * Rejects if there is something else, such as a record of an application; `foreign` also takes away
 * the lock of another library, for which any text is taken that expires.
 */
export async function revoke(
    redlatch: Client,
    resources: string | readonly string[],
    options: { now?: boolean; foreign?: boolean } = {},
): Promise<boolean> {
    const context = await redlatch.ready();
    // Rejects names that cannot be locked.
    const { nodes } = await redlatch.inspect(resources);
    const names = namesOf(resources);
    const values = await Promise.all(
        names.map((name) => askAll(context, ["GET", context.keyPrefix + name])),
    );
    const isForeign = values.flat().some((value) => value && !/^[\da-f]{40}$/.test(value));
    const isRecord = nodes.some(
        ({ remaining, error }) => remaining === Infinity || error?.message.includes("WRONGTYPE"),
    );
    if (isRecord || (isForeign && !options.foreign)) {
        const found = isRecord
            ? "a value that is no lock at all"
            : "a text that expires, as the locks of other libraries are (see `foreign`)";
        throw new RedlatchError(
            `\`${names.join("`, `")}\` is no lock of Redlatch, and was not revoked: it has ${found}`,
        );
    }
    const token = `${hex(crypto.getRandomValues(new Uint8Array(16)))}ffffffff`;
    const replace = (name: string): Promise<(string | undefined)[]> =>
        askAll(context, ["SET", context.keyPrefix + name, token, "XX", "KEEPTTL"]);
    const replies = await Promise.all(names.map(replace));
    const silent = context.nodes.filter((_, node) =>
        replies.some((reply) => reply[node] === undefined),
    ).length;
    if (silent * 2 >= context.nodes.length)
        throw new NoQuorumError(
            `\`${names.join("`, `")}\` was not revoked: too few nodes answered`,
        );
    if (!replies.flat().some((reply) => reply)) return false;
    if (options.now) {
        // The lock is ours now, so it can be released as usual, which notifies the next waiter.
        const lease = { token, remaining: TURN_MS };
        const loop = redlatch.adoptLoop(context, names, 2 * TURN_MS, {}, lease, {});
        // A minority may have had it.
        await loop.release().catch((error) => loop.loss ?? Promise.reject(error));
    }
    return true;
}
