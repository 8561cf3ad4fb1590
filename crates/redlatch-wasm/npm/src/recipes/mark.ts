// Records on the nodes that a job is done. The core's `Marking` decides when to send another round,
// and when to stop.
//
// The winner of a run replaces its token by a *mark*, in rounds, until a majority has stored the
// mark. A node that does not have the token rejects the mark. That node is then *filled*: it gets
// the mark by `SET NX`. The winner often has its token on only a bare majority, and without the
// fills, the failure of one of those nodes would leave the mark on a minority.
import { ignore } from "../base/abort.js";
import { ASK_TIMEOUT, LATE_TIMER, MarkEnd, NOT_MARKED, PAUSE } from "../base/constants.js";
import { LostError, quoted } from "../base/error.js";
import { warn } from "../base/events.js";
import { nodeError } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import type { LockOptions } from "../base/options.js";
import { encode } from "../base/text.js";
import { withOutput } from "../base/wasm.js";
import { keepAlive } from "../lock/lifetime.js";
import type { Lock } from "../lock/lock.js";
import { query } from "../peers/query.js";
import type { Peer } from "../peers/peer.js";
import type { Context } from "../quorum/context.js";
import { type Step, nextStep } from "./shared.js";

/** The core returns this in place of a `MarkEnd` if another round is due. */
const UNFINISHED = -1;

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
    const foreground = mark.begin().then(() => mark.run({ isAwaited: true }));
    const background = foreground
        .then(() => mark.run({ isAwaited: false }))
        .then(() => mark.settled());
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

/** The progress of storing one mark on the nodes. */
class Mark {
    /**
     * The error message of each node whose latest command failed, prefixed with the node's name.
     */
    readonly errors = new Map<Peer, string>();
    readonly #context: Context;
    readonly #lock: Lock;
    readonly #keep: number;
    /** For how many ms the lock was still held when the marking began. */
    #validity: number;
    readonly #timeout: number;
    #begunAt: number;
    /**
     * The ms since the marking began. It is never less than the sum of the delays, so that the
     * rounds end even if the clock is frozen.
     */
    #elapsed = 0;
    #rounds = 0;
    /** Bit masks of the nodes that have stored the mark, and of the nodes that have rejected it. */
    #stored = 0;
    #rejected = 0;
    /** See `Marking::on_probation` in the core. */
    #onProbation: number;
    /** The commands of the latest round. */
    #replies: Promise<void>[] = [];
    /** For each node that `#fillRejecting` has sent a `SET NX`, the promise of that command. */
    readonly #fills: Promise<unknown>[] = [];

    constructor(lock: Lock, keep: number, validity: number, onProbation: number, nodeTimeout = 0) {
        this.#context = lock.hold.context;
        this.#lock = lock;
        this.#keep = keep;
        this.#validity = validity;
        this.#onProbation = onProbation;
        this.#timeout = Math.max(nodeTimeout, ASK_TIMEOUT);
        this.#begunAt = this.#context.clock.performance();
    }

