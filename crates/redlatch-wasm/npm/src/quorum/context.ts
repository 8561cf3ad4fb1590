// Builds the shared state of a client, at its first call.
import { type TimeSource, systemTime } from "../base/clock.js";
import { Link } from "../base/constants.js";
import type { Node } from "../base/node.js";
import type { ClientOptions } from "../base/options.js";
import { type Platform, hasIsolatedRequests } from "../base/runtime.js";
import { encodeAll } from "../base/text.js";
import { type Core, createCore } from "../base/wasm.js";
import { hasOrder, type Peer, peerOf } from "../peers/peer.js";
import { Lines } from "./line.js";
import { Notifications } from "./notify.js";
import { Restarts } from "./restarts.js";
import { Windows } from "./windows.js";

/** The state that all locks of a client share. @internal */
export interface Context {
    readonly core: Core;
    readonly options: ClientOptions;
    /** Whether the client stores its node list on the nodes, for `redlatch doctor`. */
    readonly registers: boolean;
    /**
     * Registering the node list takes two rounds of commands. If a lock ends between them, this
     * keeps the replies to the first round, and the next lock sends the second.
     */
    firstRound?: (string | undefined)[] | undefined;
    /**
     * Whether two nodes have the same address. Cleared once a majority has replied to a query for
     * the server ids.
     */
    hasTwins: boolean;
    /** The restart guard in ms, or 0 if it is off. */
    readonly restartGuard: number;
    /** Unset under the restart guard, which covers restarts (R23). */
    readonly restarts: Restarts | undefined;
    /** A pool of wasm objects for recipes, because Workers garbage-collect them late or never. */
    readonly idleCores: Core[];
    readonly lines: Lines;
    /**
     * Counts the grants at which another call of this client was waiting in `lines` for the same
     * lock: see `FAIRNESS_INTERVAL` in client/admission.ts. Locks for which the nodes keep queues
     * are not counted.
     */
    handOvers: number;
    /**
     * Maps each resource that this client holds to the module's number for its latest lock. It
     * stores numbers instead of `Hold`s, because V8 keeps the former values of a busy map alive
     * until the next major GC.
     */
    readonly held: Map<string, number | undefined>;
    /** The client's name, once `announce` has set it. */
    name?: string;
    readonly clock: TimeSource;
    readonly platform: Platform;
    readonly notifications: Notifications;
    readonly nodes: readonly Peer[];
    readonly isHttp: boolean;
    /** Whether commands count toward a Worker's limit on subrequests: see `requests.rs`. */
    readonly isMetered: boolean;
    readonly link: Link;
    readonly windows: Windows;
    readonly keyPrefix: string;
    /** The client's id, which is the prefix of all its tokens. */
    readonly id: Uint8Array;
}

/**
 * Returns how long a call has waited `since` then. A grace after a restart does not count (R23).
 */
export function waitedSince({ clock, core }: Context, since: number): number {
    const elapsed = clock.performance() - since;
    return elapsed - core.postponement(elapsed);
}

/** Creates the context. Needs the module and randomness, which a Worker has only in a request. */
export function createContext(
    nodes: readonly Node[],
    names: readonly string[],
    options: ClientOptions,
    platform: Platform,
): Context {
    const { restartGuard, acceptOtherNodes, keyPrefix = "", clock = systemTime } = options;
    const core = createCore(clock, nodes.length);
    const isHttp = nodes.some((node) => node.isHttp);
    const makesSubrequests = nodes.some((node) => node.isHttp && !node.keepsConnection);

    const id = platform.random(8);
    const addresses = nodes.flatMap(({ address }) => address || []);
    const view = new DataView(id.buffer);
    const head = view.getUint32(0);
    view.setUint32(0, core.set_node_list(encodeAll(addresses), !acceptOtherNodes, isHttp, head));

    const sharesRequests = nodes.every((node) => !node.isHttp || node.sharesRequests);
    const ofHttp = sharesRequests ? Link.Pipelines : Link.Requests;
    const ofOthers = nodes.every(hasOrder) ? Link.Sockets : Link.Unordered;
    const link = isHttp ? ofHttp : ofOthers;

    const peers = nodes.map((node, index) =>
        peerOf(core, clock, node, names[index] as string, keyPrefix),
    );

    return {
        core,
        options,
        // Don't register the node list over HTTP or in Workers. An application there may create a
        // client for each request, and every request would then pay for two extra round trips.
        registers: !(acceptOtherNodes || isHttp || hasIsolatedRequests()),
        hasTwins: !acceptOtherNodes && new Set(addresses).size < addresses.length,
        restartGuard: restartGuard ?? 0,
        restarts: restartGuard ? undefined : new Restarts(core, peers),
        // wasm-bindgen frees an object through a `FinalizationRegistry`, which workerd lacks before
        // the compatibility date 2025-05-05 (flag `enable_weak_ref`). Without this pool, each call
        // of a recipe would leak an object.
        idleCores: [],
        lines: new Lines(),
        handOvers: 0,
        held: new Map(),
        clock,
        platform,
        notifications: new Notifications(nodes),
        nodes: peers,
        isHttp,
        isMetered: makesSubrequests && hasIsolatedRequests(),
        link,
        windows: new Windows(clock, core, link, nodes, keyPrefix),
        keyPrefix,
        id,
    };
}
