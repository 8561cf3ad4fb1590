// Runs a job once, although many replicas of a program start it. `Contest` of the core decides.
import { type Client, type Work, finish, workOf } from "./client.js";
import type { Context } from "./context.js";
import { type Core, createCore } from "./core.js";
import {
    AcquireError,
    AtRiskError,
    BlockedError,
    InvalidRequestError,
    LostError,
    NoQuorumError,
    OverloadedError,
    traced,
} from "./error.js";
import { Lock } from "./lock.js";
import { keyOf, look } from "./look.js";
import { type LockOptions, shown } from "./options.js";
import { ALWAYS, failureOf, keyIn, pause, refuseShared } from "./recipe.js";
import { replace } from "./revoke.js";
import type { Peer } from "./scripts.js";
import {
    ASK_TIMEOUT,
    DONE_MARK,
    LAST_EXTENSION,
    MIN_KEEP,
    OBSTACLES,
    PAUSE,
    Progress,
    RUN_SEPARATOR,
    StepKind,
    WAIT_TOO_LONG,
} from "./constants.js";

/**
 * The result of {@link runOnce}: this client `ran` the job, another one has finished it (`done`),
 * or another one is `running` it and may still fail.
 */
export type Outcome<T> =
    { readonly state: "ran"; readonly output: T } | { readonly state: "done" | "running" };

/**
 * Runs `work` unless another client has run `job` for the same `run`, or is running it. Then
 * resolves to `null`; with `wait`, when the job is done or that time has passed.
 *
 * `run` names the scheduled time, so that all replicas mean the same run. The nodes remember it for
 * `keep` ms: longer than replicas can be late, the `wait` included. If `work` throws, or the
 * `signal` aborts before it has ended, another replica that waits or asks later runs the job. If
 * the process crashes, or most nodes crash just as `work` starts, no replica runs the job until
 * `keep` is over.
 *
 * Rejects with `LostError` if the lock was lost before `work` was done, and with `BlockedError` if
 * something is in the way but no majority shows that another client has won the run.
 */
export async function once<T>(
    redlatch: Client,
    job: string,
    run: string | number | Date,
    keep: number,
    ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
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
    ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
): Promise<Outcome<T>> {
    const [given, work] = workOf<T>("once", rest);
    const { wait = 0, renewUpTo = ALWAYS, signal } = given;
    const options = { ...given, wait, renewUpTo };
    refuseShared(options);
    if (wait >= keep) throw new InvalidRequestError(WAIT_TOO_LONG);
    const name = nameOf(job, run);
    const context = await redlatch.ready();
    const lock = await traced(compete(redlatch, context, name, keep, options));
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
    const loss = await finish(markDone(context, name, lock), options);
    if (loss) throw loss;
    return { state: "ran", output };
}

/** Whether a client has finished `job` for this `run`. */
export async function isDone(
    redlatch: Client,
    job: string,
    run: string | number | Date,
): Promise<boolean> {
    const context = await redlatch.ready();
    const contest = contestOf(context, ALWAYS, 0);
    const progress = await lookFor(
        Progress.NotDone,
        context,
        contest,
        nameOf(job, run),
        context.nodes,
    );
    return progress === Progress.Done;
}

/** The lock of a run, which is the same on all replicas, whatever their time zone. */
function nameOf(job: string, run: string | number | Date): string {
    const isDate = run instanceof Date && !Number.isNaN(run.getTime());
    if (isDate || typeof run === "string" || Number.isFinite(run))
        return job + RUN_SEPARATOR + (isDate ? run.toISOString() : run);
    throw new InvalidRequestError(
        `a run must be a string, a number or a Date, and is ${shown(run)}`,
    );
}

