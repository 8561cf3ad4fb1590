// The competition of replicas for one run of a job. The core's `Contest` chooses each step, and
// this file carries it out.
//
// A replica first takes the run's lock with a short ttl, as a *claim*, so that the keys of a failed
// attempt expire soon. The winner extends its claim to the full ttl. The other replicas poll the
// key until a majority shows a winner, or another attempt is due. With a `keep` under `MIN_KEEP`, a
// claim would be too short for distant nodes, so a replica takes the lock with its full ttl.
import { sleep } from "../base/clock.js";
import {
    Failure,
    LAST_EXTENSION,
    MAX_REQUESTS,
    MIN_KEEP,
    OBSTACLES,
    PAUSE,
    Progress,
    RUNS_AGAIN_IN,
    StepKind,
    WAIT,
} from "../base/constants.js";
import {
    AcquireError,
    AtRiskError,
    BlockedError,
    DeadlineExceededError,
    LostError,
    OverloadedError,
    TooLateError,
    duration,
    quoted,
} from "../base/error.js";
import type { LockOptions } from "../base/options.js";
import { endOfTick } from "../base/runtime.js";
import { encode } from "../base/text.js";
import type { Core } from "../base/wasm.js";
import type { Client } from "../client/client.js";
import { awaitLastStep } from "../client/work.js";
import type { Extras } from "../lock/call.js";
import type { Adopted, Hold } from "../lock/hold.js";
import { Lock } from "../lock/lock.js";
import type { Peer } from "../peers/peer.js";
import type { Context } from "../quorum/context.js";
import { type Sighting, inspectNodes, keyOf } from "../quorum/inspect.js";
import { noQuorum, noteSpentBudget } from "../quorum/votes.js";
import { extraRequests, failureOf, keyIn, nextStep, pause, withCore } from "./shared.js";

/** One replica's call for a run. @internal */
export interface Entry {
    readonly redlatch: Client;
    readonly context: Context;
    readonly name: string;
    /** How long the nodes remember the run. */
    readonly keep: number;
    /** The ttl of the winner's lock. */
    readonly ttl: number;
    /**
     * How long to wait for another replica to finish the job, in ms. If unset, the call waits only
     * during an outage.
     */
    readonly maxWait: number | undefined;
    /** Whether a running job is skipped only after its winner has shown a sign of life. */
    readonly needsLife: boolean;
    readonly options: LockOptions & { wait: number };
}

/** The state of a run that another client has won. */
type Skipped = "done" | "running";

/** An attempt that got no claim, or could not extend it. */
interface FailedAttempt {
    readonly error: AcquireError | LostError;
    /** Has one entry for each failed extension of the claim. Each entry is the claim's token. */
    readonly failedExtensions: readonly string[];
}

/** Takes the lock of a run, unless another client has won it. */
export async function compete(entry: Entry): Promise<Lock | Skipped> {
    const unset = -1;
    const { context, keep, maxWait = unset } = entry;
    const { clock } = context;
    const since = clock.performance();

    let sentAt = since;
    let result = await attempt(entry, since, {});
    if (result instanceof Lock) return result;

    return withCore(context, async (contest) => {
        const extra = extraRequests(context, entry.maxWait ?? WAIT, entry.options);
        const elapsed = clock.performance() - since;
        const needsLife = entry.needsLife && !context.platform.trustsWinners;
        contest.contest(keep, maxWait, elapsed, context.isHttp, extra, needsLife);

        while (!(result instanceof Lock)) {
            const { error, failedExtensions } = result;
            for (const token of failedExtensions) contest.contest_failed_extension(encode(token));

            const failure = error instanceof LostError ? Failure.Outage : failureOf(context, error);
            contest.contest_failure(
                failure,
                context.core.postponement(clock.performance() - sentAt),
            );

            const next = await watch(entry, contest, result);
            if (typeof next === "string") return next;

            sentAt = clock.performance();
            result = await attempt(entry, since, { isRetry: true, otherRequests: next });
        }
        return result;
    });
}

/** Makes one attempt for a call that began at `since`. */
async function attempt(entry: Entry, since: number, extras: Extras): Promise<Lock | FailedAttempt> {
    const { redlatch, context, name, keep, ttl, maxWait = -1, options } = entry;
    const isClaim = keep >= MIN_KEEP;
    const outageWait = context.core.outage_wait(keep, maxWait);

    let lock: Lock;
    try {
        lock = await redlatch.acquireLock(name, ttl, options, {
            ...extras,
            singleAttempt: "repeatAfterSplitVote",
            kind: isClaim ? "claim" : "renewed",
            beginBy: since + context.core.begin_within(keep, options.wait),
            keepOfAttempt: keep,
            maxOutage: since + outageWait - context.clock.performance(),
        });
    } catch (error) {
        if (!(error instanceof AcquireError) || error instanceof OverloadedError) throw error;
        // The nodes may have forgotten another replica's run by now: see `once::of_run`.
        if (error instanceof DeadlineExceededError) {
            const reason = "a node has just restarted, and counts again too late for its `keep`";
            throw new DeadlineExceededError(`job ${quoted([name])} was not run: ${reason}`);
        }

        // Let the failed attempt's releases go out before the next command, which reads the lock.
        // If they shared a request, even a single job would need the proxy's `/pipeline` path.
        if (context.isHttp) await endOfTick();
        if (!(error instanceof TooLateError)) return { error, failedExtensions: [] };

        // The error of a lock advises a longer ttl, but the caller of a job passes none.
        const message = `job ${quoted([name])} was not locked in time; check the slow nodes`;
        return { error: new TooLateError(message, error.votes), failedExtensions: [] };
    }

    return isClaim ? extendClaim(entry, lock) : lock;
}

