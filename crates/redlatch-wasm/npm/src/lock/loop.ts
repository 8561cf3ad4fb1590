// The callbacks of the wasm module for one lock: `Loop` in src/npm/imports.rs. The module decides,
// and this class passes each decision to the part that carries it out: the `Acquisition` until the
// lock is granted, and the `Hold` from then on.
import { keepProcess } from "../base/clock.js";
import {
    type Answer,
    EventKind,
    HELD_LONG,
    Input,
    Op,
    Setting,
    type SlotUse,
} from "../base/constants.js";
import { type NodeError, type Vote, quoted } from "../base/error.js";
import { warn } from "../base/events.js";
import { throwIfProblem } from "../base/problem.js";
import { decode, encodeAll } from "../base/text.js";
import type { Output } from "../base/wasm.js";
import type { Peer } from "../peers/peer.js";
import { voteOf, warnOfOtherList } from "../quorum/votes.js";
import { forgetAbandoned, unwatchTimer, watchTimer } from "./abandoned.js";
import type { Acquisition } from "./acquisition.js";
import type { Call, Job } from "./call.js";
import { Hold } from "./hold.js";

export class LockLoop implements Output {
    readonly hold: Hold;
    /** Set from the start of an acquire until its grant. */
    acquisition: Acquisition | undefined;
    readonly #names: readonly string[];
    readonly #job: Job | undefined;
    /** The nodes' responses, collected for the next event. */
    #votes: Vote[] = [];

    /** Opens the lock in the module, which checks its names and settings. */
    constructor(call: Call) {
        const { context, names, settings, extras } = call;
        this.#names = names;
        this.#job = extras.run?.job;
        if (extras.run) settings[Setting.Waited] = context.clock.performance() - extras.run.since;
        this.hold = new Hold(call);
        const { sender } = this.hold;

        forgetAbandoned();
        const lock = context.core.open(this, encodeAll(names, context.keyPrefix), settings);
        // A negative result is a negated `Problem` code. If the problem has a message, the module
        // has passed it to `receive`, which stored it in `sender.args`.
        if (lock < 0) throwIfProblem(-lock, sender.args[0]);
        sender.lock = lock;
        this.#job?.batch?.add(this.hold);
        context.restarts?.addLock();
    }

    /** Receives the arguments of the commands that `send` sends next. */
    receive(json: Uint8Array): void {
        this.hold.sender.args = JSON.parse(decode(json));
    }

    send(id: number, node: number, op: Op, timeout: number): void {
        if (op === Op.Acquire) this.acquisition?.noteSent(timeout);
        this.hold.send(id, node, op, timeout);
    }

    read(number: number, nodes: number, timeout: number): void {
        this.#job?.read(this.hold, number, nodes, timeout);
    }

    mark(nodes: number, timeout: number, isUrgent: boolean): void {
        this.#job?.mark(this.hold, nodes, timeout, isUrgent);
    }

    repliedAt(node: number): number {
        return this.hold.sender.repliedAt(node);
    }

    probe(node: number): void {
        this.hold.context.nodes[node]?.probe();
    }

    /** Receives one node's vote for the next event. The module reports the nodes in order. */
    response(answer: Answer, remaining: number, error: NodeError | undefined): void {
        const peer = this.hold.context.nodes[this.#votes.length] as Peer;
        this.#votes.push(voteOf(peer, answer, remaining, error));
    }

    /** Receives the fence and the token of a granted lock. */
    lease(fence: number, token: Uint8Array): void {
        this.hold.fence = fence;
        this.hold.token = decode(token);
    }

    event(kind: EventKind, time: number): void {
        const votes = this.#votes;
        this.#votes = [];

        this.acquisition?.handleEvent(kind, votes, time);
        if (kind === EventKind.Granted) this.acquisition = undefined;
        this.hold.handleEvent(kind, votes, time);
    }

    /** Warns of a holder that has a different node list. */
    otherList(count: number, common: number): void {
        warnOfOtherList(this.hold.context, count, common);
    }

    longHold(): void {
        warn(`the lock on ${quoted(this.hold.label)} ${HELD_LONG}; \`renewUpTo\` sets a limit`);
    }

    lateReply(nodeTimeout: number): void {
        this.hold.context.windows.of(this.#names).noteLateReply(nodeTimeout);
    }

    /**
     * Replaces the lock's timer. If the timer starts a retry of an acquire, its callback may have
     * to wait for a slot: see `Attempts.pace`.
     */
    wakeAfter(ms: number): void {
        const { context, lifetime, sender } = this.hold;
        clearTimeout(lifetime.timer);

        const wake = (): void => {
            const batch = this.#job?.batch;
            if (batch && sender.lock !== undefined && context.core.is_request_due(sender.lock)) {
                for (const job of batch) job.sender.input(Input.Hasten);
            }
            this.hold.wake();
        };
        lifetime.timer = context.platform.wakeAfter(ms, () => {
            if (!this.acquisition || sender.lock === undefined) return wake();
            this.acquisition.attempts.pace(wake, context.core.max_queued(sender.lock));
        });
        watchTimer(this.hold, ms);
    }

    /**
     * Runs when the module has processed an input, and emitted all its commands and events.
     * `isQuiet` means that no reply is pending, and `isOver` that the module has closed the lock.
     * `isWaiting` means that an acquire is between two attempts.
     */
    afterInput(isQuiet: boolean, isOver: boolean, isWaiting: boolean, slotUse: SlotUse): void {
        const { hold } = this;
        hold.sender.round = undefined;
        if (isWaiting) this.acquisition?.attempts.noteWaiting();
        this.acquisition?.attempts.settle(slotUse);

        if (isQuiet || isOver) {
            this.acquisition?.endCleanup();
            hold.lifetime.endCleanup();
        }

        if (!isOver) {
            const shouldAbandon = isQuiet && hold.context.platform.skipsLateReleases;
            // A program that ends without a release must still delete the keys that its lost lock
            // keeps (R23), or they could block other clients for a ttl.
            const keepsKeys =
                !isQuiet && !hold.isHeld && hold.loss !== undefined && !hold.sender.hasReleased;
            if (!shouldAbandon)
                return keepProcess(hold.lifetime.timer, hold.isAwaited || keepsKeys);
            hold.sender.input(Input.Forget);
        }

        this.#job?.batch?.delete(hold);
        hold.dropState();
        unwatchTimer(hold);
        hold.lifetime.settle();
    }
}
