// Runs a job once, although many replicas of a program start it. The replicas compete for a lock
// that is named after the run. The winner works, and marks the run as done.
import { checkNumber, formatValue, namesOf } from "../base/arguments.js";
import { ASK_TIMEOUT, NOT_MARKED, RUN_SEPARATOR, WAIT, WAIT_TOO_LONG } from "../base/constants.js";
import {
    DeadlineExceededError,
    InvalidRequestError,
    TooLateError,
    UnconfirmedError,
    type Vote,
    quoted,
    traced,
} from "../base/error.js";
import { warn } from "../base/events.js";
import type { JobOptions, LockOptions } from "../base/options.js";
import { withOutput } from "../base/wasm.js";
import { Client } from "../client/client.js";
import { type Work, awaitLastStep, runWork, workOf } from "../client/work.js";
import type { Extras, Job, Run } from "../lock/call.js";
import type { Lock } from "../lock/lock.js";
import type { Context } from "../quorum/context.js";
import { type Sighting, inspectNodes, keyOf } from "../quorum/inspect.js";
import { noQuorum } from "../quorum/votes.js";
import { Skipped, asJob, markAfterRelease } from "./job.js";
import { extraRequests, keyIn, refuseShared, withCore } from "./shared.js";

/**
 * The result of {@link runOnce}: this client `ran` the job, another one has finished it (`done`),
 * or another one is `running` it, and may still fail or may have died.
 */
export type Outcome<T> =
    { readonly state: "ran"; readonly output: T } | { readonly state: "done" | "running" };

/**
 * Runs `work` unless another client has run `job` for the same `run`, or is running it. In that
 * case it resolves to `null`. With `wait`, it first waits until the job is done or the wait times
 * out. Without `wait`, it waits during an outage, for 10 s or half of `keep`.
 *
 * A running job is skipped only after its winner has shown a sign of life, which it does every 5 s.
 * After 15 s without one, the call fails, so that a crashed job is not lost in silence. With
 * `wait: 0` or `maxAttempts: 1`, the call skips a running job immediately. A living winner shows no
 * life while it blocks its event loop, or has extended its lock beyond the ttl. Over REST in a
 * Worker, it shows life every 10 s, and only until that has cost 12 requests. After that, it
 * renews only after a third of `recoverAfter`.
 *
 * When a wait ends, a sign from its last 15 s counts. If an ordinary lock has the run's name,
 * replicas mistake it for the running job.
 *
 * `run` names the scheduled time, so that all replicas mean the same run. The nodes remember the
 * run for `keep` ms, so make `keep` longer than a replica can be late, including its `wait`. If
 * `work` throws, or the `signal` aborts before it has ended, another replica that waits or calls
 * later runs the job. If the process crashes, or most nodes crash just as `work` starts, no replica
 * runs the job until `recoverAfter` or `keep` is over.
 *
 * Rejects with `LostError` if the lock was lost before `work` was done, and with `BlockedError` if
 * the job is not known to be done or to have a living winner.
 *
 * An overloaded client queues the call for at most `(keep + wait) / 2`, and then rejects with
 * `OverloadedError`. A call that began after `keep` would run the job again, so this leaves half of
 * the time beyond `wait` for late callers.
 */
export async function once<T>(
    redlatch: Client,
    job: string,
    run: string | number | Date,
    keep: number,
    ...rest: [work: Work<T>] | [options: JobOptions | undefined, work: Work<T>]
): Promise<T | null> {
    const needsLife = true;
    const outcome = await runJob<T>(redlatch, job, run, keep, needsLife, rest);
    return outcome.state === "ran" ? outcome.output : null;
}

/**
 * Like {@link once}, but says whether a job that was skipped is done or still running. It needs no
 * sign of life, so the winner of a job that is still running may be dead.
 */
export async function runOnce<T>(
    redlatch: Client,
    job: string,
    run: string | number | Date,
    keep: number,
    ...rest: [work: Work<T>] | [options: JobOptions | undefined, work: Work<T>]
): Promise<Outcome<T>> {
    const needsLife = false;
    return await runJob(redlatch, job, run, keep, needsLife, rest);
}

async function runJob<T>(
    redlatch: Client,
    job: string,
    run: string | number | Date,
    keep: number,
    needsLife: boolean,
    rest: readonly unknown[],
): Promise<Outcome<T>> {
    const [given, work] = workOf<T>("once", rest);
    // Refuse a client from another copy of the package, whose module may number its verdicts
    // differently, and whose errors belong to other classes.
    if (!(redlatch instanceof Client)) {
        throw new InvalidRequestError("the client is of another copy of redlatch; keep only one");
    }

    const context = await redlatch.ready();
    const { wait = 0, recoverAfter = context.options.recoverAfter, ...others } = given;

    const name = nameOf(job, run);
    const options = { ...redlatch.withDefaults({ ...others, wait }, [name]) };
    // The client's default `renewUpTo` does not apply to a job.
    if (given.renewUpTo === undefined) delete options.renewUpTo;
    const { signal } = options;
    refuseShared(options);
    if (wait >= keep) throw new InvalidRequestError(WAIT_TOO_LONG);

    const ttl = ttlOf(context, keep, recoverAfter);
    const maxWait = options.maxAttempts === 1 ? 0 : given.wait;
    const acquire = (job: Job): Promise<Lock> => {
        const extras = extrasOf(context, { job, keep, wait: maxWait, needsLife }, options);
        return redlatch.acquireLock(name, ttl, options, extras).catch(inTermsOf(name));
    };

    let lock: Lock;
    try {
        lock = await traced(asJob(context, acquire));
    } catch (error) {
        if (error instanceof Skipped) return { state: error.state };
        throw error;
    }

    let output: T;
    try {
        output = await runWork(lock, signal, work);
        // Don't mark the job as done after an abort: work that honors its signal may have returned
        // without finishing.
        if (signal?.aborted) throw signal.reason;
    } catch (error) {
        await awaitLastStep(lock.release(), options);
        throw error;
    }

    const loss = await awaitLastStep(markDone(lock, keep, options), options);
    if (loss) throw loss;
    return { state: "ran", output };
}

