// Admission control: a client's slots, and the calls that are queued for them. The module's
// `Policy` makes the decisions: `load.rs` of the core has the rules, and `load/window.rs` is this
// file's Rust counterpart.
import { onAbort } from "../base/abort.js";
import { type TimeSource, type Timer, wakeAfter } from "../base/clock.js";
import {
    FRESH,
    Lane,
    type Link,
    MAX_ADMISSION,
    Pick,
    SWEEP_INTERVAL,
    WindowInput,
} from "../base/constants.js";
import type { Vote } from "../base/error.js";
import type { Signal } from "../base/node.js";
import type { Core } from "../base/wasm.js";

/** A permit for one attempt, which must be returned to its window. @internal */
export interface Slot {
    readonly window: Window;
    readonly lane: Lane;
    /** How many slots were in use when this slot was taken, including this one. */
    readonly inFlight: number;
}

/** The result of waiting for a slot. @internal */
export interface Admission {
    readonly slot?: Slot;
    /** For how many ms of the wait the nodes were unavailable. */
    readonly outage: number;
    /** The replies to the latest attempt, if an outage ended the wait. */
    readonly votes?: readonly Vote[];
}

/** @internal */
interface Waiter {
    readonly lane: Lane;
    readonly lock: string;
    readonly queuedAt: number;
    /** From this time on, no other call may overtake it. */
    readonly dueAt: number;
    /**
     * The window's running total of outage time when the call arrived. The call's own `outage` is
     * the growth of that total since.
     */
    readonly outageBefore: number;
    readonly maxOutage: number;
    readonly deadline: number;
    resolve(admission: Admission): void;
    forgetSignal(): void;
}

/** The waiters of one lane, oldest first. */
class Queue extends Set<Waiter> {
    /** This iterator is reused, because a new one would have to skip all deleted waiters. */
    readonly #order = this.values();
    #oldest: Waiter | undefined;

