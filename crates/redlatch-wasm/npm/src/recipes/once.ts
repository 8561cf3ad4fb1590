// Runs a job once, although many replicas of a program start it. `Contest` of the core decides.
import { Client, type Work, finish, workOf } from "../client/client.js";
import type { Context } from "../quorum/context.js";
import { type Core, decode } from "../base/wasm.js";
import {
    AcquireError,
    AtRiskError,
    BlockedError,
    InvalidRequestError,
    OverloadedError,
    quoted,
    traced,
} from "../base/error.js";
import { Lock } from "../lock/lock.js";
import { keyOf, inspectNodes } from "../quorum/inspect.js";
import { noQuorum } from "../quorum/votes.js";
import { markDone } from "./mark.js";
import { type JobOptions, type LockOptions, number, shown } from "../base/options.js";
import { ALWAYS, failureOf, keyIn, pause, refuseShared, withCore } from "./shared.js";
import { endOfTurn } from "../base/runtime.js";
import type { Peer } from "../peers/peer.js";
import {
    ASK_TIMEOUT,
    LAST_EXTENSION,
    MIN_KEEP,
    OBSTACLES,
    PAUSE,
    Progress,
    RUN_SEPARATOR,
    StepKind,
    WAIT_TOO_LONG,
} from "../base/constants.js";

/**
 * The result of {@link runOnce}: this client `ran` the job, another one has finished it (`done`),
 * or another one is `running` it and may still fail.
 */
export type Outcome<T> =
    { readonly state: "ran"; readonly output: T } | { readonly state: "done" | "running" };

/**
 * Runs `work` unless another client has run `job` for the same `run`, or is running it. Then
 * resolves to `null`; with `wait`, when the job is done or that time has passed. Without `wait`, it
 * waits only through an outage, for 10 s or half of `keep`.
 *
 * `run` names the scheduled time, so that all replicas mean the same run. The nodes remember it for
 * `keep` ms: longer than replicas can be late, the `wait` included. If `work` throws, or the
 * `signal` aborts before it has ended, another replica that waits or asks later runs the job. If
 * the process crashes, or most nodes crash just as `work` starts, no replica runs the job until
 * `recoverAfter` or `keep` is over.
 *
 * Rejects with `LostError` if the lock was lost before `work` was done, and with `BlockedError` if
 * something is in the way but no majority shows that another client has won the run.
 */
export async function once<T>(
    redlatch: Client,
    job: string,
    run: string | number | Date,
    keep: number,
    ...rest: [work: Work<T>] | [options: JobOptions | undefined, work: Work<T>]
): Promise<T | null> {
    const outcome = await runOnce(redlatch, job, run, keep, ...rest);
    return outcome.state === "ran" ? outcome.output : null;
}

/** Like {@link once}, but says whether a job that was skipped is done or still running. */
export async function runOnce<T>(
    redlatch: Client,
    job: string,
    run: string | number | Date,
    keep: number,
    ...rest: [work: Work<T>] | [options: JobOptions | undefined, work: Work<T>]
): Promise<Outcome<T>> {
    const [given, work] = workOf<T>("once", rest);
    // The lock of another copy would pass for a failure, be renewed for ever, and block the job.
    if (!(redlatch instanceof Client))
        throw new InvalidRequestError("the client is of another copy of redlatch; keep only one");
    const context = await redlatch.ready();
    const { wait = 0, renewUpTo = ALWAYS, recoverAfter = context.recoverAfter, ...others } = given;
    const options = redlatch.withDefaults({ ...others, wait, renewUpTo });
    const { signal } = options;
    refuseShared(options);
    if (wait >= keep) throw new InvalidRequestError(WAIT_TOO_LONG);
    const name = nameOf(job, run);
    const ttl = ttlOf(context, keep, recoverAfter);
    const times = { keep, ttl, wait: options.maxAttempts === 1 ? 0 : given.wait };
    const lock = await traced(
        withCore(context, (borrow) => compete(redlatch, context, borrow, name, times, options)),
    );
    if (typeof lock === "string") return { state: lock };
    let output: T;
    try {
        output = await redlatch.work(lock, signal, work);
        // Work that heeds its signal returns half-way.
        if (signal?.aborted) throw signal.reason;
    } catch (error) {
        await finish(lock.release(), options);
        throw error;
    }
    const loss = await finish(markDone(redlatch, context, lock, keep, options), options);
    if (loss) throw loss;
    return { state: "ran", output };
}

/**
 * Whether a client has finished `job` for this `run`. It is also false if too few nodes answer, or
 * if they refuse the login.
 */
export async function isDone(
    redlatch: Client,
    job: string,
    run: string | number | Date,
): Promise<boolean> {
    const context = await redlatch.ready();
    const progress = await withCore(context, (borrow) => {
        const contest = borrow();
        contest.contest(ALWAYS, 0, 0, false);
        return readStateUntil(Progress.NotDone, context, contest, nameOf(job, run), context.nodes);
    });
    return progress === Progress.Done;
}

/** The lock of a run, which is the same on all replicas, whatever their time zone. @internal */
export function nameOf(job: string, run: string | number | Date): string {
    const isDate = run instanceof Date && !Number.isNaN(run.getTime());
    if (isDate || typeof run === "string" || Number.isFinite(run))
        return job + RUN_SEPARATOR + (isDate ? run.toISOString() : run);
    throw new InvalidRequestError(
        `a run must be a string, a number or a Date, and is ${shown(run)}`,
    );
}

