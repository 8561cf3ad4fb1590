// Turns what the module reports about the nodes into votes, errors and warnings.
import type { Context } from "../context.js";
import { type Core, encode } from "../core.js";
import {
    type AcquireError,
    DeadlineExceededError,
    NoQuorumError,
    type NodeError,
    type Vote,
    overdue,
    unexpected,
} from "../error.js";
import { warn } from "../events.js";
import type { Peer } from "../scripts.js";
import { Vote as Answer, WRONG_TYPE } from "../constants.js";

const VOTES: Record<Answer, Vote["vote"]> = {
    [Answer.Pending]: "silent",
    [Answer.Accepted]: "accepted",
    [Answer.Rejected]: "rejected",
    [Answer.Quarantined]: "quarantined",
    [Answer.Failed]: "failed",
    [Answer.Overdue]: "failed",
};

/** Returns the vote of a node. `remaining` is negative if the node did not say it. */
export function voteOf(
    peer: Peer,
    answer: Answer,
    remaining: number,
    error: NodeError | undefined,
): Vote {
    const vote = VOTES[answer];
    if (answer === Answer.Overdue) error = peer.overdue ??= overdue(peer.timeoutHint);
    return {
        node: peer.name,
        vote,
        ...(vote === "failed" && { error: error ?? unexpected() }),
        ...(remaining >= 0 && { remaining }),
    };
}

/** Whether a node would answer the same again. @internal */
export function isDenied(core: Core, { code, message }: NodeError): boolean {
    return core.is_denied(encode(`${code} ${message}`));
}

/** Whether too few nodes have answered an attempt. Some errors may concern only its key. */
export function isOutage(core: Core, votes: readonly Vote[]): boolean {
    const isOfKey = (error: NodeError): boolean =>
        isDenied(core, error) || error.message.includes(WRONG_TYPE);
    return 2 * votes.filter(({ error }) => error && !isOfKey(error)).length >= votes.length;
}

/** Whether the node may have the key of an acquire that failed. */
export function mayHaveKey(vote: Vote): boolean {
    return vote.vote === "accepted" || isOverdue(vote);
}

export function noQuorum(names: string, votes: readonly Vote[]): AcquireError {
    const needed = Math.floor(votes.length / 2) + 1;
    const hint = votes.some(isOverdue) ? "; distant ones need more `nodeTimeout`" : "";
    const text = `${names} cannot be locked: too few nodes accepted (${needed} of ${votes.length} needed${hint})`;
    return new NoQuorumError(text, votes);
}

export function deadlineExceeded(
    { nodes }: Context,
    names: string,
    votes: readonly Vote[],
    isContended: boolean,
): AcquireError {
    const silent = nodes[votes.findIndex((it) => it.vote === "silent")];
    // If the lock was contended, the nodes do answer.
    const hint = !isContended && silent?.timeoutHint;
    const text = `${names} was not locked: the wait ended before enough nodes answered`;
    return new DeadlineExceededError(hint ? `${text} (${hint})` : text, votes);
}

/** Warns of a client with `count` nodes that has a lock on the `common` ones, which are bits. */
export function warnOfOtherList(context: Context, count: number, common: number): void {
    const nodes = context.nodes.filter((_, index) => (common >> index) & 1);
    const text =
        `redlatch: a client with another list of nodes (${count} in all) has a lock of this client on ` +
        `${nodes.map(({ name }) => name).join(", ")}, so both could hold it. Give all clients of a lock ` +
        "the same nodes under the same addresses";
    // Not in the midst of the driver's work: the application may have replaced the function.
    queueMicrotask(() => warn(text));
}

function isOverdue({ error }: Vote): boolean {
    return error?.code === "ETIMEDOUT";
}
