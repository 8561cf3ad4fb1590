// Turns what the module reports about the nodes into votes, errors and warnings.
import { Answer, Failure, LATE_TEXT, VETO_ADVICE, VETO_TEXT } from "../base/constants.js";
import {
    type AcquireError,
    ContendedError,
    DeadlineExceededError,
    NoQuorumError,
    type NodeError,
    type Vote,
    duration,
    withReasons,
} from "../base/error.js";
import { warn } from "../base/events.js";
import { nodeError, timeoutError, unexpectedReplyError } from "../base/node-error.js";
import { encode } from "../base/text.js";
import { type Core, withOutput } from "../base/wasm.js";
import type { Peer } from "../peers/peer.js";
import type { Context } from "./context.js";

const VOTES: Record<Answer, Vote["vote"]> = {
    [Answer.Pending]: "silent",
    [Answer.Accepted]: "accepted",
    [Answer.Rejected]: "rejected",
    [Answer.Quarantined]: "quarantined",
    [Answer.OnProbation]: "quarantined",
    [Answer.Failed]: "failed",
    [Answer.Overdue]: "failed",
};

/** Returns the vote of a node. `remaining` is negative if the node did not report it. */
export function voteOf(
    peer: Peer,
    answer: Answer,
    remaining: number,
    error: NodeError | undefined,
): Vote {
    const vote = VOTES[answer];
    if (answer === Answer.Overdue) {
        peer.overdue ??= timeoutError(peer.timeoutHint);
        error = nodeError(peer.health?.timeoutError?.() ?? peer.overdue);
    }

    return {
        node: peer.name,
        vote,
        ...(answer === Answer.OnProbation && { isOnProbation: true }),
        ...(vote === "failed" && { error: error ?? unexpectedReplyError() }),
        ...(remaining >= 0 && { remaining }),
    };
}

/** @internal */
interface Diagnosis {
    readonly failure: Failure;
    readonly advice: string | undefined;
    readonly adviceForDropIn: string | undefined;
    readonly isTransient: boolean;
    /** `false` if the node may still serve other locks. */
    readonly affectsAllLocks: boolean;
}

/**
 * Caches the last diagnosis. In an outage, thousands of locks get one error, and parsing is slow.
 */
let latest: { readonly words: string; readonly diagnosis: Diagnosis } | undefined;

/** Classifies a node's error, and returns the core's advice for it, if any. */
export function diagnose(core: Core, error: NodeError): Diagnosis {
    const words = errorTextOf(error);
    if (latest?.words === words) return latest.diagnosis;

    const bytes = encode(words);
    const [failure, texts] = withOutput((output) => core.diagnose(output, bytes));
    const [advice, adviceForDropIn] = texts ?? [];
    const isTransient = core.is_passing(bytes);
    const affectsAllLocks = core.affects_all_locks(bytes);
    const diagnosis = { failure, advice, adviceForDropIn, isTransient, affectsAllLocks };
    latest = { words, diagnosis };
    return diagnosis;
}

function errorTextOf({ code = "", message }: NodeError): string {
    return `${code} ${message}`;
}

/**
 * Returns `true` if the node denies the client access, as with a wrong password. Unlike after an
 * outage, a retry would not help. @internal
 */
export function isDenied(core: Core, error: NodeError): boolean {
    return diagnose(core, error).failure !== Failure.Outage;
}

/**
 * Returns the kind of denial if the nodes that deny the client access leave fewer than a majority.
 * Returns `undefined` otherwise.
 */
export function denialOf(core: Core, votes: readonly Vote[]): Failure | undefined {
    const failures = votes.flatMap(({ error }) => (error ? diagnose(core, error).failure : []));
    const denials = failures.filter((failure) => failure !== Failure.Outage);
    if (denials.length === 0 || 2 * denials.length < votes.length) return undefined;
    return denials.includes(Failure.Suspended) ? Failure.Suspended : Failure.Denied;
}

/** Returns `true` if too few nodes replied to an attempt. */
export function isOutage(core: Core, votes: readonly Vote[]): boolean {
    const unavailable = votes.filter(({ error }) => error && diagnose(core, error).affectsAllLocks);
    return 2 * unavailable.length >= votes.length;
}

