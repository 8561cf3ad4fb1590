// Records on the nodes that a job is done. The core's `Marking` decides which nodes get the *mark*
// in each round, which are *filled* with it, and when to stop.
import { ignore } from "../base/abort.js";
import { ASK_TIMEOUT, MarkEnd, NOT_MARKED, PAUSE } from "../base/constants.js";
import { LostError, quoted } from "../base/error.js";
import { warn } from "../base/events.js";
import { nodeError } from "../base/node-error.js";
import type { LockOptions } from "../base/options.js";
import { encode } from "../base/text.js";
import { type Core, withOutput } from "../base/wasm.js";
import { keepAlive } from "../lock/lifetime.js";
import type { Lock } from "../lock/lock.js";
import { Query } from "../peers/query.js";
import type { Peer } from "../peers/peer.js";
import type { Context } from "../quorum/context.js";
import { type Step, borrowCore, nextStep } from "./shared.js";

/**
 * Replaces the lock by the mark that its job is done, for `keep` ms. Rejects if the lock turns out
 * to be lost. @internal
 */
export async function markDone(lock: Lock, keep: number, options: LockOptions): Promise<void> {
    const { hold, resources } = lock;
    const remaining = lock.remaining();
    const onProbation = hold.onProbation();
    if (remaining > 0) hold.detach();
    // If the lock was lost, `release` rejects with the `LostError` once the remaining keys are
    // released.
    if (hold.loss) return hold.release();

    const mark = new Mark(lock, keep, remaining, onProbation, options.nodeTimeout);
    if (remaining === 0) {
        const isMarked = await mark.afterRelease();
        if (!isMarked) reportUnmarked(lock, mark);
        return;
    }

    // The caller waits for the first rounds, and the others continue in the background.
    const foreground = mark.run({ isAwaited: true });
    const background = foreground
        .then(() => mark.run({ isAwaited: false }))
        .then(() => mark.finish());
    const isKeptAlive = keepAlive(options.waitUntil, background);

    const end = await foreground;
    // A majority may have replied while other nodes are still storing the mark. Wait briefly for
    // those nodes, unless `waitUntil` keeps their commands alive. The process may exit next, and
    // the mark has to survive the failure of a node.
    if (!isKeptAlive) await mark.waitForSlowerNodes();

    if (end === MarkEnd.Lost) {
        hold.publishEvent("lost", { loss: "gone" });
        // With `releaseInBackground`, warn as well, because no caller receives the error below.
        if (options.releaseInBackground) reportUnmarked(lock, mark);
        throw new LostError(quoted(resources), [], "gone");
    }

    hold.publishEvent("released");
    if (end === MarkEnd.Unconfirmed) reportUnmarked(lock, mark);
}

function reportUnmarked({ hold, resources }: Lock, { errors }: Mark): void {
    hold.publishEvent("not-marked");
    warn([`redlatch: job ${quoted(resources)} ${NOT_MARKED}`, ...errors.values()].join("; "));
}

/** Sends the commands of one `Marking`. */
class Mark {
    /**
     * The error message of each node whose latest command failed, prefixed with the node's name.
     */
    readonly errors = new Map<Peer, string>();
    readonly #context: Context;
    readonly #core: Core;
    readonly #lock: Lock;
    readonly #timeout: number;
    readonly #begunAt: number;
    /**
     * The ms since the marking began. It is never less than the sum of the delays, so that the
     * rounds end even if the clock is frozen.
     */
    #elapsed = 0;
    /** The commands in flight. */
    readonly #pending = new Set<Promise<void>>();
    /** Ends the wait for the current round, with its `MarkEnd` or -1. */
    #endRound: (end: number) => void = ignore;

    constructor(lock: Lock, keep: number, validity: number, onProbation: number, nodeTimeout = 0) {
        this.#context = lock.hold.context;
        this.#core = borrowCore(this.#context);
        this.#lock = lock;
        this.#timeout = Math.max(nodeTimeout, ASK_TIMEOUT);
        this.#begunAt = this.#context.clock.performance();
        this.#core.marking(keep, validity, this.#context.isHttp, onProbation, this.#timeout);
    }

