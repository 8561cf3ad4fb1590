// biome-ignore lint/style/useNodejsImportProtocol: bundlers for browsers replace only this name
import { EventEmitter } from "events";
import { Client, type Extras, namesOf } from "./client/client.js";
import { MAX_TTL, Op, QUEUE, Vote } from "./base/constants.js";
import { AtRiskError, InvalidRequestError, type LostError } from "./base/error.js";
import type { Context } from "./quorum/context.js";
import type { LockLoop } from "./lock/loop.js";
import type { VoteObserver, VoteRecorder } from "./lock/round.js";
import { loadModule } from "#module";
import type { Node, Signal } from "./base/node.js";
import { refuseLibrary } from "./peers/list.js";
import { type IoredisLike, commands, firstKey, hasKeyPrefix, isMock } from "./nodes/clients.js";
import type { LockOptions } from "./base/options.js";

/** A client, or a cluster, of ioredis. */
export type RedisClient = IoredisLike & { quit(): Promise<unknown> };

/** A cluster of ioredis 4, whose declarations leave `call` out. */
type Cluster4 = { evalsha: unknown; quit(): Promise<unknown> };

/** The clients' votes on one attempt. */
export type ExecutionStats = {
    readonly membershipSize: number;
    readonly quorumSize: number;
    readonly votesFor: Set<RedisClient>;
    readonly votesAgainst: Map<RedisClient, Error>;
};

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

/** A client said that the resource is locked. */
export class ResourceLockedError extends Error {
    override readonly name = "ResourceLockedError";
}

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

/** The operation that an attempt belongs to. */
type Kind = "acquire" | "extend" | "release";

/** The state shared by a `Lock` and the locks that replace it when it is extended. */
interface Hold {
    /** The lock's event loop, which is replaced when the duration changes. */
    loop: LockLoop;
    duration: number;
    isReleased: boolean;
    readonly statistics: Statistics;
}

const QUORUM_MESSAGE = "The operation was unable to achieve a quorum during its retry window.";

/** The duration that stands for node-redlock's unlimited waits and renewals. */
const ENDLESS_MS = Number.MAX_SAFE_INTEGER;
/** The most retries. At one a millisecond they take weeks. */
const RETRIES_ENDLESS = 2 ** 31;