/** Takes the lock of a run, unless another client has won it. */
async function compete(
    redlatch: Client,
    context: Context,
    name: string,
    keep: number,
    options: LockOptions & { wait: number },
): Promise<Lock | "done" | "running"> {
    const { clock, nodes } = context;
    const { signal, maxAttempts } = options;
    const { fake } = redlatch;
    // The test double has no attempts that fail half-way, and its timers may stand still.
    const isClaim = keep >= MIN_KEEP && !fake;
    const canWait = maxAttempts !== 1 && !fake?.isHopeless([name]);
    const giveUpAt = clock.performance() + (canWait ? options.wait : 0);
    // A replica that begins after `keep` finds the run forgotten, and repeats it. Half of the time
    // beyond the wait is left for replicas that are late themselves.
    const beginBy = clock.performance() + (keep + options.wait) / 2;
    let [step, after, detail] = [StepKind.Attempt, 0, 0];
    const listener = { event: (...next: [StepKind, number]) => ([step, after] = next) };
    // A winner needs none.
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
        if (contest && step === StepKind.Look) {
            await lookFor(
                Progress.Enough,
                context,
                contest,
                name,
                nodes.filter((_, index) => (detail >> index) & 1),
            );
            continue;
        }
        const maxOutage = giveUpAt - clock.performance();
        const extras = {
            isSingleAttempt: true,
            isClaim,
            otherRequests: detail,
            isRetry: contest !== undefined,
            beginBy,
            maxOutage,
        };
        const claim = await redlatch
            .acquireLock(name, keep, options, extras)
            .catch((error) => (error instanceof AcquireError ? error : Promise.reject(error)));
        if (claim instanceof Lock)
            return isClaim ? prolong(redlatch, context, claim, keep, options) : claim;
        if (claim instanceof OverloadedError) throw claim;
        lastError = claim;
        contest ??= contestOf(context, fake ? 0 : keep, giveUpAt - clock.performance());
        contest.contest_failure(failureOf(context, claim));
    }
}

function contestOf({ clock, nodes, isHttp }: Context, keep: number, wait: number): Core {
    const contest = createCore(clock, nodes.length);
    contest.contest(keep, wait, isHttp);
    return contest;
}

/** Looks at a run on these nodes, until the contest has got so far or all have had their time. */
async function lookFor(
    goal: Progress,
    context: Context,
    contest: Core,
    name: string,
    nodes: readonly Peer[],
): Promise<Progress> {
    let progress = Progress.Open;
    await look({ ...context, nodes }, [name], ASK_TIMEOUT, (answers, index) => {
        const [key, node] = [keyIn(answers[index]), context.nodes.indexOf(nodes[index] as Peer)];
        if (key) progress = contest.contest_sighting(...keyOf(key), node);
        return progress >= goal;
    });
    return progress;
}

/** Turns a claim into a lock for `keep` ms. If that fails, the claim is released. */
async function prolong(
    redlatch: Client,
    context: Context,
    claim: Lock,
    keep: number,
    options: LockOptions,
): Promise<Lock> {
    const { resources, loop } = claim;
    // An extension that overtook the acquire would leave its node with the claim alone.
    const { token, fence, latest: after } = loop;
    const lease = { token, fence, remaining: loop.remaining(), after };
    const lock = new Lock(
        resources,
        redlatch.adoptLoop(context, resources, keep, options, lease, {}),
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
                const text = `\`${resources}\` cannot be locked: too few nodes extended it`;
                throw new NoQuorumError(text, error.votes);
            }
        }
        await pause(PAUSE, undefined);
    }
}

/**
 * Leaves the lock on the nodes for its full ttl, as a note that its job is done. Rejects if the
 * lock turns out to be lost.
 */
async function markDone(context: Context, name: string, lock: Lock): Promise<void> {
    // If too few nodes answer, they remember the run for less time.
    await lock.extend().catch((error) => error instanceof LostError && Promise.reject(error));
    // The work may have released it.
    if (!lock.isValid) return;
    lock.loop.detach();
    const { token } = lock.loop;
    const mark = token.slice(0, -DONE_MARK.length) + DONE_MARK;
    // If this fails, the job looks as if it were still running.
    await new Promise((resolve) => {
        let marked = 0;
        const marks = context.nodes.map(async (node) => {
            if ((await replace(context, node, name, mark, token)) && 2 * ++marked > marks.length)
                resolve(marked);
        });
        void Promise.allSettled(marks).then(resolve);
    });
}