    /**
     * Sends the first round. If a Worker's clock was frozen during the job, the round's commands
     * time out immediately: see "A Worker's clock" in base/clock.ts. In that case, the count of
     * rounds and the elapsed time start again from 0. Otherwise the core would stop retrying, and
     * the job would stay unmarked.
     */
    async begin(): Promise<void> {
        const [, , ttl] = this.#nextStep(0, true);
        await this.#sendRound(ttl);

        const elapsed = this.#context.clock.performance() - this.#begunAt;
        const hasReply = (this.#stored | this.#rejected) !== 0;
        if (!hasReply && elapsed > this.#timeout + LATE_TIMER) {
            this.#rounds = 0;
            // Leave at least 1 ms of validity. With none, `#outcome` would return `Unconfirmed` at
            // the next round's first reply, before enough nodes have replied to show a loss.
            this.#validity = Math.max(this.#validity - elapsed, 1);
            this.#begunAt += elapsed;
        }
    }

    /**
     * Sends further rounds until the core returns a `MarkEnd`. With `isAwaited`, the caller is
     * waiting, and the core stops sooner.
     */
    async run({ isAwaited }: { isAwaited: boolean }): Promise<MarkEnd> {
        const { clock, platform } = this.#context;
        for (;;) {
            this.#elapsed = Math.max(this.#elapsed, clock.performance() - this.#begunAt);
            const [end, delay, ttl] = this.#nextStep(this.#elapsed, isAwaited);
            if (end >= 0) return end;

            if (delay > 0) await platform.sleep(delay, isAwaited);
            this.#elapsed += delay;
            await this.#sendRound(ttl);
        }
    }

    /** Resolves when every node has replied or timed out. */
    async settled(): Promise<void> {
        await Promise.allSettled(this.#replies);
        this.#fillRejecting(true);
        await Promise.all(this.#fills);
    }

    /**
     * Like `settled`, but waits at most `PAUSE`, so that a hung node does not delay each job by a
     * whole timeout.
     */
    waitForSlowerNodes(): Promise<void> {
        return new Promise((resolve) => {
            const timer = this.#context.platform.wakeAfter(PAUSE, resolve);
            void this.settled().then(() => {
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
        await Promise.all(this.#context.nodes.map((_, node) => this.#fill(node)));
        return this.#outcome() === MarkEnd.Stored;
    }

    /**
     * Sends the mark by `SET NX` to each node that has rejected it. Does nothing until the replies
     * rule out that the lock was lost: see `Marking::may_fill` in the core.
     */
    #fillRejecting(isRoundOver: boolean): void {
        const { core, nodes } = this.#context;
        if (!core.may_fill(this.#stored, this.#rejected, this.#onProbation, isRoundOver)) return;
        this.#onProbation = 0;

        for (const node of nodes.keys()) {
            const hasRejected = (this.#rejected >> node) & 1;
            if (hasRejected) this.#fills[node] ??= this.#fill(node);
        }
    }

    async #fill(node: number): Promise<void> {
        const { clock, nodes } = this.#context;
        const ttl = Math.max(Math.floor(this.#keep - clock.performance() + this.#begunAt), 1);

        const reply = await this.#send(nodes[node] as Peer, ttl, true).catch(ignore);
        if (reply) this.#stored |= 1 << node;
    }

    /** Returns the `MarkEnd` that follows from the replies so far, or `UNFINISHED`. */
    #outcome(): number {
        const [end] = this.#nextStep(0, false);
        return end;
    }

    /** Returns a `MarkEnd`, or else `UNFINISHED` with the delay and the ttl of the next round. */
    #nextStep(elapsed: number, isAwaited: boolean): Step {
        const { core, isHttp } = this.#context;
        return nextStep((steps) =>
            core.mark_step(
                steps,
                this.#keep,
                this.#validity,
                isHttp,
                this.#rounds,
                this.#stored,
                this.#rejected,
                this.#onProbation,
                elapsed,
                isAwaited,
            ),
        );
    }

    /**
     * Sends one round. Resolves when the result is clear, or every node has replied or timed out.
     */
    #sendRound(ttl: number): Promise<void> {
        this.#rounds += 1;
        return new Promise((resolve) => {
            this.#replies = this.#context.nodes.map(async (node, index) => {
                const bit = 1 << index;
                const hasReplied = (this.#stored | this.#rejected) & bit;
                if (hasReplied) return;

                const isStored = `${await this.#send(node, ttl, false)}` === "1";
                if (isStored) this.#stored |= bit;
                else this.#rejected |= bit;

                this.#fillRejecting(false);
                if (this.#outcome() !== UNFINISHED) resolve();
            });

            void this.settled().then(resolve);
        });
    }

    #send(node: Peer, ttl: number, isFill: boolean): Promise<Reply> {
        const { core, keyPrefix } = this.#context;
        const { hold, resources } = this.#lock;
        const key = encode(keyPrefix + resources[0]);
        const [, command = []] = withOutput((output) =>
            core.mark_command(output, key, encode(hold.token), ttl, isFill),
        );

        const reply = query(node, command, this.#timeout, { endsLock: true });
        reply.then(
            () => this.errors.delete(node),
            (error) => this.errors.set(node, `${node.name}: ${nodeError(error).message}`),
        );
        return reply;
    }
}
