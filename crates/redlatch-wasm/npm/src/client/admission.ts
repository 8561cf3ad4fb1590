// Admission control: decides when a lock call may start sending commands to the nodes. The call
// passes two gates in its client:
//
// - The *window* limits the attempts in flight. Each attempt takes one of its *slots*.
// - The *line* is a local queue of the client's calls for the same lock. Only its head contacts the
//   nodes. Readers, calls that do not wait or have `maxAttempts`, and calls in Workers skip it.
//
// The time that a call waits for a slot normally is not deducted from its `wait`. The exception
// is time during an outage, that is, while too few nodes reply. In this file, `outage` is the time
// to deduct, in ms.
import { ignore } from "../base/abort.js";
import { Lane, OVERLOADED, Setting, WAIT } from "../base/constants.js";
import { OverloadedError, type Vote, quoted } from "../base/error.js";
import type { Signal } from "../base/node.js";
import { hasIsolatedRequests } from "../base/runtime.js";
import { Acquisition } from "../lock/acquisition.js";
import { Attempts } from "../lock/attempts.js";
import { type Call, validate } from "../lock/call.js";
import type { Hold } from "../lock/hold.js";
import { LockLoop } from "../lock/loop.js";
import { waitedSince } from "../quorum/context.js";
import { checkServers, needsServerCheck } from "../quorum/lists.js";
import { noQuorum } from "../quorum/votes.js";
import type { Admission, Wanted } from "../quorum/window.js";

/**
 * Normally the next call in a line starts when its predecessor releases the lock. Once in this many
 * grants, it starts while the lock is still held, which gives other clients a chance to get the
 * lock. See `Ticket.leaveLineAfterGrant`.
 */
const FAIRNESS_INTERVAL = 8;

/** Acquires a lock as soon as the call is admitted. */
export async function admit(call: Call): Promise<Hold> {
    const ticket = new Ticket(call);

    // Yield even if a slot is free. The application may be starting many calls at once, and the
    // time for that should not count against the node timeout of this call's first attempt.
    let admission = await ticket.takeSlot();
    if (!ticket.tryPassLine(admission)) {
        // Give the slot back while waiting in the line. The call sends nothing meanwhile, and calls
        // for other locks can use the slot.
        admission.slot?.window.leave(admission.slot);

        const isFirst = await ticket.waitInLine(admission.outage);
        ticket.endWaitInLine(isFirst);
        admission = await ticket.retakeSlot();
    }

    const attempts = ticket.beginAttempts(admission);
    try {
        if (!attempts) throw notAdmitted(call, admission.votes);

        const acquisition = await acquire(call, attempts, admission.outage, ticket.since);
        ticket.leaveLineAfterGrant(acquisition);
        return acquisition.hold;
    } catch (error) {
        attempts?.end();
        ticket.leaveLine();
        throw error;
    }
}

/** A call's position in the line for its lock, and the time that it may still wait. */
class Ticket {
    /**
     * The call's arrival time, by the monotonic clock. Unset if the call may wait neither in its
     * client's line nor in the nodes' queues.
     */
    readonly since: number | undefined;
    readonly #call: Call;
    readonly #signal: Signal | undefined;
    readonly #lineKey: string;
    readonly #timeOfAttempts: number;
    #remainingWait: number;
    /**
     * When the call entered the line. The time is backdated by the call's `outage`, so that
     * `endWaitInLine` deducts both waits from `#remainingWait`.
     */
    #enteredAt = 0;
    /** Whether the call is the head of its line, and so must let the next call proceed. */
    #isFirst = false;

    constructor(call: Call) {
        const { context, names, options, extras, settings } = call;
        this.#call = call;
        this.#signal = options.signal;
        this.#lineKey = names.join("\0");
        this.#remainingWait = settings[Setting.Wait] ?? WAIT;

        const arrival = extras.since ?? context.clock.performance();
        // Use no lines in a Worker. The call at the head could be cancelled with its invocation,
        // and would then block the calls behind it: see "Isolated invocations" in base/runtime.ts.
        const canWait = this.#remainingWait > 0 && !hasIsolatedRequests();
        this.since = canWait ? arrival : undefined;
        this.#timeOfAttempts = timeOfAttempts(call);
    }

