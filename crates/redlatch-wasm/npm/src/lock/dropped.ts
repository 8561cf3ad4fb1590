// Frees a lock that the application has left to expire, once the garbage collector shows that the
// application cannot reach it. Its keys stay on the nodes.
//
// The registry watches an empty *anchor* that the lock's handle keeps, and not the handle itself.
// V8 frees a watched object only in a major collection, so a watched handle would promote all the
// state of each released lock to the old generation. connect.test.js measures the promoted bytes.
import { hasIsolatedRequests } from "../base/runtime.js";
import type { Hold } from "./hold.js";

type Watched = NonNullable<Hold["watched"]>;

let registry: FinalizationRegistry<Watched> | undefined;

/** Returns the anchor that must stay reachable for as long as `hold` can be used. @internal */
export function anchorOf(hold: Hold): object | undefined {
    // workerd has no registry before the compatibility date 2025-05-05 (flag `enable_weak_ref`).
    if (hold.isRenewed || !hold.isHeld || !globalThis.FinalizationRegistry) return undefined;

    const anchor = {};
    hold.watched = { hold };
    registry ??= new FinalizationRegistry(free);
    registry.register(anchor, hold.watched);
    return anchor;
}

function free({ hold }: Watched): void {
    if (!hold?.isHeld) return;

    if (hold.isAwaited) {
        // The application still has a promise of this lock, such as `lost`. Drop a new anchor, to
        // look again after the next collection.
        anchorOf(hold);
    } else if (hasIsolatedRequests()) {
        // This runs outside of any request, where a Worker may not touch timers. So leave the lock
        // to `forgetAbandoned`.
        hold.isDropped = true;
    } else {
        hold.handOver();
    }
}
