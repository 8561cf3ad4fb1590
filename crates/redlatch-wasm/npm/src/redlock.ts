// The entry point `redlatch/redlock`: the API and the messages of node-redlock 5, on top of our
// client. Each of its locks is backed by a `Hold`, the package's own state of a granted lock.

// biome-ignore lint/style/useNodejsImportProtocol: bundlers for browsers replace only this name
import { EventEmitter } from "events";
import { loadModule } from "#module";
import { namesOf } from "./base/arguments.js";
import { MAX_TTL } from "./base/constants.js";
import { AtRiskError, InvalidRequestError, type LostError } from "./base/error.js";
import type { Signal } from "./base/node.js";
import type { LockOptions } from "./base/options.js";
import { Client } from "./client/client.js";
import { keysOf, nodeOf } from "./drop-in/node.js";
import {
    type ExecutionStats,
    type Kind,
    type RedisClient,
    Statistics,
} from "./drop-in/statistics.js";
import type { Extras } from "./lock/call.js";
import type { Adopted, Hold } from "./lock/hold.js";
import type { VoteObserver } from "./lock/round.js";
import type { Context } from "./quorum/context.js";

export {
    type ExecutionStats,
    type RedisClient,
    ResourceLockedError,
} from "./drop-in/statistics.js";

/** A cluster of ioredis 4, whose declarations leave `call` out. */
type Cluster4 = { evalsha: unknown; quit(): Promise<unknown> };

/** The attempts of an operation. Each resolves when every client has voted or timed out. */
export type ExecutionResult = {
    attempts: ReadonlyArray<Promise<ExecutionStats>>;
};

/** The settings of node-redlock. All times are in ms. */
export interface Settings {
    /** The fraction of the duration that is reserved for clock drift. */
    readonly driftFactor: number;
    /** The maximum number of retries, or -1 for no limit. */
    readonly retryCount: number;
    readonly retryDelay: number;
    /** The maximum random deviation from `retryDelay`. At least a quarter of the delay remains. */
    readonly retryJitter: number;
    /** `using` requires a duration at least 100 ms longer than this. */
    readonly automaticExtensionThreshold: number;
}

const defaults: Settings = {
    driftFactor: 0.01,
    retryCount: 10,
    retryDelay: 200,
    retryJitter: 100,
    automaticExtensionThreshold: 500,
};

/** An `AbortSignal` that also has the error. */
export type RedlockAbortSignal = Signal & { error?: Error };

/** An operation failed. Its `cause` is the underlying `redlatch` error. */
export class ExecutionError extends Error {
    override readonly name = "ExecutionError";
    declare readonly attempts: ReadonlyArray<Promise<ExecutionStats>>;

    constructor(
        message: string,
        attempts: ReadonlyArray<Promise<ExecutionStats>>,
        options?: { cause?: unknown },
    ) {
        super(message, options);
        // A getter keeps the attempts out of printed errors. They refer to the clients, which
        // contain passwords.
        Object.defineProperty(this, "attempts", {
            get: () => attempts,
            set: (value) => {
                attempts = value;
            },
            enumerable: true,
            configurable: true,
        });
    }
}

/** A lock, from its acquisition or latest extension to its release or next extension. */
export class Lock {
    declare readonly redlock: Redlock;
    declare readonly resources: string[];
    /** The token that the servers store. It is enough to release the lock, so keep it secret. */
    declare readonly value: string;
    declare readonly attempts: ReadonlyArray<Promise<ExecutionStats>>;
    /** Until when the lock is held, as `Date.now` counts; 0 once it was released or extended. */
    declare expiration: number;

    constructor(
        redlock: Redlock,
        resources: string[],
        value: string,
        attempts: ReadonlyArray<Promise<ExecutionStats>>,
        expiration: number,
    ) {
        this.redlock = redlock;
        this.resources = resources;
        this.value = value;
        this.attempts = attempts;
        this.expiration = expiration;
    }

    async release(): Promise<ExecutionResult> {
        return this.redlock.release(this);
    }

    async extend(duration: number): Promise<Lock> {
        return this.redlock.extend(this, duration);
    }
}

/** The state shared by a `Lock` and the locks that replace it when it is extended. @internal */
interface LockState {
    /** It is replaced when the duration changes. */
    hold: Hold;
    duration: number;
    isReleased: boolean;
    readonly statistics: Statistics;
}

const QUORUM_MESSAGE = "The operation was unable to achieve a quorum during its retry window.";

/** The duration that stands for node-redlock's unlimited waits and renewals. */
const ENDLESS_MS = Number.MAX_SAFE_INTEGER;
/** The most retries. At one a millisecond they take weeks. */
const RETRIES_ENDLESS = 2 ** 31;

/** By how much the duration of `using` must exceed its threshold, as in node-redlock. */
const THRESHOLD_MARGIN_MS = 100;

/** Takes the place of node-redlock 5. */
export default class Redlock extends EventEmitter {
    declare readonly clients: Set<RedisClient>;
    declare readonly settings: Settings;
    readonly #client: Client;
    readonly #states = new WeakMap<Lock, LockState>();

