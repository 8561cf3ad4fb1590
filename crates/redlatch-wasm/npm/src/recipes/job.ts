// The part of a job that the lock's loop lacks: its reads and its marks, and the errors for its
// verdicts. The core's `Job` decides when each of them is due.
import { ignore } from "../base/abort.js";
import {
    ASK_TIMEOUT,
    Link,
    OBSTACLES,
    OVERLOADED,
    RUNS_AGAIN_IN,
    Verdict,
} from "../base/constants.js";
import {
    AcquireError,
    BlockedError,
    OverloadedError,
    type Vote,
    duration,
    quoted,
} from "../base/error.js";
import { nodeError } from "../base/node-error.js";
import { PerInvocation, endOfTick } from "../base/runtime.js";
import { encode } from "../base/text.js";
import { withOutput } from "../base/wasm.js";
import type { Job, JobLock } from "../lock/call.js";
import type { Hold } from "../lock/hold.js";
import type { Peer } from "../peers/peer.js";
import { Query } from "../peers/query.js";
import type { Context } from "../quorum/context.js";
import { type Sighting, inspectNodes, keyOf } from "../quorum/inspect.js";
import { keyIn } from "./shared.js";

/** Ends the acquire of a job that another client has won. @internal */
export class Skipped extends AcquireError {
    readonly state: "done" | "running";

    constructor(state: "done" | "running", votes: readonly Vote[]) {
        super(state, votes);
        this.state = state;
    }
}

/** The jobs of one invocation of a Worker. */
class Batch {
    readonly locks = new Set<JobLock>();
    /** The calls that have begun, and whose work has not. They may have no lock yet. */
    starting = 0;

    get isIdle(): boolean {
        return this.starting === 0 && this.locks.size === 0;
    }
}

let batches: WeakMap<Context, PerInvocation<Batch>> | undefined;

/** Runs `acquire` for a job of the running invocation. @internal */
export async function asJob<T>(context: Context, acquire: (job: Job) => Promise<T>): Promise<T> {
    let batch: Batch | undefined;
    if (context.isMetered && context.link === Link.Pipelines) {
        batches ??= new WeakMap();
        if (!batches.has(context)) batches.set(context, new PerInvocation(() => new Batch()));
        batch = batches.get(context)?.current;
    }

    if (batch) batch.starting += 1;
    try {
        return await acquire({ batch: batch?.locks, read, mark, errorOf });
    } finally {
        if (batch) batch.starting -= 1;
    }
}

async function read(lock: JobLock, number: number, mask: number, timeout: number): Promise<void> {
    const { context, sender, label } = lock;
    // Let a failed attempt's releases go out first. If they shared a request with the read, even a
    // single job would need the proxy's `/pipeline` path.
    if (context.isHttp && sender.round) await endOfTick();

    const nodes = context.nodes.filter((_, index) => (mask >> index) & 1);
    const isEnough = (replies: (Sighting | undefined)[], index: number): boolean => {
        if (sender.lock === undefined) return true;

        const key = keyIn(replies[index]);
        const node = context.nodes.indexOf(nodes[index] as Peer);
        const error = key ? undefined : replies[index]?.error;
        return context.core.sighting(sender.lock, number, node, ...keyOf(key ?? {}), error);
    };
    await inspectNodes(context, label, timeout, isEnough, { nodes });
}

function mark(lock: JobLock, mask: number, timeout: number, isUrgent: boolean): void {
    const { context, sender } = lock;
    const query = new Query(context, timeout);
    for (const [index, node] of context.nodes.entries()) {
        if (!((mask >> index) & 1)) continue;

        const end = (isStored: boolean, error?: Error): void => {
            if (sender.lock !== undefined) context.core.marked(sender.lock, index, isStored, error);
        };
        query.send(node, sender.args, { endsLock: true, isUrgent }).then(
            (reply) => end(isStored(reply)),
            (error: unknown) => end(false, nodeError(error)),
        );
    }
}

/** The mark's script replies with 0 or 1, and a fill's `SET NX` with nil or `OK`. */
function isStored(reply: unknown): boolean {
    return reply !== null && `${reply}` !== "0";
}

function errorOf(lock: JobLock, votes: readonly Vote[], time: number): AcquireError | undefined {
    const verdict = lock.context.core.verdict(lock.sender.lock as number);
    if (verdict === Verdict.None) return undefined;
    if (verdict === Verdict.Done) return new Skipped("done", votes);
    if (verdict === Verdict.Running) return new Skipped("running", votes);

    if (verdict === Verdict.Overloaded) return new OverloadedError(notRun(lock.label) + OVERLOADED);
    return blocked(lock.label, verdict - Verdict.Blocked, votes, time);
}

function notRun(label: readonly string[]): string {
    return `job ${quoted(label)} was not run: `;
}

/** Returns the error for an `Obstacle`, which lasts for `time` unless that is -1. @internal */
export function blocked(
    label: readonly string[],
    obstacle: number,
    votes: readonly Vote[],
    time: number,
): BlockedError {
    const message = notRun(label) + OBSTACLES[obstacle];
    if (time < 0) return new BlockedError(message, votes);

    const left = time < 100_000 ? duration(time) : `${Math.ceil(time / 60_000)} min`;
    return new BlockedError(message + RUNS_AGAIN_IN + left, votes, time);
}

/**
 * Stores the mark if the job's own work has released the lock, or has handed it over. The token is
 * then not ours to replace, so the mark is written with `SET NX`. Resolves to `undefined` if a
 * majority of the nodes was still free, and otherwise to the nodes' votes. @internal
 */
export async function markAfterRelease(hold: Hold, keep: number): Promise<Vote[] | undefined> {
    const { context, label, token } = hold;
    await hold.release().catch(ignore);

    const key = encode(context.keyPrefix + label[0]);
    const [, args = []] = withOutput((it) => context.core.fill(it, key, encode(token), keep));
    const query = new Query(context, ASK_TIMEOUT);
    const results = context.nodes.map((peer) =>
        query.send(peer, args, { endsLock: true, isUrgent: true }).then(
            (reply): Vote => ({ node: peer.name, vote: isStored(reply) ? "accepted" : "rejected" }),
            (error): Vote => ({ node: peer.name, vote: "failed", error: nodeError(error) }),
        ),
    );

    const votes = await Promise.all(results);
    const stored = votes.filter(({ vote }) => vote === "accepted").length;
    return 2 * stored > votes.length ? undefined : votes;
}