function extrasOf(
    context: Context,
    { job, keep, wait, needsLife }: Omit<Run, "extraRequests" | "since">,
    options: LockOptions,
): Extras {
    const { core, clock } = context;
    const unset = -1;
    const since = clock.performance();
    return {
        kind: "renewed",
        singleAttempt: "repeatAfterSplitVote",
        beginBy: since + core.begin_within(keep, wait ?? unset),
        maxOutage: core.outage_wait(keep, wait ?? unset),
        run: {
            job,
            keep,
            wait,
            needsLife,
            extraRequests: extraRequests(context, wait ?? WAIT, options),
            since,
        },
    };
}

/** Returns a handler that rewords those errors of a lock whose advice does not fit a job. */
function inTermsOf(name: string): (error: unknown) => never {
    return (error) => {
        const job = `job ${quoted([name])}`;
        if (error instanceof TooLateError) {
            throw new TooLateError(
                `${job} was not locked in time; check the slow nodes`,
                error.votes,
            );
        }
        if (!(error instanceof DeadlineExceededError)) throw error;

        const reason = "a node has just restarted, and counts again too late for its `keep`";
        throw new DeadlineExceededError(`${job} was not run: ${reason}`);
    };
}

/** Replaces the lock by the mark that its job is done. Rejects if the lock turns out to be lost. */
async function markDone(lock: Lock, keep: number, options: LockOptions): Promise<void> {
    const { hold, resources } = lock;
    const reportUnmarked = (votes: readonly Vote[]): void => {
        const errors = votes.flatMap(({ node, error }) =>
            error ? `${node}: ${error.message}` : [],
        );
        hold.publishEvent("not-marked");
        warn([`redlatch: job ${quoted(resources)} ${NOT_MARKED}`, ...errors].join("; "));
    };

    // If the lock was lost, `release` rejects once the remaining keys are released.
    if (hold.loss) return hold.release();
    if (lock.remaining() === 0) {
        const votes = await markAfterRelease(hold, keep);
        return votes && reportUnmarked(votes);
    }

    await hold.finish(keep).catch((error: unknown) => {
        if (error instanceof UnconfirmedError) return reportUnmarked(error.votes);

        // With `releaseInBackground`, warn of a loss as well, because no caller receives it.
        if (options.releaseInBackground) reportUnmarked([]);
        throw error;
    });
}

/**
 * Resolves to `true` if a client has finished `job` for this `run`. Rejects with `NoQuorumError` if
 * too few nodes reply to tell.
 */
export async function isDone(
    redlatch: Client,
    job: string,
    run: string | number | Date,
): Promise<boolean> {
    const context = await redlatch.ready();
    const names = [nameOf(job, run)];

    return withCore(context, async (core) => {
        let result = -1;
        const isEnough = (replies: (Sighting | undefined)[], node: number): boolean => {
            const key = keyIn(replies[node]);
            if (key) result = core.is_done(node, ...keyOf(key));
            return result >= 0;
        };

        core.observe();
        const timeout = Math.max(ASK_TIMEOUT, context.options.nodeTimeout ?? 0);
        const replies = await inspectNodes(context, names, timeout, isEnough);
        if (result >= 0) return result === 1;

        const votes = context.nodes.map(({ name: node }, index): Vote => {
            const error = replies[index]?.error;
            return error ? { node, vote: "failed", error } : { node, vote: "accepted" };
        });
        throw noQuorum(context.core, `job ${quoted(names)}`, votes);
    });
}

/** Returns a run's lock name, which is the same on all replicas in any time zone. @internal */
export function nameOf(job: string, run: string | number | Date): string {
    const isDate = run instanceof Date && !Number.isNaN(run.getTime());
    if (!isDate && typeof run !== "string" && !Number.isFinite(run)) {
        throw new InvalidRequestError(
            `a run must be a string, a number or a Date, and is ${formatValue(run)}`,
        );
    }

    return namesOf(job + RUN_SEPARATOR + (isDate ? run.toISOString() : run))[0] as string;
}

/** Returns the ttl of the winner's lock. Throws if the core rejects these durations. */
function ttlOf(
    { core, restartGuard }: Context,
    keep: number,
    recoverAfter: number | undefined,
): number {
    const recoverAfterOrZero =
        recoverAfter === undefined ? 0 : checkNumber("recoverAfter", recoverAfter, 1);
    const [ttl, refusal] = withOutput((output) =>
        core.job_ttl(output, checkNumber("keep", keep, 1), recoverAfterOrZero, restartGuard),
    );

    if (refusal) throw new InvalidRequestError(refusal[0] as string);
    return ttl;
}
