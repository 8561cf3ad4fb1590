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
    /** Set only by our adapters, so a custom node gets no extra commands. */
    readonly health: Health | undefined;
    readonly send: Send;
    readonly scripts: ScriptCalls;
    readonly backlog: Backlog;
    /** The node's timeout error. It is shared, because thousands of locks can time out at once. */
    overdue?: NodeError;
}

/** Wraps a node, so that it runs each `EVALSHA` of the module. */
export function peerOf(core: Core, node: Node, name: string): Peer {
    const scripts = new ScriptCalls(core, node);
    return {
        name,
        address: node.address,
        isHttp: node.isHttp,
        isOrdered: node.isOrdered,
        timeoutHint: node.timeoutHint,
        needsSignal: () => (node.send as OwnSend).ignoresSignal !== node.send,
        health: (node.send as OwnSend).health,
        send: withBatches(node, scripts.run.bind(scripts)),
        scripts,
        backlog: new Backlog(),
    };
}
