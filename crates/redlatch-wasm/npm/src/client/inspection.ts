// The state of a lock, as `inspect` shows it.
import { ASK_TIMEOUT, Content, FREE } from "../base/constants.js";
import type { NodeError } from "../base/error.js";
import type { Context } from "../quorum/context.js";
import { type Sighting, agreement, contentOf, inspectNodes } from "../quorum/inspect.js";

/** The state of a lock on the nodes. */
export interface Inspection {
    /**
     * `free`: a majority has no key. `held`: a majority has the key of one client. `undecided`: the
     * lock is being acquired or released, or too few nodes replied.
     */
    readonly state: "free" | "held" | "undecided";
    /** Set if readers hold the lock. */
    readonly shared?: true;
    /** Set if the key only marks a `once` job as done. */
    readonly done?: true;
    /** Set if the lock was revoked, and has not expired yet. */
    readonly revoked?: true;
    /**
     * When the lock expires unless it is renewed, in ms from now. `Infinity` if it never expires.
     */
    readonly remaining?: number;
    /** Each node's response, in node order. */
    readonly nodes: readonly NodeSighting[];
}

/** The state of a lock on one node. */
export interface NodeSighting {
    readonly node: string;
    /** `unknown`: the node did not reply, or replied with an error; see `error`. */
    readonly state: "free" | "taken" | "unknown";
    /** When the key expires, in ms from now. `Infinity` if it never expires. */
    readonly remaining?: number;
    /** The last fence that the node remembers. */
    readonly fence?: number;
    readonly error?: NodeError;
}

/** Maps each special kind of key value to the flag that it sets in an `Inspection`. */
const FLAGS: { readonly [content: number]: keyof Inspection } = {
    [Content.Readers]: "shared",
    [Content.Done]: "done",
    [Content.Revoked]: "revoked",
};

/** @internal */
export async function inspect(context: Context, names: readonly string[]): Promise<Inspection> {
    const wantsFence = true;
    const replies = await inspectNodes(context, names, ASK_TIMEOUT, undefined, { wantsFence });
    const nodes = context.nodes.map(({ name }, index) => nodeSightingOf(name, replies[index]));

    // `node` is the index of a node that has the same token as a majority. If no token has a
    // majority, it is a negative code: `FREE` or `UNDECIDED`.
    const node = agreement(context, replies);
    const agreed = replies[node];
    if (!agreed) return { state: node === FREE ? "free" : "undecided", nodes };

    const flag = FLAGS[contentOf(context, agreed)];
    const { remaining = Infinity } = agreed;
    return { state: "held", ...(flag && { [flag]: true }), remaining, nodes };
}

function nodeSightingOf(node: string, reply: Sighting | undefined): NodeSighting {
    const { holder, remaining = Infinity, fence, error } = reply ?? {};
    if (holder === undefined) return { node, state: "unknown", ...(error && { error }) };

    const fenceIfKnown = fence === undefined ? {} : { fence };
    return holder === null
        ? { node, state: "free", ...fenceIfKnown }
        : { node, state: "taken", remaining, ...fenceIfKnown };
}
