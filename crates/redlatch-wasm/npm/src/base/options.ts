// The options that the application gives to a client, a lock or a job.
import { checkLength, checkOptions } from "./arguments.js";
import type { TimeSource } from "./clock.js";
import type { Signal } from "./node.js";

/**
 * Options of a client. All clients that compete for the same locks must use the same values, except
 * for the lock options.
 *
 * The lock options are defaults, which a call can override. `once` and `lead` ignore the client's
 * `wait` and `renewUpTo`. If the client sets `renewUpTo`, `acquire` and `tryAcquire` renew their
 * locks too, so a lock that is never released stays held for that long.
 */
export interface ClientOptions extends Omit<JobOptions, "shared" | "signal"> {
    /**
     * Acquires with `SET NX PX` instead of scripts, for proxies that forbid scripts to some users.
     * There are no fences, no restart guard, and one resource per lock. Extending and releasing
     * still need scripts.
     */
    readonly plain?: boolean;
    /**
     * Keeps a node that may have forgotten locks (because it was restarted or flushed) from voting
     * for this many ms. Set it to the longest ttl that any client uses.
     */
    readonly restartGuard?: number;
    /**
     * How long nodes remember the last fence of a lock, in ms. Default: 5 minutes after the grant,
     * by the clock of the node; the minimum is 1 minute. Fences stay in order unless a node's clock
     * is set back by more than the retention, or it fails over to a replica that is so far behind.
     */
    readonly fenceRetention?: number;
    /**
     * A prefix for the names of all resources. Other Redlock clients need the same prefix to
     * respect the locks.
     */
    readonly keyPrefix?: string;
    /**
     * Takes a lock with a majority even if a client with a different node list seems to hold it,
     * and does not check that the nodes are different servers.
     */
    readonly acceptOtherNodes?: boolean;
    /** Where to read the time, for tests. */
    readonly clock?: TimeSource;
}

/** Options of a lock. All times are in ms. */
export interface LockOptions {
    /** Stops waiting when it aborts, and rejects with its reason. */
    readonly signal?: Signal | undefined;
    /**
     * How long to wait if another client holds the lock. Default: 10 s. With 0, the call does not
     * wait for a holder. It may still retry a few times, for example after a split vote.
     */
    readonly wait?: number;
    /**
     * The maximum number of attempts within `wait`.
     *
     * With nodes behind HTTP, the default follows from the call's request budget. That budget is
     * about 40 requests to all nodes together, which allows 6 attempts with three nodes. Except
     * in a Worker that uses REST, it grows if `wait` is longer than 10 s, and limits polling only
     * after two minutes. A long wait still makes an attempt at least every 5 s.
     */
    readonly maxAttempts?: number;
    /**
     * Bounds of the random backoff between attempts, which grows from `min` to `max`. Default: 10
     * ms and 200 ms. With nodes behind HTTP, the attempts are spread over `wait`, and setting this
     * option lifts the request budget.
     */
    readonly retryDelay?: readonly [min: number, max: number];
    /**
     * How long a node may be silent while a command waits for its reply. Default: a tenth of the
     * ttl, but 50 ms to 500 ms. With nodes behind HTTP, and in Workers, a third of the ttl, but at
     * most 1.5 s.
     *
     * A node that works off the client's earlier commands is not silent. Where replies have no
     * order, as over HTTP or in a pool, this is the whole time that a command may take.
     */
    readonly nodeTimeout?: number;
    /** Grants the lock only if it then has more than this much time left. */
    readonly minValidity?: number;
    /**
     * The fraction of the ttl that is reserved for clock drift. Default: 0.01.
     */
    readonly drift?: number;
    /**
     * Renews the lock automatically until it has been held for this long; then it is lost.
     *
     * Without this option, `acquire` does not renew. A call that runs your work, such as `using`,
     * renews for as long as the work runs, and emits a warning after an hour. `Infinity` renews
     * without that warning.
     */
    readonly renewUpTo?: number;
    /** Whether the lock has a fence. Default: true, if the nodes support fences. */
    readonly fence?: boolean;
    /**
     * Shares the lock on one resource with other readers. To write, release it and acquire it
     * again. A reader's fence is below every later writer's. While the nodes keep their data, a
     * reader's fence is at least the last writer's.
     *
     * Between a reader's release and its new acquire, another writer may get the lock.
     */
    readonly shared?: boolean;
    /**
     * Receives promises of work that continues in the background, such as releases to nodes that
     * did not reply in time. On Workers, pass `(work) => ctx.waitUntil(work)`, so that the work
     * continues after the response, and also if the caller of the Worker disconnects. If the
     * function throws, the client warns once, and works as it does without this option.
     *
     * For a lock without renewal, a release after a disconnect also needs `signal: request.signal`
     * and the compatibility flag `enable_request_signal`. Do not give a global client the
     * `waitUntil` of one request, which ends with that request.
     *
     * Cloudflare ends background work 30 s after the response. So a Worker retries a release on an
     * unavailable minority for only 20 s, and those keys then expire. If the keys may block a
     * majority, it retries for as long as it can.
     */
    readonly waitUntil?: (work: Promise<void>) => void;
    /**
     * Makes `using` and `once` resolve as soon as the work is done, and leaves the cleanup to
     * `waitUntil`. The lock then stays held for one more round trip, and a loss that only the
     * release detects is not reported. Without `waitUntil`, a client of `connect` waits for the
     * cleanup, because the process may be frozen after its response. A long-lived process can pass
     * `waitUntil: () => {}`.
     */
    readonly releaseInBackground?: boolean;
}

/** Options of a job that runs once. */
export interface JobOptions extends LockOptions {
    /**
     * How soon a job whose client has died may run again, in ms. Default: after `keep`. It must be
     * at least 10 s, and at most `restartGuard`; `keep` may then be longer than the guard.
     *
     * A job may take longer than this, because its lock is renewed.
     */
    readonly recoverAfter?: number;
}

/** @internal */
export const LOCK_OPTIONS: readonly (keyof LockOptions)[] = [
    "wait",
    "maxAttempts",
    "nodeTimeout",
    "minValidity",
    "renewUpTo",
    "signal",
    "retryDelay",
    "drift",
    "fence",
    "shared",
    "waitUntil",
    "releaseInBackground",
];

const CLIENT_OPTIONS: readonly (keyof ClientOptions)[] = [
    "plain",
    "restartGuard",
    "fenceRetention",
    "keyPrefix",
    "acceptOtherNodes",
    "clock",
    "recoverAfter",
];

/** Returns `true` if a call sets `releaseInBackground` without `waitUntil`. @internal */
export function lacksWaitUntil(options: LockOptions): boolean {
    return !!options.releaseInBackground && !options.waitUntil;
}

/** Checks a client's options, and returns its defaults for locks. @internal */
export function defaultsOf(options: ClientOptions): [name: string, value: unknown][] {
    const lockOptions: string[] = LOCK_OPTIONS.filter(
        (name) => name !== "shared" && name !== "signal",
    );
    checkOptions(options, [...CLIENT_OPTIONS, ...lockOptions]);
    checkLength("`keyPrefix`", options.keyPrefix);

    return Object.entries(options).filter(([name]) => lockOptions.includes(name));
}