    takeSlot(): Admission | Promise<Admission> {
        const { context, names, extras } = this.#call;
        const lane = extras.isRetry ? Lane.Retry : Lane.First;
        const maxOutage = extras.maxOutage ?? this.#maxOutage();
        return context.windows
            .of(names)
            .enter(lane, this.#wanted, maxOutage, extras.beginBy, this.#signal);
    }

    /** Returns `false` if the call has to wait behind another one. */
    tryPassLine({ slot }: Admission): boolean {
        const usesLine = this.since !== undefined && !skipsLine(this.#call);
        if (!usesLine || !slot) return true;

        this.#isFirst = this.#call.context.lines.tryEnter(this.#lineKey);
        return this.#isFirst;
    }

    /**
     * Waits in the line, and resolves to `true` if the call reached the head. Throws synchronously
     * if the call is invalid.
     */
    waitInLine(outage: number): Promise<boolean> {
        const { context } = this.#call;
        validate(this.#call);

        this.#enteredAt = context.clock.performance() - outage;
        const left = (): number => this.#remainingWait - waitedSince(context, this.#enteredAt);
        return context.lines.enter(this.#lineKey, left, this.#signal);
    }

    endWaitInLine(isFirst: boolean): void {
        this.#isFirst = isFirst;
        this.#remainingWait -= Math.max(waitedSince(this.#call.context, this.#enteredAt), 0);
    }

    /**
     * Takes a slot again after the wait in the line. It uses the retry lane, so that the call does
     * not queue behind new calls.
     */
    retakeSlot(): Admission | Promise<Admission> {
        const { context, names } = this.#call;
        return context.windows
            .of(names)
            .enter(Lane.Retry, this.#wanted, this.#remainingWait, undefined, this.#signal);
    }

    /**
     * Stores the remaining wait in the call's settings, and creates its `Attempts`. Returns
     * `undefined` if the call got no slot.
     */
    beginAttempts({ slot, outage }: Admission): Attempts | undefined {
        this.#call.settings[Setting.Wait] = Math.max(this.#remainingWait - outage, 0);
        return slot && new Attempts(this.#call, slot, this.#maxOutage() - outage);
    }

    leaveLine(): void {
        if (this.#isFirst) this.#call.context.lines.leave(this.#lineKey);
    }

    /**
     * Lets the next call in the line proceed. If the nodes keep queues for this lock, the next call
     * joins them immediately. Otherwise it waits until this lock is released (see
     * `Lifetime.afterHold`). For fairness, every eighth such call starts without waiting. It finds
     * the lock held and backs off, which gives other clients a chance to take the lock after the
     * release.
     */
    leaveLineAfterGrant({ hold: { context, lifetime }, queueNonce }: Acquisition): void {
        if (!this.#isFirst) return;

        const { lines } = context;
        const line = this.#lineKey;
        if (queueNonce || !lines.hasMore(line)) return lines.leave(line);

        context.handOvers += 1;
        if (context.handOvers % FAIRNESS_INTERVAL === 0) lines.leave(line);
        else lifetime.afterHold(() => lines.leave(line));
    }

    get #wanted(): Wanted {
        return { lock: this.#lineKey, isShared: this.#call.options.shared === true };
    }

    #maxOutage(): number {
        return Math.min(this.#remainingWait, this.#timeOfAttempts);
    }
}

/**
 * Acquires the lock. If two nodes may be the same server, compares their ids before and after the
 * acquire, and rejects if they are the same.
 */
async function acquire(
    call: Call,
    attempts: Attempts,
    outage: number,
    since: number | undefined,
): Promise<Acquisition> {
    const { context } = call;
    if (needsServerCheck(context)) await checkServers(context, validate(call));

    const loop = new LockLoop(call);
    const { hold } = loop;
    const acquisition = new Acquisition(hold, call, attempts);
    loop.acquisition = acquisition;

    try {
        const granted = acquisition.start(since);
        call.extras.onAttempt?.(outage);
        await granted;
    } finally {
        // Check after a failure too, because a duplicate may be its cause. With `plain`, a server
        // that is listed twice accepts the first `SET NX`, and rejects the second.
        if (needsServerCheck(context)) {
            await checkServers(context, validate(call)).catch(async (error) => {
                if (hold.remaining()) await hold.release().catch(ignore);
                throw error;
            });
        }
    }
    return acquisition;
}

/**
 * Returns `true` if the call bypasses its lock's line: the call is a reader, sets the `maxAttempts`
 * option, or has already waited in a semaphore's line.
 */
function skipsLine({ options, extras }: Call): boolean {
    return !!(options.maxAttempts || options.shared) || extras.since !== undefined;
}

/**
 * Returns how long a call would take to use up its `maxAttempts` during an outage. Returns
 * `Infinity` if the options set no such bound.
 */
function timeOfAttempts(call: Call): number {
    const { maxAttempts, retryDelay, nodeTimeout } = call.options;
    if (maxAttempts === 1) return 0;
    if (!maxAttempts || !retryDelay) return Infinity;

    // Assume that each attempt times out, and is followed by the longest retry delay. `validate`
    // returns the default node timeout.
    return maxAttempts * ((nodeTimeout ?? validate(call)) + retryDelay[1]);
}

/** Returns the error for a call that got no slot. `votes` is set if the cause is an outage. */
function notAdmitted(
    { context, names, options: { signal }, extras }: Call,
    votes: readonly Vote[] | undefined,
): unknown {
    if (signal?.aborted) return signal.reason;

    const label = quoted(extras.label ?? names);
    if (votes) return noQuorum(context.core, label, votes, extras.isDropIn);
    return new OverloadedError(`${label} was not locked: ${OVERLOADED}`);
}