    constructor(
        clients: Iterable<RedisClient | Cluster4>,
        settings: Partial<Settings> & { acceptOtherNodes?: boolean } = {},
        scripts?: object,
    ) {
        super();
        // Without a listener, an EventEmitter throws its errors.
        this.on("error", () => {});

        if (scripts !== undefined && Object.keys(scripts).length > 0) {
            throw new Error(
                "Custom scripts are not supported: the safety of a lock depends on its scripts.",
            );
        }

        this.clients = new Set(clients as Iterable<RedisClient>);
        if (this.clients.size === 0) {
            throw new Error("Redlock must be instantiated with at least one redis client.");
        }

        this.settings = { ...merge(defaults, settings) };
        this.#client = new Client(
            [...this.clients].map(nodeOf),
            { acceptOtherNodes: settings.acceptOtherNodes === true },
            loadModule,
        );
    }

    /** Runs `quit` on all clients. */
    async quit(): Promise<void> {
        await Promise.all([...this.clients].map((client) => client.quit()));
    }

    /** Acquires a lock on the resources for `duration` ms, or 100 years at most. */
    async acquire(
        resources: string[],
        duration: number,
        settings?: Partial<Settings>,
    ): Promise<Lock> {
        checkDuration(duration);
        return this.#acquire(resources, duration, merge(this.settings, settings), false);
    }

    /** Releases a lock. It is not held any more, whatever the clients say. */
    async release(lock: Lock, _settings?: Partial<Settings>): Promise<ExecutionResult> {
        let state = this.#states.get(lock);
        if (!state) {
            // The lock was created elsewhere, so its lease has to be adopted first.
            const context = await this.#client.ready();
            state = this.#stateOf(context, lock, lock.expiration - Date.now(), this.settings);
        }
        const { hold, statistics } = state;

        lock.expiration = 0;
        if (!state.isReleased) statistics.begin("release");
        state.isReleased = true;

        try {
            await hold.release();
        } catch (error) {
            throw new ExecutionError(QUORUM_MESSAGE, statistics.attempts("release"), {
                cause: error,
            });
        }
        return { attempts: statistics.attempts("release") };
    }

    /** Extends a lock that is held; the result replaces it. */
    async extend(existing: Lock, duration: number, settings?: Partial<Settings>): Promise<Lock> {
        checkDuration(duration);
        if (existing.expiration < Date.now()) {
            throw new ExecutionError("Cannot extend an already-expired lock.", []);
        }

        const merged = merge(this.settings, settings);
        const { retryCount, retryDelay, retryJitter } = merged;
        const context = await this.#client.ready();
        const state = this.#stateOf(context, existing, duration, merged);
        state.statistics.begin("extend");

        let tries = 0;
        for (;;) {
            // A concurrent extension may have replaced the hold. Replace it again only if its
            // duration is too short.
            if (state.duration < duration) this.#stateOf(context, existing, duration, merged);

            const { hold } = state;
            try {
                await hold.extend();
                break;
            } catch (error) {
                if (state.hold !== hold) continue;

                const isLastTry = retryCount !== -1 && tries >= retryCount;
                if (!(error instanceof AtRiskError) || isLastTry) {
                    throw new ExecutionError(QUORUM_MESSAGE, state.statistics.attempts("extend"), {
                        cause: error,
                    });
                }
            }

            tries += 1;
            const jitter = Math.floor((Math.random() * 2 - 1) * retryJitter);
            const delay = Math.max(0, retryDelay + jitter);
            // There is no use in waiting for longer than the lock is held.
            await new Promise((resolve) => setTimeout(resolve, Math.min(delay, hold.remaining())));
        }

        existing.expiration = 0;
        return this.#newLock(existing.resources, state, "extend");
    }

    /**
     * Does `routine` under a lock that is extended as long as it takes. If the lock is lost, its
     * signal aborts, by the lock's expiration.
     */
    using<T>(
        resources: string[],
        duration: number,
        settings: Partial<Settings>,
        routine?: (signal: RedlockAbortSignal) => Promise<T>,
    ): Promise<T>;
    using<T>(
        resources: string[],
        duration: number,
        routine: (signal: RedlockAbortSignal) => Promise<T>,
    ): Promise<T>;
    async using<T>(
        resources: string[],
        duration: number,
        settingsOrRoutine:
            | Partial<Settings>
            | ((signal: RedlockAbortSignal) => Promise<T>)
            | undefined,
        optionalRoutine?: (signal: RedlockAbortSignal) => Promise<T>,
    ): Promise<T> {
        checkDuration(duration);
        const given = typeof settingsOrRoutine === "function" ? undefined : settingsOrRoutine;
        const routine = optionalRoutine ?? settingsOrRoutine;
        const settings = merge(this.settings, given);

        if (typeof routine !== "function") throw new Error("INVARIANT: routine is not a function.");
        if (settings.automaticExtensionThreshold > duration - THRESHOLD_MARGIN_MS) {
            throw new Error(
                "A lock `duration` must be at least 100ms greater than the `automaticExtensionThreshold` setting.",
            );
        }

        const lock = await this.#acquire(resources, duration, settings, true);
        const { hold, statistics } = this.#states.get(lock) as LockState;

        const controller = new AbortController();
        const signal = controller.signal as RedlockAbortSignal;
        const abortWithLoss = (error: LostError): void => {
            if (controller.signal.aborted) return;
            signal.error = new ExecutionError("The lock was lost.", statistics.attempts("extend"), {
                cause: error,
            });
            controller.abort(signal.error);
        };
        void new Promise<LostError>((resolve) => hold.onLost(resolve)).then(abortWithLoss);

        let output: T;
        try {
            output = await routine(signal);
        } finally {
            lock.expiration = 0;
            // An unconfirmed release must not hide the routine's result.
            await hold.release().catch(() => {});
        }

        // The routine may have kept timers from firing, or the release may have found the loss.
        if (hold.loss) abortWithLoss(hold.loss);
        if (signal.error) throw signal.error;
        return output;
    }

    async #acquire(
        given: string[],
        duration: number,
        settings: Settings,
        renewed: boolean,
    ): Promise<Lock> {
        // Programs in JavaScript also give one name, or a `Set`.
        const resources = [...namesOf(given)];
        const statistics = new Statistics(this, resources.length);
        statistics.begin("acquire");
        const options = lockOptions(settings, renewed);

        let hold: Hold;
        try {
            hold = await this.#client.acquireHold(
                keysOf(resources),
                Math.min(duration, MAX_TTL),
                options,
                extrasOf(resources, statistics),
            );
        } catch (error) {
            if (error instanceof InvalidRequestError) throw error;
            throw new ExecutionError(QUORUM_MESSAGE, statistics.attempts("acquire"), {
                cause: error,
            });
        }

        return this.#newLock(
            resources,
            { hold, statistics, duration, isReleased: false },
            "acquire",
        );
    }

    #newLock(resources: string[], state: LockState, kind: Kind): Lock {
        const { hold, statistics } = state;
        const expiration = Math.floor(Date.now() + hold.remaining());
        const lock = new Lock(this, resources, hold.token, statistics.attempts(kind), expiration);
        this.#states.set(lock, state);
        return lock;
    }

    /**
     * Returns a lock's state. Adopts the lease if the lock was created elsewhere or needs another
     * duration.
     */
    #stateOf(context: Context, lock: Lock, duration: number, settings: Settings): LockState {
        const known = this.#states.get(lock);
        if (known?.duration === duration) return known;

        const remaining = known?.hold.remaining() ?? Math.max(lock.expiration - Date.now(), 0);
        // A lock that has ended keeps its hold, which knows why it ended.
        if (remaining === 0 && known) return known;

        const statistics = known?.statistics ?? new Statistics(this, lock.resources.length);
        const ttl = Math.min(Math.max(Math.ceil(duration), ADOPTED_MIN_MS), MAX_TTL);
        const options = lockOptions(settings, false);
        const lease: Adopted = { token: lock.value, remaining, isContinued: known !== undefined };
        const hold = this.#client.adoptHold(
            context,
            keysOf(lock.resources),
            ttl,
            options,
            lease,
            extrasOf(lock.resources, statistics),
        );
        known?.hold.detach();

        const state: LockState = known ?? { hold, duration, statistics, isReleased: false };
        state.hold = hold;
        state.duration = duration;
        this.#states.set(lock, state);
        return state;
    }
}

