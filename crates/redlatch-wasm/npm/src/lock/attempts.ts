// Admission control for the attempts of one acquire. Each attempt takes a slot in its client's
// window: see client/admission.ts.
//
// The state machine knows nothing of slots: it starts a retry when its timer fires. So this class
// delays the timer until a slot is free.
import { Lane, RESTART_GRACE, SlotUse, WAIT } from "../base/constants.js";
import type { Vote } from "../base/error.js";
import type { Admission, Slot, Window } from "../quorum/window.js";
import type { Call } from "./call.js";

/** Retries keep no order for each lock. */
const ANY_LOCK = { lock: "", isShared: false };

export class Attempts {
    readonly #call: Call;
    /** Until when a retry may be queued for a slot. */
    #deadline: number;
    /** The window of the latest slot. */
    #window: Window;
    #slot: Slot | undefined;
    /** Set while an attempt is in flight. */
    #begunAt: number | undefined;
    #nodeTimeout = 0;
    /** The callback of a timer that has fired, but is held back until a slot is free. */
    #delayedWake: (() => void) | undefined;
    #isOver = false;

    /** Takes over the slot for the first attempt. */
    constructor(call: Call, slot: Slot, wait: number) {
        this.#call = call;
        this.#window = slot.window;
        this.#slot = slot;
        this.#deadline = call.context.clock.performance() + wait;
    }

    /**
     * Notes that an attempt has sent a command. If a node's notification triggered the attempt, the
     * attempt runs without a slot. The node reserves the lock only briefly, so there is no time to
     * wait for a slot.
     */
    noteSent(nodeTimeout: number): void {
        this.#begunAt ??= this.#call.context.clock.performance();
        this.#nodeTimeout = nodeTimeout;
        this.#wakeWithoutSlot();
    }

    /** Ends an attempt. `outageVotes` is set if too few nodes replied. */
    noteVerdict(outageVotes?: readonly Vote[]): void {
        if (this.#slot && this.#begunAt !== undefined) {
            this.#window.noteVerdict(this.#slot, this.#begunAt, this.#nodeTimeout, outageVotes);
        }

        this.#begunAt = undefined;
        this.#freeSlot();
    }

    /**
     * Ends an attempt that the module has postponed after a restart (R23), for which it emits no
     * event. Does nothing if an event has ended the attempt.
     */
    noteWaiting(): void {
        if (this.#begunAt === undefined) return;
        this.noteVerdict();

        // The repetition may overrun the wait, and must not skip the queue for that reason: all
        // postponed attempts are due together.
        const now = this.#call.context.clock.performance();
        this.#deadline = Math.max(this.#deadline, now + WAIT) + RESTART_GRACE;
    }

    /**
     * Frees the slot early, before the attempt has succeeded or failed. Does nothing if `use` is
     * `InFlight`, which means that a majority has yet to reply.
     */
    settle(use: SlotUse): void {
        if (use === SlotUse.InFlight || this.#begunAt === undefined) return;
        if (use === SlotUse.Replied && this.#slot) {
            this.#window.noteVerdict(this.#slot, this.#begunAt, this.#nodeTimeout);
        }
        this.#freeSlot();
    }

    /** Ends the acquire, because its caller has cancelled it, or its wait has ended. */
    cancel(): void {
        this.#window.noteAbandoned();
        this.end();
    }

    /**
     * Ends the acquire. If an attempt is still in flight, it keeps its slot until `settle` frees
     * it.
     */
    end(): void {
        this.#isOver = true;
        this.#wakeWithoutSlot();
        if (this.#begunAt === undefined) this.#freeSlot();
    }

    /**
     * Calls `wake` for a timer that has fired. If the timer may start a retry, `wake` is deferred
     * until a slot is free. The state machine tolerates late timers. `maxQueued` is the time that
     * a job may wait for the slot, and negative for any other lock.
     */
    pace(wake: () => void, maxQueued: number): void {
        const needsNoSlot = this.#isOver || this.#begunAt !== undefined || maxQueued === 0;
        if (needsNoSlot) return wake();

        const proceed = ({ slot }: Admission): void => {
            // Give the slot back if `wake` no longer needs it. While we waited, `#wakeWithoutSlot`
            // may have called it, or a newer timer may have replaced it.
            const isStale = this.#delayedWake !== wake;
            if (isStale) return slot?.window.leave(slot);

            this.#delayedWake = undefined;
            this.#window = slot?.window ?? this.#window;
            this.#slot = slot;
            wake();

            const isSlotUnused = this.#begunAt === undefined;
            if (isSlotUnused) this.#freeSlot();
        };

        this.#delayedWake = wake;
        const { context, names } = this.#call;
        const window = context.windows.of(names);
        const deadline = maxQueued < 0 ? this.#deadline : context.clock.performance() + maxQueued;
        const admission = window.enter(Lane.Retry, ANY_LOCK, Infinity, deadline);
        if (admission instanceof Promise) void admission.then(proceed);
        else proceed(admission);
    }

    /**
     * Runs `#delayedWake` without waiting for a slot. It cannot be dropped, because the module sets
     * no new timer until it has been woken.
     */
    #wakeWithoutSlot(): void {
        if (this.#delayedWake) queueMicrotask(this.#delayedWake);
        this.#delayedWake = undefined;
    }

    #freeSlot(): void {
        const slot = this.#slot;
        this.#slot = undefined;
        slot?.window.leave(slot);
    }
}