/**
 * Polls the job's lock after a failed attempt. Resolves to "done" or "running" if another client
 * has won. If it is time for another attempt instead, resolves to the number of requests that the
 * call has made so far.
 */
async function watch(
    entry: Entry,
    contest: Core,
    { error }: FailedAttempt,
): Promise<Skipped | number> {
    const { context, name, options } = entry;
    const { signal } = options;

    for (;;) {
        const [kind, delay, detail, obstacle, spentRequests] = nextStep((steps) => {
            const randomByte = 256 * Math.random();
            contest.contest_step(steps, randomByte);
        });

        if (delay > 0) await pause(delay, signal);
        if (signal?.aborted) throw signal.reason;

        if (kind === StepKind.Attempt) return spentRequests;
        if (kind === StepKind.Done) return "done";
        if (kind === StepKind.Running) return "running";
        if (kind === StepKind.Fail) {
            const hasDefaultBudget = context.isMetered && !options.retryDelay;
            if (hasDefaultBudget && spentRequests === MAX_REQUESTS) noteSpentBudget(error);
            throw error;
        }
        if (kind === StepKind.Blocked) {
            const message = `job ${quoted([name])} was not run: ${OBSTACLES[obstacle]}`;
            if (detail < 0) throw new BlockedError(message, error.votes);

            const time = detail < 100_000 ? duration(detail) : `${Math.ceil(detail / 60_000)} min`;
            throw new BlockedError(message + RUNS_AGAIN_IN + time, error.votes, detail);
        }

        // The step is `StepKind.Inspect`: read the lock on the nodes in the bit mask `detail`.
        const nodes = context.nodes.filter((_, index) => (detail >> index) & 1);
        await readStateUntil(Progress.Enough, context, contest, name, nodes);
    }
}

/**
 * Reads the lock `name` on `nodes`, and passes each reply to `contest`. After each reply, `contest`
 * reports as a `Progress` how much it knows about the job's state. Resolves to the latest
 * `Progress` as soon as that is at least `goal`, or when every node has replied or timed out.
 */
export async function readStateUntil(
    goal: Progress,
    context: Context,
    contest: Core,
    name: string,
    nodes: readonly Peer[],
): Promise<Progress> {
    let progress = Progress.Open;
    const timeout = contest.contest_read_timeout();
    const isEnough = (replies: (Sighting | undefined)[], index: number): boolean => {
        const key = keyIn(replies[index]);
        const node = context.nodes.indexOf(nodes[index] as Peer);
        if (key) progress = contest.contest_sighting(...keyOf(key), node);
        return progress >= goal;
    };
    await inspectNodes(context, [name], timeout, isEnough, { nodes });
    return progress;
}

/** Turns a claim into a lock with the full ttl. If that fails, the claim is released. */
async function extendClaim(
    entry: Entry,
    { resources, hold: claim }: Lock,
): Promise<Lock | FailedAttempt> {
    const { redlatch, context, keep, ttl, options } = entry;
    const { token, fence } = claim;
    const remaining = claim.remaining();
    if (remaining === 0) return abandon(entry, claim, claim.notHeld(), []);

    // With `after`, each node gets the extension only once it has replied to the acquire. If the
    // extension overtook the acquire, that node would keep only the short claim.
    const lease: Adopted = {
        token,
        fence,
        remaining,
        isContinued: true,
        after: claim.sender.latest,
    };
    const extras: Extras = { kind: "renewed", keep };
    const hold = redlatch.adoptHold(context, resources, ttl, options, lease, extras);
    claim.detach();

    const failedExtensions: string[] = [];
    for (;;) {
        try {
            await hold.extend();
            return new Lock(resources, hold, options);
        } catch (error) {
            failedExtensions.push(token);

            const shouldAbandon = hold.remaining() <= LAST_EXTENSION || options.signal?.aborted;
            if (shouldAbandon) return abandon(entry, hold, error, failedExtensions);
        }

        const isAwaited = true;
        await sleep(PAUSE, isAwaited);
    }
}

/**
 * Releases a claim that could not be extended. Resolves to the failed attempt if the lock was lost
 * or too few nodes replied, so that the caller can retry. Rejects after an abort or any other
 * error.
 */
async function abandon(
    { context, name, options }: Entry,
    claim: Hold,
    error: unknown,
    failedExtensions: readonly string[],
): Promise<FailedAttempt> {
    await awaitLastStep(claim.release(), options);
    if (options.signal?.aborted) throw options.signal.reason;

    if (error instanceof LostError) return { error, failedExtensions };
    if (!(error instanceof AtRiskError)) throw error;
    return { error: noQuorum(context.core, quoted([name]), error.votes), failedExtensions };
}
