import { withBatches } from "#batch";
import type { NodeError } from "../base/error.js";
import type { Core } from "../base/wasm.js";
import type { Send } from "./ask.js";
import { Backlog } from "./backlog.js";
import type { NamedNode } from "./list.js";
import { ScriptCalls } from "./scripts.js";

/** A node as its client knows it. @internal */
export interface Peer extends NamedNode {
    readonly send: Send;
    readonly scripts: ScriptCalls;
    readonly backlog: Backlog;
    /** The node's timeout error. It is shared, because thousands of locks can time out at once. */
    overdue?: NodeError;
}

/** Wraps a node, so that it runs each `EVALSHA` of the module. */
export function peerOf(core: Core, node: NamedNode): Peer {
    const scripts = new ScriptCalls(core, node);
    const send = withBatches(node, scripts.run.bind(scripts));
    return { ...node, send, scripts, backlog: new Backlog() };
}