    get oldest(): Waiter | undefined {
        if (this.size === 0) return undefined;
        if (!this.has(this.#oldest as Waiter)) this.#oldest = this.#order.next().value;
        return this.#oldest;
    }
}

export class Window {
    readonly #clock: TimeSource;
    readonly #core: Core;
    /** The id of this window's policy in the module. */
    readonly #id: number;
    /** Caches the policy's limit, so that taking a free slot needs no call into the module. */
    #limit: number;
    readonly #used: [number, number] = [0, 0];

    readonly #lanes = [new Queue(), new Queue()] as const;
    /** The number of queued first attempts for each lock that has any. */
    readonly #perLock = new Map<string, number>();
    /**
     * The calls that may overtake older calls, oldest first. A recently queued first attempt
     * qualifies if no other first attempt for the same lock was queued ahead of it. Calls are added
     * only while `#isAbandoned` is set. An entry may be stale: its call may have left the queue.
     */
    #fresh: Waiter[] = [];
    /**
     * Whether a caller has cancelled its acquire since the queue was last empty. If so, new calls
     * may overtake the queue, because the oldest calls are probably about to be cancelled too.
     */
    #isAbandoned = false;
    #timer: Timer | undefined;
    /**
     * The votes of the latest attempt that failed because too few nodes replied. Queued calls
     * report them if the outage ends their wait.
     */
    #outageVotes: readonly Vote[] | undefined;
    /** Whether too few nodes replied to the latest attempt. */
    #hasFailed = false;

    constructor(clock: TimeSource, core: Core, id: number, link: Link) {
        this.#clock = clock;
        this.#core = core;
        this.#id = id;
        this.#limit = core.open_window(id, link);
    }

    get isIdle(): boolean {
        return this.#inFlight === 0;
    }

    /**
     * Takes a slot for a call of this `lock`, and waits if none is free. The wait ends without a
     * slot at the `deadline`, when the signal aborts, or when the nodes have been unavailable for
     * `maxOutage` ms. Even with a later `deadline`, the wait lasts at most `MAX_ADMISSION` ms.
     */
    enter(
        lane: Lane,
        lock: string,
        maxOutage: number,
        deadline = Infinity,
        signal?: Signal,
    ): Admission | Promise<Admission> {
        if (signal?.aborted) return { outage: 0 };
        if (!this.#hasQueue && this.#hasRoom(lane)) return { slot: this.#take(lane), outage: 0 };

        return new Promise((resolve) => {
            const now = this.#clock.performance();
            const waiter: Waiter = {
                lane,
                lock,
                queuedAt: now,
                dueAt: now + this.#core.max_overtaken(Math.min(maxOutage, deadline - now)),
                outageBefore: this.#core.outage_time(this.#id, now),
                maxOutage,
                deadline: Math.min(deadline, now + MAX_ADMISSION),
                resolve,
                forgetSignal: onAbort(signal, () => {
                    this.#dismiss(waiter, { outage: 0 });
                    this.noteAbandoned();
                }),
            };

            this.#push(waiter);
            this.#admit();
        });
    }

    /** Records the result of an attempt. `outageVotes` is set if too few nodes replied. */
    noteVerdict(
        { inFlight }: Slot,
        sentAt: number,
        nodeTimeout: number,
        outageVotes?: readonly Vote[],
    ): void {
        const isLimited = this.#lanes[Lane.First].size > 0;
        const reply = isLimited ? WindowInput.LimitedReply : WindowInput.Reply;

        this.#hasFailed = outageVotes !== undefined;
        this.#outageVotes = outageVotes ?? this.#outageVotes;
        this.#input(outageVotes ? WindowInput.Failure : reply, nodeTimeout, sentAt, inFlight);
    }

    /** Records a reply that has missed its node timeout. */
    noteLateReply(nodeTimeout: number): void {
        if (this.#hasFailed) this.#input(WindowInput.LateReply, nodeTimeout);
    }

    /** Records that a caller has cancelled its acquire. */
    noteAbandoned(): void {
        if (!this.#hasQueue) return;
        this.#isAbandoned = true;
        this.#input(WindowInput.Abandoned);
    }

    /** Gives a slot back, and passes the free slots to queued calls. */
    leave({ lane }: Slot): void {
        this.#used[lane] -= 1;
        this.#admit();
    }

    get #inFlight(): number {
        return this.#used[Lane.First] + this.#used[Lane.Retry];
    }

    get #hasQueue(): boolean {
        return this.#lanes[Lane.First].size + this.#lanes[Lane.Retry].size > 0;
    }

    #hasRoom(lane: Lane): boolean {
        if (this.#hasFailed && this.isIdle) this.#input(WindowInput.Idle);

        const isFirst = lane === Lane.First;
        if (isFirst && this.#inFlight < this.#limit) return true;
        return (
            this.#core.next_call(this.#id, ...this.#used, isFirst, !isFirst, false) !== Pick.Nothing
        );
    }

    #take(lane: Lane): Slot {
        this.#used[lane] += 1;
        return { window: this, lane, inFlight: this.#inFlight };
    }

    #input(input: WindowInput, nodeTimeout = 0, sentAt = 0, inFlight = 0): void {
        const now = this.#clock.performance();
        this.#limit = this.#core.window_input(this.#id, input, now, nodeTimeout, sentAt, inFlight);
    }

    #push(waiter: Waiter): void {
        if (!this.#hasQueue) this.#sweepSoon();
        this.#lanes[waiter.lane].add(waiter);
        if (waiter.lane !== Lane.First) return;

        const ahead = this.#perLock.get(waiter.lock) ?? 0;
        this.#perLock.set(waiter.lock, ahead + 1);
        if (ahead === 0 && this.#isAbandoned) this.#fresh.push(waiter);
    }

    #admit(): void {
        while (this.#hasQueue) {
            const now = this.#clock.performance();
            const waiter = this.#next(now);
            if (!waiter) return;

            const outage = this.#core.outage_time(this.#id, now) - waiter.outageBefore;
            this.#dismiss(waiter, { slot: this.#take(waiter.lane), outage });
        }
    }

    /**
     * Returns the queued call that should get the next slot, or `undefined` if none may start now.
     */
    #next(now: number): Waiter | undefined {
        const [first, retry] = [this.#lanes[Lane.First].oldest, this.#lanes[Lane.Retry].oldest];
        const isAnyDue = now >= Math.min(first?.dueAt ?? Infinity, retry?.dueAt ?? Infinity);

        const fresh = this.#fresh;
        while (fresh.length > 0 && !this.#isFresh(fresh.at(-1) as Waiter, now)) fresh.pop();
        const mayOvertake = fresh.length > 0 && !isAnyDue;

        switch (this.#core.next_call(this.#id, ...this.#used, !!first, !!retry, mayOvertake)) {
            case Pick.OldestFirst:
                return first;
            case Pick.OldestRetry:
                return retry;
            case Pick.Newest:
                return fresh.pop();
        }
    }

    #isFresh(waiter: Waiter, now: number): boolean {
        return now < waiter.queuedAt + FRESH && this.#lanes[Lane.First].has(waiter);
    }

    #dismiss(waiter: Waiter, admission: Admission): void {
        const { lane, lock } = waiter;
        this.#lanes[lane].delete(waiter);
        if (lane === Lane.First) {
            const others = (this.#perLock.get(lock) as number) - 1;
            if (others > 0) this.#perLock.set(lock, others);
            else this.#perLock.delete(lock);
        }

        if (!this.#hasQueue) {
            clearTimeout(this.#timer);
            if (this.#isAbandoned) this.#input(WindowInput.Drained);
            this.#isAbandoned = false;
            this.#fresh = [];
        }

        waiter.forgetSignal();
        waiter.resolve(admission);
    }

    /**
     * Periodically fails the calls that have timed out. All queued calls share one timer, because
     * there may be 100,000 of them.
     */
    #sweepSoon(): void {
        this.#timer = wakeAfter(SWEEP_INTERVAL, () => {
            this.#sweepSoon();

            const now = this.#clock.performance();
            const totalOutage = this.#core.outage_time(this.#id, now);
            const votes = this.#core.is_in_outage(this.#id, now) ? this.#outageVotes : undefined;
            this.#fresh = this.#fresh.filter((waiter) => this.#isFresh(waiter, now));

            for (const lane of this.#lanes) {
                for (const waiter of lane) {
                    const outage = totalOutage - waiter.outageBefore;
                    const isOver = now >= waiter.deadline || (votes && outage >= waiter.maxOutage);
                    if (isOver) this.#dismiss(waiter, { outage, ...(votes && { votes }) });
                }
            }
        });
    }
}
