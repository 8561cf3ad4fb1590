import type { TimeSource } from "../base/clock.js";
import type { Link } from "../base/constants.js";
import type { Core } from "../base/wasm.js";
import type { Lines } from "./line.js";
import type { Notifications } from "./notify.js";
import type { PerInvocation, Platform } from "../base/runtime.js";
import type { Peer } from "../peers/peer.js";
import type { Window } from "./window.js";

/** The state that all locks of a client share. @internal */
export interface Context {
    readonly core: Core;
    /** Whether the client registers its list of nodes. */
    readonly registers: boolean;
    /** The answers to a registration that waits for the next lock. */
    firstRound?: (string | undefined)[] | undefined;
    /** Whether two nodes have one address, and are not known to be different servers. */
    hasTwins: boolean;
    /** The restart guard in ms, or 0 if it is off. */
    readonly restartGuard: number;
    /** The default for jobs that run once. */
    readonly recoverAfter: number | undefined;
    /** Wasm objects that recipes reuse, because Workers collect them late or never. */
    readonly idleCores: Core[];
    readonly lines: Lines;
    readonly isPlain: boolean | undefined;
    /** This client's latest lock on each resource, until that lock ends. */
    readonly latestGrants: Map<string, { readonly isHeld: boolean }>;
    /** The name that was announced. */
    name?: string;
    readonly clock: TimeSource;
    readonly platform: Platform;
    readonly notifications: Notifications;
    readonly nodes: readonly Peer[];
    readonly isHttp: boolean;
    readonly link: Link;
    /** The windows for first attempts, and for retries. */
    readonly firstWindow: PerInvocation<Window>;
    readonly retryWindow: PerInvocation<Window>;
    readonly keyPrefix: string;
    /** The client's id, which is the prefix of all its tokens. */
    readonly id: Uint8Array;
}