/** Takes the place of node-redlock 5. */
export default class Redlock extends EventEmitter {
    declare readonly clients: Set<RedisClient>;
    declare readonly settings: Settings;
    readonly #client: Client;
    readonly #holds = new WeakMap<Lock, Hold>();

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
        const hold =
            this.#holds.get(lock) ??
            this.#hold(
                await this.#client.ready(),
                lock,
                lock.expiration - Date.now(),
                this.settings,
            );
        const { loop, statistics } = hold;
        lock.expiration = 0;
        if (!hold.isReleased) statistics.begin("release");
        hold.isReleased = true;
        try {
            await loop.release();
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
        const hold = this.#hold(context, existing, duration, merged);
        hold.statistics.begin("extend");
        for (let tries = 0; ; ) {
            // A concurrent extension may have replaced the loop. Replace it again only if its
            // duration is too short.
            if (hold.duration < duration) this.#hold(context, existing, duration, merged);
            const { loop } = hold;
            try {
                await loop.extend();
                break;
            } catch (error) {
                if (hold.loop !== loop) continue;
                if (!(error instanceof AtRiskError) || (retryCount !== -1 && tries >= retryCount)) {
                    throw new ExecutionError(QUORUM_MESSAGE, hold.statistics.attempts("extend"), {
                        cause: error,
                    });
                }
            }
            tries += 1;
            const delay = Math.max(
                0,
                retryDelay + Math.floor((Math.random() * 2 - 1) * retryJitter),
            );
            // There is no use in waiting for longer than the lock is held.
            await new Promise((resolve) => setTimeout(resolve, Math.min(delay, loop.remaining())));
        }
        existing.expiration = 0;
        return this.#lock(existing.resources, hold, "extend");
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
        if (settings.automaticExtensionThreshold > duration - 100) {
            throw new Error(
                "A lock `duration` must be at least 100ms greater than the `automaticExtensionThreshold` setting.",
            );
        }
        const lock = await this.#acquire(resources, duration, settings, true);
        const { loop, statistics } = this.#holds.get(lock) as Hold;
        const controller = new AbortController();
        const signal = controller.signal as RedlockAbortSignal;
        const lost = (error: LostError): void => {
            if (controller.signal.aborted) return;
            signal.error = new ExecutionError("The lock was lost.", statistics.attempts("extend"), {
                cause: error,
            });
            controller.abort(signal.error);
        };
        void loop.lost().then(lost);
        let output: T;
        try {
            output = await routine(signal);
        } finally {
            lock.expiration = 0;
            // An unconfirmed release must not hide the routine's result.
            await loop.release().catch(() => {});
        }
        // The routine may have kept timers from firing, or the release may have found the loss.
        if (loop.loss) lost(loop.loss);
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
        let loop: LockLoop;
        try {
            loop = await this.#client.acquireLoop(
                keysOf(resources),
                Math.min(duration, MAX_TTL),
                options,
                extras(resources, statistics),
            );
        } catch (error) {
            if (error instanceof InvalidRequestError) throw error;
            throw new ExecutionError(QUORUM_MESSAGE, statistics.attempts("acquire"), {
                cause: error,
            });
        }
        return this.#lock(resources, { loop, statistics, duration, isReleased: false }, "acquire");
    }

    #lock(resources: string[], hold: Hold, kind: Kind): Lock {
        const { loop, statistics } = hold;
        const expiration = Math.floor(Date.now() + loop.remaining());
        const lock = new Lock(this, resources, loop.token, statistics.attempts(kind), expiration);
        this.#holds.set(lock, hold);
        return lock;
    }

    /**
     * Returns a lock's state. Adopts the lease if the lock was created elsewhere or needs another
     * duration.
     */
    #hold(context: Context, lock: Lock, duration: number, settings: Settings): Hold {
        const known = this.#holds.get(lock);
        if (known?.duration === duration) return known;
        const remaining = known?.loop.remaining() ?? Math.max(lock.expiration - Date.now(), 0);
        // A lock that has ended keeps its loop, which knows why it ended.
        if (remaining === 0 && known) return known;
        const statistics = known?.statistics ?? new Statistics(this, lock.resources.length);
        const ttl = Math.min(Math.max(Math.ceil(duration), ADOPTED_MIN_MS), MAX_TTL);
        const options = lockOptions(settings, false);
        const lease = { token: lock.value, remaining, isContinued: known !== undefined };
        const loop = this.#client.adoptLoop(
            context,
            keysOf(lock.resources),
            ttl,
            options,
            lease,
            extras(lock.resources, statistics),
        );
        known?.loop.detach();
        const hold = Object.assign(known ?? { statistics, isReleased: false }, { loop, duration });
        this.#holds.set(lock, hold);
        return hold;
    }
}

/** As in node-redlock, a failed acquire rejects only after it has released its keys. */
function extras(resources: readonly string[], observer: VoteObserver): Extras {
    return { label: resources, cleansUpFirst: true, observer };
}

/** The minimum ttl of an adopted lock. A shorter one could leave no validity. */
const ADOPTED_MIN_MS = 10;

/** Collects the votes on one lock, as node-redlock does, and emits errors. */
class Statistics implements VoteObserver {
    readonly #redlock: Redlock;
    readonly #resources: number;
    readonly #attempts: Record<Kind, Promise<ExecutionStats>[]> = {
        acquire: [],
        extend: [],
        release: [],
    };

    constructor(redlock: Redlock, resources: number) {
        this.#redlock = redlock;
        this.#resources = resources;
    }

    /** Starts anew: the votes that follow are on this operation. */
    begin(kind: Kind): void {
        this.#attempts[kind] = [];
    }

    attempts(kind: Kind): ReadonlyArray<Promise<ExecutionStats>> {
        return this.#attempts[kind];
    }

    #rejected(): Error {
        return new ResourceLockedError(
            `The operation was applied to: 0 of the ${this.#resources} requested resources.`,
        );
    }

    /** Emits an error in a microtask, so that a listener that throws cannot interrupt the lock. */
    #tell(error: Error): void {
        queueMicrotask(() => this.#redlock.emit("error", error));
    }

    onSent(op: Op): VoteRecorder | undefined {
        const kind = kindOf(op);
        if (!kind) return undefined;
        const clients = [...this.#redlock.clients];
        const stats: ExecutionStats = {
            membershipSize: clients.length,
            quorumSize: Math.floor(clients.length / 2) + 1,
            votesFor: new Set(),
            votesAgainst: new Map(),
        };
        /** The nodes that owe a vote, as bits. */
        let silent = 0;
        let resolve: (stats: ExecutionStats) => void;
        this.#attempts[kind].push(new Promise((done) => (resolve = done)));
        const against = (node: number, reason: Error): void => {
            stats.votesAgainst.set(clients[node] as RedisClient, reason);
            this.#tell(reason);
        };
        return {
            asked: (node) => (silent |= 1 << node),
            vote: (node, vote, error) => {
                if (!((silent >> node) & 1)) return;
                silent ^= 1 << node;
                if (vote === Vote.Accepted) stats.votesFor.add(clients[node] as RedisClient);
                else against(node, error ?? this.#rejected());
                if (silent === 0) resolve(stats);
            },
            end: () => {
                for (const node of clients.keys())
                    if ((silent >> node) & 1)
                        against(node, new Error("The client did not answer in time."));
                silent = 0;
                resolve(stats);
            },
        };
    }
}

/** Maps a protocol command to its node-redlock operation. */
function kindOf(op: Op): Kind | undefined {
    switch (op) {
        case Op.Acquire:
            return "acquire";
        case Op.Extend:
            return "extend";
        case Op.Release:
            return "release";
        case Op.Seal:
        case Op.Wait:
            return undefined;
    }
}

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
    return {
        fence: false,
        drift: driftFactor,
        wait: ENDLESS_MS,
        ...(retryCount === -1 || retryCount >= RETRIES_ENDLESS
            ? {}
            : { maxAttempts: retryCount + 1 }),
        retryDelay: [min, retryDelay + retryJitter],
        ...(renewed && { renewUpTo: ENDLESS_MS }),
    };
}

