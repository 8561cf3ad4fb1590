// Limits the attempts of one acquire to the slots in its client's windows.
//
// A *window* bounds the attempts that a client has under way. An attempt takes one of its *slots*,
// and gives it back with its result. The wasm module knows nothing of that: it starts a retry when
// its timer fires, so this class delays the timer until a slot is free.
import type { Vote } from "../base/error.js";
import type { Context } from "../quorum/context.js";
import type { Admission, Window } from "../quorum/window.js";

export class Attempts {
    readonly #context: Context;
    readonly #giveUpAt: number;
    /** The window in which the acquire has a slot. */
    #window: Window | undefined;
    /** Set while an attempt is under way. */
    #begunAt: number | undefined;
    #nodeTimeout = 0;
    /** The callback of a timer that waits for a slot. */
    #delayedWake: (() => void) | undefined;
    #isOver = false;

    /** Takes over the slot for the first attempt. */
    constructor(context: Context, window: Window, wait: number) {
        this.#context = context;
        this.#window = window;
        this.#giveUpAt = context.clock.performance() + wait;
    }

    /**
     * Notes that an attempt has sent a command. If a node's notification has started the attempt,
     * it has no slot: the node reserves the lock too briefly to wait for one.
     */
    noteSent(nodeTimeout: number): void {
        this.#begunAt ??= this.#context.clock.performance();
        this.#nodeTimeout = nodeTimeout;
        this.#wakeWithoutSlot();
    }

    /** Ends an attempt. It has `outageVotes` if too few nodes answered. */
    noteVerdict(outageVotes?: readonly Vote[]): void {
        if (this.#begunAt !== undefined) {
            this.#window?.noteVerdict(this.#begunAt, this.#nodeTimeout, outageVotes);
        }

        this.#begunAt = undefined;
        this.#freeSlot();
    }

    /** Ends the acquire. */
    end(): void {
        this.#isOver = true;
        this.#wakeWithoutSlot();
        this.#freeSlot();
    }

    /**
     * Calls `wake` for a timer that has fired. If that may begin a retry, it waits for a slot.
     * To the state machine, the timer is merely late.
     */
    pace(wake: () => void): void {
        const needsNoSlot = this.#isOver || this.#begunAt !== undefined;
        if (needsNoSlot) return wake();

        const proceed = ({ window }: Admission): void => {
            // The timer may have been delivered or replaced during the wait.
            const isStale = this.#delayedWake !== wake;
            if (isStale) return window?.leave();

            this.#delayedWake = undefined;
            this.#window = window;
            wake();

            const isSlotUnused = this.#isOver || this.#begunAt === undefined;
            if (isSlotUnused) this.#freeSlot();
        };

        this.#delayedWake = wake;
        const admission = this.#context.retryWindow.current.enter(Infinity, this.#giveUpAt);
        if (admission instanceof Promise) void admission.then(proceed);
        else proceed(admission);
    }

    /** Delivers a delayed timer now. The module sets no new timer until it receives this one. */
    #wakeWithoutSlot(): void {
        if (this.#delayedWake) queueMicrotask(this.#delayedWake);
        this.#delayedWake = undefined;
    }

    #freeSlot(): void {
        this.#window?.leave();
        this.#window = undefined;
    }
}