    /**
     * Sends rounds until the core returns a `MarkEnd`. With `isAwaited`, the caller is waiting, and
     * the core stops sooner.
     */
    async run({ isAwaited }: { isAwaited: boolean }): Promise<MarkEnd> {
        for (;;) {
            const round = nextStep((it) => this.#core.mark_step(it, this.#elapsed, isAwaited));
            const [end, delay] = round;
            if (end >= 0) return end;

            if (delay > 0) await this.#context.platform.sleep(delay, isAwaited);
            await this.#runRound(round, false);
            this.#elapsed = Math.max(this.#elapsed + delay, this.#sinceBegin());
        }
    }

    /** Waits for the commands in flight, and returns the `Core` to its pool. */
    async finish(): Promise<void> {
        await this.#settled();
        this.#context.idleCores.push(this.#core);
    }

    /**
     * Waits for the commands in flight, but at most `PAUSE`, so that a hung node does not delay
     * each job by a whole timeout.
     */
    waitForSlowerNodes(): Promise<void> {
        return new Promise((resolve) => {
            const timer = this.#context.platform.wakeAfter(PAUSE, resolve);
            void this.#settled().then(() => {
                clearTimeout(timer);
                resolve();
            });
        });
    }

    /**
     * Stores the mark if the job's own work has released the lock, or has handed it over. The token
     * is then not ours to replace, so the mark is written with `SET NX`. Resolves to `true` if a
     * majority of the nodes was still free, and has stored the mark.
     */
    async afterRelease(): Promise<boolean> {
        await this.#lock.hold.release().catch(ignore);
        const round = nextStep((steps) => this.#core.mark_step(steps, this.#sinceBegin(), true));
        const end = await this.#runRound(round, true);
        await this.finish();
        return end === MarkEnd.Stored;
    }

    /** Resolves when the result is decided, or every node has replied or timed out. */
    #runRound(round: Step, isFill: boolean): Promise<number> {
        return new Promise((resolve) => {
            this.#endRound = resolve;
            this.#send(round, isFill);
            this.#advance();
        });
    }

    /** Records any reply of `node`, sends the fills that are due, and ends a round that is over. */
    #advance(node = -1, isStored = false): void {
        const isLast = this.#pending.size === 0;
        const fills = nextStep((steps) =>
            this.#core.mark_reply(steps, node, isStored, this.#sinceBegin(), isLast),
        );
        this.#send(fills, true);

        const [end] = fills;
        if (end >= 0 || this.#pending.size === 0) this.#endRound(end);
    }

    #send([, , nodes, ttl]: Step, isFill: boolean): void {
        if (nodes === 0) return;

        const query = new Query(this.#context, this.#timeout);
        for (const [index, node] of this.#context.nodes.entries()) {
            if (!(nodes & (1 << index))) continue;
            const command = this.#store(query, node, ttl, isFill).then((isStored) => {
                this.#pending.delete(command);
                this.#advance(isStored === undefined ? -1 : index, isStored);
            });
            this.#pending.add(command);
        }
    }

    /** Resolves to whether the node has the mark, or to `undefined` if the reply does not count. */
    async #store(
        query: Query,
        node: Peer,
        ttl: number,
        isFill: boolean,
    ): Promise<boolean | undefined> {
        const { hold, resources } = this.#lock;
        const key = encode(this.#context.keyPrefix + resources[0]);
        const [, command = []] = withOutput((output) =>
            this.#core.mark_command(output, key, encode(hold.token), ttl, isFill),
        );

        try {
            // A node that hangs stores its first mark when it resumes.
            const isUrgent = isFill || !this.errors.has(node);
            const reply = await query.send(node, command, { endsLock: true, isUrgent });
            this.errors.delete(node);
            // Don't report a rejected fill, or the core would repeat those of `afterRelease`.
            return isFill ? Boolean(reply) || undefined : `${reply}` === "1";
        } catch (error) {
            this.errors.set(node, `${node.name}: ${nodeError(error).message}`);
            return undefined;
        }
    }

    async #settled(): Promise<void> {
        while (this.#pending.size > 0) await Promise.all(this.#pending);
    }

    #sinceBegin(): number {
        return this.#context.clock.performance() - this.#begunAt;
    }
}