/** How long the nodes remember a run, the ttl of its lock, and the wait if the call has one. */
interface Times {
    readonly keep: number;
    readonly ttl: number;
    readonly wait: number | undefined;
}

function ttlOf(
    { core, restartGuard }: Context,
    keep: number,
    recoverAfter: number | undefined,
): number {
    const time = recoverAfter === undefined ? 0 : number("recoverAfter", recoverAfter, 1);
    let refusal = "";
    const listener = { arg: (text: Uint8Array) => (refusal = decode(text)) };
    const ttl = core.job_ttl(listener, number("keep", keep, 1), time, restartGuard);
    if (refusal) throw new InvalidRequestError(refusal);
    return ttl;
}

/** Takes the lock of a run, unless another client has won it. */
async function compete(
    redlatch: Client,
    context: Context,
    borrow: () => Core,
    name: string,
    times: Times,
    options: LockOptions & { wait: number },
): Promise<Lock | "done" | "running"> {
    const { keep, ttl } = times;
    const { clock, nodes } = context;
    const { signal } = options;
    const { fake } = redlatch;
    // The test double has no attempts that fail half-way, and its timers may stand still.
    const isClaim = keep >= MIN_KEEP && !fake;
    const [since, wait] = [clock.performance(), fake?.isHopeless([name]) ? 0 : times.wait];
    // A replica that begins after `keep` finds the run forgotten, and repeats it. Half of the time
    // beyond the wait is left for replicas that are late themselves.
    const beginBy = since + (keep + options.wait) / 2;
    let [step, after, detail] = [StepKind.Attempt, 0, 0];
    const listener = { event: (...next: [StepKind, number]) => ([step, after] = next) };
    // The contest is created only after a failed attempt.
    let contest: Core | undefined;
    let lastError: AcquireError | undefined;
    for (; ; detail = contest.contest_step(listener, 256 * Math.random())) {
        if (after > 0) await pause(after, signal);
        if (signal?.aborted) throw signal.reason;
        if (step === StepKind.Done) return "done";
        if (step === StepKind.Running) return "running";
        if (step === StepKind.Fail) throw lastError;
        if (step === StepKind.Blocked)
            throw new BlockedError(
                `job \`${name}\` was not run: ${OBSTACLES[detail]}`,
                lastError?.votes,
            );
        if (contest && step === StepKind.Inspect) {
            await readStateUntil(
                Progress.Enough,
                context,
                contest,
                name,
                nodes.filter((_, index) => (detail >> index) & 1),
            );
            continue;
        }
        const maxOutage = since + (wait ?? 0) - clock.performance();
        const extras = {
            isSingleAttempt: true,
            isClaim,
            otherRequests: detail,
            isRetry: contest !== undefined,
            beginBy,
            maxOutage,
        };
        const claim = await redlatch
            .acquireLock(name, ttl, options, extras)
            .catch((error) => (error instanceof AcquireError ? error : Promise.reject(error)));
        if (claim instanceof Lock)
            return isClaim ? prolong(redlatch, context, claim, times, options) : claim;
        if (claim instanceof OverloadedError) throw claim;
        // Keep the next read out of the releases' request, so that a single job never needs
        // `/pipeline`.
        if (context.isHttp) await endOfTurn();
        lastError = claim;
        if (!contest) {
            contest = borrow();
            contest.contest(
                fake ? 0 : keep,
                wait ?? -1,
                clock.performance() - since,
                context.isHttp,
            );
        }
        contest.contest_failure(failureOf(context, claim));
    }
}

/**
 * Reads a run's key on these nodes, until the contest reaches `goal` or every node has answered or
 * timed out.
 */
async function readStateUntil(
    goal: Progress,
    context: Context,
    contest: Core,
    name: string,
    nodes: readonly Peer[],
): Promise<Progress> {
    let progress = Progress.Open;
    await inspectNodes({ ...context, nodes }, [name], ASK_TIMEOUT, (answers, index) => {
        const [key, node] = [keyIn(answers[index]), context.nodes.indexOf(nodes[index] as Peer)];
        if (key) progress = contest.contest_sighting(...keyOf(key), node);
        return progress >= goal;
    });
    return progress;
}

/** Turns a claim into a lock with the full ttl. If that fails, the claim is released. */
async function prolong(
    redlatch: Client,
    context: Context,
    claim: Lock,
    { keep, ttl }: Times,
    options: LockOptions,
): Promise<Lock> {
    const { resources, loop } = claim;
    // An extension that overtook the acquire would leave its node with the claim alone.
    const { token, fence, latest: after } = loop;
    const lease = { token, fence, remaining: loop.remaining(), isContinued: true, after };
    if (lease.remaining === 0) throw loop.notHeld();
    const lock = new Lock(
        resources,
        redlatch.adoptLoop(context, resources, ttl, options, lease, { isWinner: ttl === keep }),
        options,
    );
    loop.detach();
    for (;;) {
        try {
            await lock.extend();
            return lock;
        } catch (error) {
            if (lock.remaining() <= LAST_EXTENSION) {
                await finish(lock.release(), options);
                if (!(error instanceof AtRiskError)) throw error;
                throw noQuorum(context.core, quoted(resources), error.votes);
            }
        }
        await pause(PAUSE, undefined);
    }
}
