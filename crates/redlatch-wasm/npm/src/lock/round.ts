// The deadline and the votes of commands that a lock sends together.
import { type Timer, keepProcess } from "../base/clock.js";
import { type Answer, Op } from "../base/constants.js";
import type { NodeError } from "../base/error.js";
import { overdue } from "../base/node-error.js";
import type { Signal } from "../base/node.js";
import type { Platform } from "../base/runtime.js";
import type { Backlog } from "../peers/backlog.js";
import type { Peer } from "../peers/peer.js";

/** Follows how each node votes, for statistics. @internal */
export interface VoteObserver {
    /** Commands are sent together. The result records the votes of their nodes. */
    onSent(op: Op): VoteRecorder | undefined;
}

/** @internal */
export interface VoteRecorder {
    asked(node: number): void;
    vote(node: number, vote: Answer, error: NodeError | undefined): void;
    /** Records that the remaining nodes did not answer in time. */
    end(): void;
}

/**
 * A release's timeout is split into this many consecutive timers. A blocked event loop uses up only
 * one of them, which leaves time to read the answers.
 */
const RELEASE_STEPS = 8;

/**
 * The options of `Node.send`. The getter is an own property, so that a transport can spread them,
 * and is the same function in all, so that they share their shape.
 */
class SendOptions {
    declare readonly signal: Signal;
    readonly #round: Round;

    constructor(round: Round) {
        this.#round = round;
        Object.defineProperty(this, "signal", { get: this.#signal, enumerable: true });
    }

    /** For the package's own nodes. */
    get timeout(): number {
        return this.#round.timeout;
    }

    get isRelease(): boolean {
        return this.#round.isRelease;
    }

    #signal(): Signal {
        return this.#round.signal;
    }
}

/** Commands that are sent together. */
export class Round {
    readonly op: Op;
    readonly recorder: VoteRecorder | undefined;
    readonly isRelease: boolean;
    /** How many nodes have answered a release by deleting the key. */
    hadKey = 0;
    readonly timeout: number;
    readonly #platform: Platform;
    #options: SendOptions | undefined;
    #controller: AbortController | undefined;
    #timer: Timer | undefined;
    #pending = 0;
    /** The backlogs of the nodes that owe an answer to a release, and answer in order. */
    readonly #backlogs: (Backlog | undefined)[] = [];
    #isOver = false;
    /** Set while the application waits for the verdict. */
    #onChange: (() => void) | undefined;

    constructor(platform: Platform, op: Op, timeout: number, recorder: VoteRecorder | undefined) {
        this.#platform = platform;
        this.op = op;
        this.isRelease = op === Op.Release;
        this.timeout = timeout;
        this.recorder = recorder;
        if (recorder || this.isRelease) this.#start();
    }

    /** The options of `Node.send`. Only nodes that may spread them pay for an own getter. */
    optionsFor(peer: Peer): { readonly signal: Signal } {
        return peer.needsSignal() ? (this.#options ??= new SendOptions(this)) : this;
    }

    /** Starts the timer. That of a release, or of a round with a recorder, runs already. */
    get signal(): Signal {
        this.#controller ??= this.#platform.newController();
        this.#start();
        return this.#controller.signal as Signal;
    }

    asked(node: number, { isOrdered, backlog }: Peer): void {
        if (isOrdered && this.isRelease) this.#backlogs[node] = backlog;
        this.#pending += 1;
        this.recorder?.asked(node);
    }

    answered(node: number, vote: Answer, error: NodeError | undefined): void {
        this.#pending -= 1;
        this.#backlogs[node] &&= undefined;
        if (this.#pending === 0) clearTimeout(this.#timer);
        this.recorder?.vote(node, vote, error);
        this.#onChange?.();
    }

    /** Calls back as soon as it is clear whether `needed` nodes delete the key in time. */
    onVerdict(needed: number, callback: (isDeleted: boolean) => void): void {
        keepProcess(this.#timer, true);
        this.#onChange = () => {
            const missing = needed - this.hadKey;
            if (missing > 0 && missing <= this.#pending && !this.#isOver) return;
            this.#onChange = undefined;
            keepProcess(this.#timer, false);
            callback(missing <= 0);
        };
        this.#onChange();
    }

    #start(): void {
        if (this.#timer) return;
        if (this.isRelease) this.#wait(RELEASE_STEPS, Math.ceil(this.timeout / RELEASE_STEPS));
        // Node rounds down the delay and its start. An early abort would end a wait as an outage.
        else this.#wait(1, this.timeout + 2);
    }

    #wait(steps: number, ms: number): void {
        const before = this.#backlogs.map((backlog) => backlog?.answers);
        this.#timer = this.#platform.wakeAfter(ms, () => {
            // A node that answers the commands before this one is not late: the client has sent
            // more than it can read in time.
            const isMoving = this.#backlogs.some(
                (it, node) => it && it.answers > (before[node] ?? Infinity),
            );
            if (isMoving) return this.#wait(2, this.timeout / 2);
            if (steps > 1) return this.#wait(steps - 1, ms);
            this.#isOver = true;
            this.#controller?.abort(overdue());
            this.recorder?.end();
            this.#onChange?.();
        });
        keepProcess(this.#timer, !!this.#onChange);
    }
}
