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
import { publish } from "../base/events.js";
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

/**
 * The lock that a call wants. Calls for one lock keep their order, unless both are readers.
 * @internal
 */
export interface Wanted {
    readonly lock: string;
    readonly isShared: boolean;
}

/** @internal */
interface Waiter extends Wanted {
    readonly lane: Lane;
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
    /** The number of queued first attempts of each lock's writers, and of its readers. */
    readonly #perLock = [new Map<string, number>(), new Map<string, number>()] as const;
    /**
     * The calls that may overtake older calls, oldest first. A recently queued first attempt
     * qualifies if no first attempt that conflicts with it was queued ahead of it. Calls are added
     * only while `#isAbandoned` is set. An entry may be stale: its call may have left the queue.
     */
    #fresh: Waiter[] = [];
    /**
     * Whether a caller has cancelled its acquire since the queue was last empty. If so, new calls
     * may overtake the queue, because the oldest calls are probably about to be cancelled too.
     */
    #isAbandoned = false;
    #timer: Timer | undefined;
    /** Whether the latest event has reported a queue, so that another has to report its end. */
    #hasPublished = false;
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
     * Takes a slot for a call, and waits if none is free. The wait ends without a
     * slot at the `deadline`, when the signal aborts, or when the nodes have been unavailable for
     * `maxOutage` ms. Even with a later `deadline`, the wait lasts at most `MAX_ADMISSION` ms.
     */
    enter(
        lane: Lane,
        { lock, isShared }: Wanted,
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
                isShared,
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
        const reply = this.#hasQueue ? WindowInput.LimitedReply : WindowInput.Reply;

        this.#hasFailed = outageVotes !== undefined;
        this.#outageVotes = outageVotes ?? this.#outageVotes;
        this.#input(outageVotes ? WindowInput.Failure : reply, nodeTimeout, sentAt, inFlight);
    }

    /** Records a reply that has missed its node timeout. That can lift the throttle of a stall. */
    noteLateReply(nodeTimeout: number): void {
        if (!this.#hasFailed) return;

        this.#input(WindowInput.LateReply, nodeTimeout);
        this.#admit();
    }

    /** Records that a caller has cancelled its acquire, or that its wait has cut it short. */
    noteAbandoned(): void {
        this.#input(WindowInput.Abandoned);
        if (this.#hasQueue) this.#isAbandoned = true;
        else this.#input(WindowInput.Drained);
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
        const pick = this.#core.next_call(this.#id, ...this.#used, +isFirst, +!isFirst, 0, 0);
        return pick !== Pick.Nothing;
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

        const [writers, readers] = this.#perLock;
        const hasConflict =
            writers.has(waiter.lock) || (!waiter.isShared && readers.has(waiter.lock));
        if (this.#isAbandoned && !hasConflict) this.#fresh.push(waiter);
        this.#count(waiter, 1);
    }

    #count({ lock, isShared }: Wanted, change: number): void {
        const counts = this.#perLock[isShared ? 1 : 0];
        const count = (counts.get(lock) ?? 0) + change;
        if (count > 0) counts.set(lock, count);
        else counts.delete(lock);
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
        const [firsts, retries] = this.#lanes;
        const first = firsts.oldest;
        const retry = retries.oldest;
        const due = (retry && (!first || retry.dueAt < first.dueAt) ? retry : first) as Waiter;

        const fresh = this.#fresh;
        while (fresh.length > 0 && !this.#isFresh(fresh.at(-1) as Waiter, now)) fresh.pop();
        const age = now - due.queuedAt;
        const slack = fresh.length > 0 ? Math.max(due.dueAt - now, 0) : 0;

        const queued = [firsts.size, retries.size] as const;
        switch (this.#core.next_call(this.#id, ...this.#used, ...queued, age, slack)) {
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
        this.#lanes[waiter.lane].delete(waiter);
        if (waiter.lane === Lane.First) {
            this.#count(waiter, -1);
            if (!admission.slot) this.#input(WindowInput.Left, 0, waiter.queuedAt);
        }

        if (!this.#hasQueue) {
            clearTimeout(this.#timer);
            this.#input(WindowInput.Drained);
            if (this.#hasPublished) this.#publish();
            this.#isAbandoned = false;
            this.#fresh = [];
        }

        waiter.forgetSignal();
        waiter.resolve(admission);
    }

    #publish(): void {
        const queued = this.#lanes[Lane.First].size + this.#lanes[Lane.Retry].size;
        this.#hasPublished = queued > 0;
        publish("window", () => ({ size: this.#limit, queued }));
    }

    /**
     * Periodically fails the calls that have timed out. All queued calls share one timer, because
     * there may be 100,000 of them.
     */
    #sweepSoon(): void {
        this.#timer = wakeAfter(SWEEP_INTERVAL, () => {
            this.#sweepSoon();
            this.#publish();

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