/** As in node-redlock, a failed acquire rejects only after it has released its keys. */
function extrasOf(resources: readonly string[], observer: VoteObserver): Extras {
    return { label: resources, cleansUpFirst: true, observer };
}

/** The minimum ttl of an adopted lock. A shorter one could leave no validity. */
const ADOPTED_MIN_MS = 10;

function merge(settings: Settings, more: Partial<Settings> | undefined): Settings {
    if (!more) return settings;

    const merged = { ...settings };
    for (const key of Object.keys(defaults) as (keyof Settings)[]) {
        const value = more[key];
        if (typeof value === "number") merged[key] = value;
    }
    return merged;
}

function lockOptions(settings: Settings, renewed: boolean): LockOptions {
    const { driftFactor, retryCount, retryDelay, retryJitter } = settings;
    const min = Math.max(retryDelay - retryJitter, retryDelay / 4);
    const isEndless = retryCount === -1 || retryCount >= RETRIES_ENDLESS;

    return {
        fence: false,
        drift: driftFactor,
        wait: ENDLESS_MS,
        ...(isEndless ? {} : { maxAttempts: retryCount + 1 }),
        retryDelay: [min, retryDelay + retryJitter],
        ...(renewed && { renewUpTo: ENDLESS_MS }),
    };
}

function checkDuration(duration: number): void {
    if (Math.floor(duration) !== duration) {
        throw new Error("Duration must be an integer value in milliseconds.");
    }
}