function checkDuration(duration: number): void {
    if (Math.floor(duration) !== duration)
        throw new Error("Duration must be an integer value in milliseconds.");
}

/**
 * A prefix that puts resources in one cluster slot. The core requires that for resources that are
 * locked together, but node-redlock does so only in a cluster. The core therefore sees prefixed
 * names, and the clients receive the real ones.
 */
const SLOT = "{redlock}\0";

/** Removes the `SLOT` prefix from a resource name or from its queue key. */
function bare(arg: string): string {
    if (arg.startsWith(SLOT)) return arg.slice(SLOT.length);
    if (!arg.startsWith(QUEUE + SLOT)) return arg;
    const name = arg.slice(QUEUE.length + SLOT.length);
    return QUEUE + (hashTag(name) === undefined ? `{${name}}` : name);
}

/** Returns the Redis Cluster hash tag of a name, if it has one. */
function hashTag(name: string): string | undefined {
    return /^[^{]*\{([^}]+)\}/.exec(name)?.[1];
}

/** Whether `arg` is a queue key that would collide with another resource's without `SLOT`. */
function isShared(arg: string): boolean {
    if (!arg.startsWith(QUEUE + SLOT)) return false;
    const name = arg.slice(QUEUE.length + SLOT.length);
    const tag = hashTag(name);
    return tag === undefined ? name.includes("}") : tag.length + 2 === name.length;
}

function keysOf(resources: readonly string[]): string[] {
    if (resources.length === 1) return [...resources];
    const distinct = [...new Set(resources)];
    return distinct.length > 1 ? distinct.map((name) => SLOT + name) : distinct;
}

/**
 * Removes the queue keys from a release, which takes all of them or none. A client's key prefix
 * would rename them and move them to another slot than the locks. Waiters in those queues are not
 * notified, and poll.
 */
function unqueued(args: readonly string[]): string[] {
    const kept = args.filter((arg) => !arg.startsWith(QUEUE));
    const left = args.length - kept.length;
    if (left > 0) kept[COUNT] = String(Number(kept[COUNT]) - left);
    return kept;
}

/** The index of the key count in a script call. */
const COUNT = 2;

function nodeOf(client: RedisClient): Node {
    if (!client.call && !isMock(client)) refuseLibrary("Redlock", client);
    const { send, subscribe, address, timeoutHint, isOrdered } = commands(client);
    // The integers of a mock's Lua have 32 bits, which is too few for the times in a queue.
    const hasNoQueues = hasKeyPrefix(client) || isMock(client);
    return {
        address,
        timeoutHint,
        prefersHashes: true,
        isOrdered,
        ...(subscribe && !hasNoQueues && { subscribe }),
        send(args, options) {
            if (!hasNoQueues && !firstKey(args)?.startsWith(SLOT)) return send(args, options);
            return send(
                (hasNoQueues || args.some(isShared) ? unqueued(args) : args).map(bare),
                options,
            );
        },
    };
}
