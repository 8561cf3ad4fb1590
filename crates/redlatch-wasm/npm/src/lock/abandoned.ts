// Finds locks whose request has ended. Cloudflare cancels their timers without a callback (see
// "Isolated invocations" in base/runtime.ts), so these locks would leak their memory in the module.
import { hasIsolatedRequests } from "../base/runtime.js";
import type { Hold } from "./hold.js";

/** A timer that is overdue by this much was cancelled with its request. */
const OVERDUE_MS = 60_000;
/**
 * Used instead of `OVERDUE_MS` if the application is not waiting for the lock. It can be short,
 * because freeing such a lock by mistake only loses a retry of its release.
 */
const BRIEFLY_OVERDUE_MS = 1000;
/** How many timers each new lock checks, round-robin. */
const MAX_CHECKS = 8;

/** When the timer of each lock is due. */
const timers = new Map<Hold, number>();

export function watchTimer(lock: Hold, ms: number): void {
    if (hasIsolatedRequests()) timers.set(lock, Date.now() + ms);
}

export function unwatchTimer(lock: Hold): void {
    timers.delete(lock);
}

/** Checks a few timers, and frees the locks that were dropped or are long overdue. */
export function forgetAbandoned(): void {
    let checksLeft = MAX_CHECKS;
    for (const [lock, due] of timers) {
        if (checksLeft === 0) break;
        checksLeft -= 1;

        // A surviving lock is reinserted at the end, so that the next call checks other locks.
        timers.delete(lock);

        const maxOverdue = lock.isAwaited ? OVERDUE_MS : BRIEFLY_OVERDUE_MS;
        // If the lock is held, wait for its ttl on top of `maxOverdue`, because a later request may
        // still extend or release it.
        const mayBeInUse = Date.now() - due < maxOverdue + (lock.isHeld ? lock.longestTtl : 0);
        if (mayBeInUse && !lock.isDropped) timers.set(lock, due);
        else lock.forget();
    }
}
