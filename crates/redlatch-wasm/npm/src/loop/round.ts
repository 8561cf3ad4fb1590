// The deadline and the votes of commands that a lock sends together.
import { type Timer, inBackground, wakeAfter } from "../clock.js";
import { type NodeError, overdue } from "../error.js";
import type { Signal } from "../node.js";
import type { Vote as Answer, Op } from "../shared.js";

/** Follows how each node votes, for statistics. @internal */
export interface VoteObserver {
    /** Commands are sent together. The result records the votes of their nodes. */
    onSent(op: Op): VoteRecorder | undefined;
}

/** @internal */
export interface VoteRecorder {
    asked(node: number): void;
    vote(node: number, vote: Answer, error: NodeError | undefined): void;
    /** The others did not answer in time. */
    end(): void;
}

/** Commands that are sent together. */
export class Round {
    readonly op: Op;
    readonly recorder: VoteRecorder | undefined;
    /**
     * What transports are given. The deadline is waited for only if one looks at the signal: not
     * every transport does.
     */
    readonly options: { readonly signal: Signal };
    readonly #timeout: number;
    #controller: AbortController | undefined;
    #timer: Timer | undefined;
    #pending = 0;

    constructor(op: Op, timeout: number, recorder: VoteRecorder | undefined) {
        this.op = op;
        this.#timeout = timeout;
        this.recorder = recorder;
        const round = this;
        this.options = {
            get signal() {
                round.#controller ??= new AbortController();
                round.#start();
                return round.#controller.signal as Signal;
            },
        };
        if (recorder !== undefined) this.#start();
    }

    asked(node: number): void {
        this.#pending += 1;
        this.recorder?.asked(node);
    }

    answered(node: number, vote: Answer, error: NodeError | undefined): void {
        this.#pending -= 1;
        if (this.#pending === 0) clearTimeout(this.#timer);
        this.recorder?.vote(node, vote, error);
    }

    #start(): void {
        if (this.#timer !== undefined) return;
        this.#timer = wakeAfter(this.#timeout, () => {
            this.#controller?.abort(overdue());
            this.recorder?.end();
        });
        inBackground(this.#timer);
    }
}
