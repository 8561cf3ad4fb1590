// Lets a call ask the nodes when it has a slot in its client's window, and is the first of the
// client's calls for its lock.
import { ignore } from "../base/abort.js";
import { OVERLOADED, Setting, WAIT } from "../base/constants.js";
import { OverloadedError, type Vote, quoted } from "../base/error.js";
import { hasIsolatedRequests } from "../base/runtime.js";
import { Acquisition } from "../lock/acquisition.js";
import { Attempts } from "../lock/attempts.js";
import { type Call, validate } from "../lock/call.js";
import type { Hold } from "../lock/hold.js";
import { LockLoop } from "../lock/loop.js";
import { checkServers, needsServerCheck } from "../quorum/lists.js";
import { noQuorum } from "../quorum/votes.js";

/** Acquires a lock as soon as the call may begin. */
export async function admit(call: Call): Promise<Hold> {
    const { context, names, options, extras, settings } = call;
    const { clock, lines } = context;
    const { signal } = options;
    const since = extras.since ?? clock.performance();
    let wait = settings[Setting.Wait] ?? WAIT;
    const canWait = wait > 0 && !hasIsolatedRequests();
    const patience = timeOfAttempts(call);
    const windows = extras.isRetry ? context.retryWindow : context.firstWindow;
    // Even with a free slot, this lets the application start its other calls before the clock of
    // this one runs.
    const maxOutage = extras.maxOutage ?? Math.min(wait, patience);
    let admission = await windows.current.enter(maxOutage, extras.beginBy, signal);

    const line = names.join("\0");
    let isFirst = canWait && !skipsLine(call) && admission.window !== undefined;
    if (isFirst && !lines.tryEnter(line)) {
        admission.window?.leave();
        // Refuses an invalid call before the wait.
        validate(call);
        const enteredAt = clock.performance() - admission.outage;
        isFirst = await lines.enter(line, wait - admission.outage, signal);
        wait -= clock.performance() - enteredAt;
        admission = await context.retryWindow.current.enter(wait, undefined, signal);
    }

    const { window, outage, votes } = admission;
    const attempts = window && new Attempts(context, window, Math.min(wait, patience) - outage);
    settings[Setting.Wait] = Math.max(wait - outage, 0);
    try {
        if (!attempts) throw notAdmitted(call, votes);
        const acquisition = await acquire(call, attempts, outage, canWait ? since : undefined);
        if (isFirst) leaveLine(line, acquisition);
        return acquisition.hold;
    } catch (error) {
        attempts?.end();
        if (isFirst) lines.leave(line);
        throw error;
    }
}

/** Acquires the lock. While a server may be listed twice, checks that before and afterwards. */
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
    const acquisition = (loop.acquisition = new Acquisition(hold, call, attempts));
    try {
        const granted = acquisition.start(since);
        call.extras.onAttempt?.(outage);
        await granted;
    } finally {
        // Also after a failure: with `plain`, a server that is listed twice rejects once.
        if (needsServerCheck(context))
            await checkServers(context, validate(call)).catch(async (error) => {
                if (hold.remaining()) await hold.release().catch(ignore);
                throw error;
            });
    }
    return acquisition;
}

/** Readers and calls with `maxAttempts` ask the nodes directly, as do those with their own line. */
function skipsLine({ options, extras }: Call): boolean {
    return !!(options.maxAttempts || options.shared) || extras.since !== undefined;
}

/**
 * Lets the next local call proceed. If the lock has queues on the nodes, that call joins them
 * immediately. Otherwise it waits for the release, except on every eighth handover, so that other
 * clients have a chance to find the lock free.
 */
function leaveLine(line: string, { hold: { context, lifetime }, queueNonce }: Acquisition): void {
    const { lines } = context;
    if (queueNonce || !lines.hasMore(line) || ++context.handOvers % 8 === 0) lines.leave(line);
    else lifetime.afterHold(() => lines.leave(line));
}

/** How long the attempts of a call take during an outage, if it limits them. */
function timeOfAttempts(call: Call): number {
    const { maxAttempts, retryDelay, nodeTimeout } = call.options;
    if (maxAttempts === 1) return 0;
    if (!maxAttempts || !retryDelay) return Infinity;
    return maxAttempts * ((nodeTimeout ?? validate(call)) + retryDelay[1]);
}

/** The error of a call that got no slot. It has `votes` if the reason is an outage. */
function notAdmitted(
    { context, names, options: { signal }, extras }: Call,
    votes: readonly Vote[] | undefined,
): unknown {
    if (signal?.aborted) return signal.reason;
    const label = quoted(extras.label ?? names);
    if (votes) return noQuorum(context.core, label, votes);
    return new OverloadedError(`${label} was not locked: ${OVERLOADED}`);
}