/** Returns `true` if the node may have the key of an acquire that failed. */
export function mayHaveKey(vote: Vote): boolean {
    return vote.vote === "accepted" || isOverdue(vote);
}

export function noQuorum(
    core: Core,
    names: string,
    votes: readonly Vote[],
    isDropIn?: boolean,
): AcquireError {
    const failed = votes.filter(({ error }) => error).length;
    const accepted = votes.filter(({ vote }) => vote === "accepted").length;

    let reason = "";
    if (failed === 0 || 2 * accepted > votes.length) {
        reason = `: ${LATE_TEXT}`;
    } else if (votes.length > 1) {
        reason = `, because ${failed} of ${votes.length} nodes failed`;
    }
    const error = new NoQuorumError(`${names} cannot be locked${reason}`, votes);
    return withAdvice(core, error, isDropIn);
}

function withAdvice(core: Core, error: AcquireError, isDropIn?: boolean): AcquireError {
    // Give the general advice for a timeout, unless it is a handshake's timeout, whose message
    // already has advice.
    const advice = error.votes.map((vote) =>
        isOverdue(vote) && !vote.error?.message.includes(", waiting for ")
            ? "check that the nodes are up, and if they are far away, raise `nodeTimeout`"
            : vote.error && diagnose(core, vote.error)[isDropIn ? "adviceForDropIn" : "advice"],
    );
    error.message = [error.message, ...new Set(advice)].filter(Boolean).join("; ");

    const isDenial = denialOf(core, error.votes) === Failure.Denied;
    return Object.assign(error, isDenial && { isDenied: true });
}

export function deadlineExceeded(
    { core, nodes }: Context,
    names: string,
    votes: readonly Vote[],
    isContended: boolean,
): AcquireError {
    const pendingNode = nodes[votes.findIndex((it) => it.vote === "silent")];
    // If the lock was contended, the nodes are responsive, so the hint does not apply.
    const hint = !isContended && pendingNode?.timeoutHint;
    const text = `${names} was not locked: the wait ended before enough nodes accepted`;
    return withAdvice(core, new DeadlineExceededError(hint ? `${text} (${hint})` : text, votes));
}

/** Returns the error of an attempt that needed the nodes in the bit mask `restarted` (R23). */
export function vetoed(
    names: string,
    votes: readonly Vote[],
    restarted: number,
    remaining: number,
): ContendedError {
    const nodes = votes.filter((_, index) => (restarted >> index) & 1).map(({ node }) => node);
    const text = `cannot lock ${names}: ${nodes.join(", ")} ${VETO_TEXT} ${duration(remaining)}`;

    const error = new ContendedError(names, votes, remaining);
    error.message = `${withReasons(text, votes)}; ${VETO_ADVICE}`;
    return error;
}

export function isVetoed({ message }: ContendedError): boolean {
    return message.endsWith(VETO_ADVICE);
}

/** Appends to an error that the request budget of a Worker has limited its call. */
export function noteSpentBudget(error: Error): void {
    error.message +=
        "; the call was limited by its request budget: if your plan allows more subrequests, " +
        "set `retryDelay` to lift it";
}

/**
 * Warns that the lock's holder has a different node list. `count` is the length of that list, and
 * `common` is a bit mask of our nodes on which it holds the lock.
 */
export function warnOfOtherList(context: Context, count: number, common: number): void {
    const nodes = context.nodes.filter((_, index) => (common >> index) & 1);
    const text =
        `redlatch: a client with another list of nodes (${count} in all) has a lock of this client on ` +
        `${nodes.map(({ name }) => name).join(", ")}, so both could hold it. Give all clients of a lock ` +
        "the same nodes under the same addresses";
    // Defer the warning until the module returns: the application may have replaced the function
    // that prints it, and the application's code must not run in the middle of a call into the
    // module.
    queueMicrotask(() => warn(text));
}

export function isOverdue({ error }: Vote): boolean {
    return error?.code === "ETIMEDOUT";
}
