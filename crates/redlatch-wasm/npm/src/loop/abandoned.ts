// Finds locks whose request has ended, in runtimes where its timers end with it. Such a lock would
// keep its memory in the module for ever.
import { hasIsolatedRequests } from "../runtime.js";

export interface Forgettable {
    readonly isHeld: boolean;
    readonly ttl: number;
    forget(): void;
}

/** A timer that is overdue by this much has ended with its request. */
const OVERDUE_MS = 60_000;
/** How many timers each new lock looks at, in turn. */
const MAX_CHECKS = 8;

/** When the timer of each lock is due. */
const timers = new Map<Forgettable, number>();

export function watchTimer(lock: Forgettable, ms: number): void {
    if (hasIsolatedRequests()) timers.set(lock, Date.now() + ms);
}

export function unwatchTimer(lock: Forgettable): void {
    timers.delete(lock);
}

export function forgetAbandoned(): void {
    let checks = MAX_CHECKS;
    for (const [lock, due] of timers) {
        if (checks-- === 0) break;
        timers.delete(lock);
        // A later request may still extend or release a lock that is held.
        if (Date.now() - due < OVERDUE_MS + (lock.isHeld ? lock.ttl : 0)) timers.set(lock, due);
        else lock.forget();
    }
}
