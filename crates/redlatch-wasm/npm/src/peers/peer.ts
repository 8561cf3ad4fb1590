// A peer is one of the application's nodes, together with the state that a client keeps for it.
import { withBatches } from "#batch";
import type { NodeError } from "../base/error.js";
import type { Health, Node, OwnSend } from "../base/node.js";
import type { Core } from "../base/wasm.js";
import type { Send } from "./query.js";
import { Backlog } from "./backlog.js";
import { ScriptCalls } from "./scripts.js";

/** A node as its client knows it. @internal */
export interface Peer extends Pick<Node, "address" | "isHttp" | "isOrdered" | "timeoutHint"> {
    readonly name: string;
    needsSignal(): boolean;
    /**
     * The adapter's connection state. Only our adapters set it, so a custom node gets none of the
     * extra retries that it enables.
     */
    readonly health: Health | undefined;
    readonly send: Send;
    readonly scripts: ScriptCalls;
    readonly backlog: Backlog;
    /** The node's timeout error. It is shared, because thousands of locks can time out at once. */
    overdue?: NodeError;
}

/**
 * Creates the peer of a node. Its `send` adds batching, and falls back from `EVALSHA` to `EVAL`.
 */
export function peerOf(core: Core, node: Node, name: string, keyPrefix: string): Peer {
    const scripts = new ScriptCalls(core, node);
    return {
        name,
        address: node.address,
        isHttp: node.isHttp,
        isOrdered: node.isOrdered,
        timeoutHint: node.timeoutHint,
        needsSignal: () => (node.send as OwnSend).ignoresSignal !== node.send,
        health: (node.send as OwnSend).health,
        send: withBatches(node, keyPrefix, scripts.run.bind(scripts)),
        scripts,
        backlog: new Backlog(),
    };
}
