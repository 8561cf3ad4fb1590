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
import { Vote as Answer } from "../shared.js";

/** Returns the vote of a node. `remaining` is negative if the node did not say it. */
export function voteOf(
    peer: Peer,
    answer: Answer,
    remaining: number,
    error: NodeError | undefined,
): Vote {
    const node = peer.name;
    const time = remaining < 0 ? {} : { remaining };
    switch (answer) {
        case Answer.Accepted:
            return { node, vote: "accepted" };
        case Answer.Rejected:
            return { node, vote: "rejected", ...time };
        case Answer.Quarantined:
            return { node, vote: "quarantined", ...time };
        case Answer.Failed:
            return { node, vote: "failed", error: error ?? unexpected() };
        case Answer.Overdue:
            return { node, vote: "failed", error: (peer.overdue ??= overdue(peer.timeoutHint)) };
        case Answer.Pending:
            return { node, vote: "silent" };
    }
}

/** Whether a node would answer the same again. @internal */
export function isDenied(core: Core, { code, message }: NodeError): boolean {
    return core.is_denied(encode(`${code} ${message}`));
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
