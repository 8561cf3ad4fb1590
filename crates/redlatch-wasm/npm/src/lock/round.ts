// A *round* is one command of a lock, sent to several nodes together. This file implements the
// round's timeout, which aborts the requests, and counts its replies for statistics and for
// confirming a release. The votes that decide on the lock itself are counted by the wasm module.
import { type Timer, keepProcess } from "../base/clock.js";
import { type Answer, Op } from "../base/constants.js";
import type { NodeError } from "../base/error.js";
import { timeoutError } from "../base/node-error.js";
import type { Signal } from "../base/node.js";
import type { Platform } from "../base/runtime.js";
import type { Peer } from "../peers/peer.js";

/** Observes how each node votes, for statistics. @internal */
export interface VoteObserver {
    /** Called when a round is sent. The returned recorder receives the nodes' votes. */
    onSent(op: Op): VoteRecorder | undefined;
}

/** @internal */
export interface VoteRecorder {
    onSend(node: number): void;
    vote(node: number, vote: Answer, error: NodeError | undefined): void;
    /** Records that the remaining nodes timed out. */
    end(): void;
}

/** The lock that has sent a round. @internal */
interface Owner {
    busyFor(nodes: number): number;
}

/**
 * A release's timeout is split into this many consecutive timers. A blocked event loop uses up only
 * one of them, which leaves time to read the replies of a node that has no ordered connection.
 */
const RELEASE_STEPS = 8;

/**
 * The options of `Node.send`. The `signal` getter is an own property, so that it survives if a
 * transport spreads the options. All instances use the same getter function, so that they share one
 * object shape.
 */
class SendOptions {
    declare readonly signal: Signal;
    readonly #round: Round;

    constructor(round: Round) {
        this.#round = round;
        Object.defineProperty(this, "signal", { get: this.#signal, enumerable: true });
    }

    /** Read only by the package's own nodes. */
    get timeout(): number {
        return this.#round.timeout;
    }

    get isRelease(): boolean {
        return this.#round.isRelease;
    }

    get isUndone(): boolean {
        return this.#round.isUndone;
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
    /** How many nodes have replied to a release that they deleted the key. */
    hadKey = 0;
    /**
     * Set on a round of acquires or repairs once the lock has sent a release. The round's commands
     * must not be retried after that: a retry would run after the release, and leave a key behind.
     */
    isUndone = false;
    readonly timeout: number;
    readonly #owner: Owner;
    readonly #platform: Platform;
    #options: SendOptions | undefined;
    #controller: AbortController | undefined;
    #timer: Timer | undefined;
    #pending = 0;
    /** Bit mask of the nodes that have yet to reply. */
    #awaited = 0;
    #hasTimedOut = false;
    /** Set while the application waits for the release's outcome. */
    #onChange: (() => void) | undefined;

    constructor(
        owner: Owner,
        platform: Platform,
        op: Op,
        timeout: number,
        recorder: VoteRecorder | undefined,
    ) {
        this.#owner = owner;
        this.#platform = platform;
        this.op = op;
        this.isRelease = op === Op.Release;
        this.timeout = timeout;
        this.recorder = recorder;

        if (recorder) this.#startTimer();
    }

    /** Whether the round has a timer, which may outlast the module's deadline. */
    get isTimed(): boolean {
        return this.#timer !== undefined;
    }

    /**
     * Returns the options for `Node.send`. A node that ignores the signal gets the round itself,
     * which is cheaper. Any other node may spread its options, and so gets `SendOptions`.
     */
    optionsFor(peer: Peer): { readonly signal: Signal } {
        if (!peer.needsSignal()) return this;

        this.#options ??= new SendOptions(this);
        return this.#options;
    }

    /**
     * The signal that aborts when the round times out. Reading it starts the round's timer, unless
     * that is already running.
     */
    get signal(): Signal {
        this.#controller ??= this.#platform.newController();
        this.#startTimer();
        return this.#controller.signal as Signal;
    }

    onSend(node: number, { isOrdered }: Peer): void {
        if (this.isRelease && !isOrdered) this.#startTimer();
        this.#awaited |= 1 << node;
        this.#pending += 1;
        this.recorder?.onSend(node);
    }

    onReply(node: number, vote: Answer, error: NodeError | undefined): void {
        this.#pending -= 1;
        this.#awaited &= ~(1 << node);
        if (this.#pending === 0) clearTimeout(this.#timer);

        this.recorder?.vote(node, vote, error);
        this.#onChange?.();
    }

    /** Calls `callback` as soon as it is known whether `needed` nodes deleted the key in time. */
    onVerdict(needed: number, callback: (isDeleted: boolean) => void): void {
        if (this.#pending > 0) this.#startTimer();
        keepProcess(this.#timer, true);

        this.#onChange = () => {
            const missing = needed - this.hadKey;
            const isUndecided = missing > 0 && missing <= this.#pending && !this.#hasTimedOut;
            if (isUndecided) return;

            this.#onChange = undefined;
            keepProcess(this.#timer, false);
            callback(missing <= 0);
        };
        this.#onChange();
    }

    #startTimer(): void {
        if (this.#timer) return;

        if (this.isRelease) {
            this.#timeOutAfter(RELEASE_STEPS, Math.ceil(this.timeout / RELEASE_STEPS));
        } else {
            // Add a margin for rounding. Node.js 26 counts a timer's delay and its start in whole
            // ms, so it can fire up to 2 ms early (`insert` in `lib/internal/timers.js`). If the
            // requests were aborted before the module's deadline, a wait that has merely run out
            // would be reported as an outage.
            const roundingMs = 2;
            this.#timeOutAfter(1, this.timeout + roundingMs);
        }
    }

    /** Times the round out after `steps` consecutive timers of `ms` each. */
    #timeOutAfter(steps: number, ms: number): void {
        this.#timer = this.#platform.wakeAfter(ms, () => {
            if (steps > 1) return this.#timeOutAfter(steps - 1, ms);

            const busyFor = this.#owner.busyFor(this.#awaited);
            if (busyFor > 0) return this.#timeOutAfter(1, busyFor);

            this.#hasTimedOut = true;
            this.#controller?.abort(timeoutError());
            this.recorder?.end();
            this.#onChange?.();
        });

        keepProcess(this.#timer, !!this.#onChange);
    }
}
