// The settings of node-redlock, and their mapping to our client's options.
import { checkNumber } from "../base/arguments.js";
import type { LockOptions } from "../base/options.js";

/** The settings of node-redlock. All times are in ms. */
export interface Settings {
    /** The fraction of the duration that is reserved for clock drift. */
    readonly driftFactor: number;
    /** The maximum number of retries, or -1 for no limit. */
    readonly retryCount: number;
    readonly retryDelay: number;
    /**
     * The maximum random deviation from `retryDelay`. For an acquire, the jitter never reduces the
     * delay below a quarter of `retryDelay`.
     */
    readonly retryJitter: number;
    /**
     * `using` requires a duration at least 100 ms longer than this. It extends after a third of the
     * duration, whatever this setting is.
     */
    readonly automaticExtensionThreshold: number;
    /**
     * How long a server may be silent. By default, a single server gets half of the lock's
     * duration, up to 5 s. With several servers, each gets a tenth of it, between 50 and 500 ms.
     */
    readonly nodeTimeout?: number;
}

/** @internal */
export const defaults: Settings = {
    driftFactor: 0.01,
    retryCount: 10,
    retryDelay: 200,
    retryJitter: 100,
    automaticExtensionThreshold: 500,
};

/** The duration that stands for node-redlock's unlimited waits. */
const ENDLESS_MS = Number.MAX_SAFE_INTEGER;
/** Retry counts from here on count as unlimited. At one retry per ms, they take weeks. */
const RETRIES_ENDLESS = 2 ** 31;
/** The bounds of a single server's default timeout. */
const MIN_TIMEOUT_MS = 50;
const MAX_TIMEOUT_MS = 5000;
const MAX_DRIFT = 0.5;

/** @internal */
export function merge(settings: Settings, more: Partial<Settings> | undefined): Settings {
    if (!more) return settings;

    const merged = { ...settings };
    for (const key of [...Object.keys(defaults), "nodeTimeout"] as (keyof Settings)[]) {
        const value = more[key];
        if (typeof value === "number") merged[key] = value;
    }
    return merged;
}

/** Returns the options for a lock of this duration, with this number of clients. @internal */
export function lockOptions(settings: Settings, clients: number, duration: number): LockOptions {
    const { driftFactor, retryCount, retryDelay, retryJitter } = settings;
    const isEndless = retryCount === -1 || retryCount >= RETRIES_ENDLESS;
    const delay = atLeastZero(retryDelay);
    const jitter = atLeastZero(retryJitter);

    // Give a single server a long timeout. Programs for node-redlock treat any failure as a busy
    // lock, and there is no other server to fall back on. With several servers, keep our default
    // timeout: while one server hangs, a long timeout would delay each "busy" result.
    const ofSingle = Math.min(Math.max(duration / 2, MIN_TIMEOUT_MS), MAX_TIMEOUT_MS);
    const nodeTimeout = settings.nodeTimeout ?? (clients === 1 ? ofSingle : undefined);

    return {
        fence: false,
        drift: checkNumber("driftFactor", driftFactor, 0, MAX_DRIFT),
        wait: ENDLESS_MS,
        retryDelay: [Math.max(delay - jitter, delay / 4), delay + jitter],
        ...(!isEndless && { maxAttempts: Math.ceil(atLeastZero(retryCount)) + 1 }),
        ...(nodeTimeout !== undefined && { nodeTimeout }),
    };
}

/** Returns the jittered delay before a retry. @internal */
export function retryDelayOf({ retryDelay, retryJitter }: Settings): number {
    return atLeastZero(retryDelay + Math.floor((Math.random() * 2 - 1) * retryJitter));
}

/** Turns a negative number or NaN (as from an unset variable) into 0, as node-redlock does. */
function atLeastZero(value: number): number {
    return Math.max(value, 0) || 0;
}
