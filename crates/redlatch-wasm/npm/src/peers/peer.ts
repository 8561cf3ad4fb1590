// A peer is one of the application's nodes, together with the state that a client keeps for it.
import { withBatches } from "#batch";
import type { TimeSource } from "../base/clock.js";
import type { NodeError } from "../base/error.js";
import { nodeError } from "../base/node-error.js";
import type { Health, Node, OwnSend, Signal } from "../base/node.js";
import type { Core } from "../base/wasm.js";
import { Backlog } from "./backlog.js";
import { Replies } from "./replies.js";
import { type Send, ScriptCalls } from "./scripts.js";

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
    /** Returns the replies of the connection that carries this command, if they come in order. */
    repliesOf(args: readonly string[]): Replies | undefined;
    /** Finds out whether the node has lost the commands that it has not replied to. */
    probe(): void;
    /** The node's timeout error. It is shared, because thousands of locks can time out at once. */
    overdue?: NodeError;
}

/**
 * Creates the peer of a node. Its `send` adds batching, and falls back from `EVALSHA` to `EVAL`.
 */
export function peerOf(
    core: Core,
    clock: TimeSource,
    node: Node,
    name: string,
    keyPrefix: string,
): Peer {
    const { health } = node.send as OwnSend;
    const repliesOf = repliesByCommand(clock, node);
    const onResent = (args: readonly string[]): void => repliesOf(args)?.noteResent();
    const scripts = new ScriptCalls(core, node, onResent);
    const ping = async (): Promise<unknown> => {
        try {
            return await node.send(["PING"], { signal: new AbortController().signal as Signal });
        } catch (error) {
            throw nodeError(error);
        }
    };

    return {
        name,
        address: node.address,
        isHttp: node.isHttp,
        isOrdered: node.isOrdered,
        timeoutHint: node.timeoutHint,
        needsSignal: () => (node.send as OwnSend).ignoresSignal !== node.send,
        health,
        send: withBatches(node, keyPrefix, scripts.run.bind(scripts), onResent),
        scripts,
        backlog: new Backlog(),
        repliesOf,
        probe() {
            const mayLoseCommands = node.isOrdered && !health?.endsEachCommand;
            if (mayLoseCommands) repliesOf([])?.probe(health?.watch?.connections ?? 0, ping);
        },
    };
}

/** Returns whether a node's commands travel on connections that reply in order. @internal */
export function hasOrder(node: Node): boolean {
    return Boolean(node.isOrdered || node.shardOf || (node.send as OwnSend).health?.connection);
}

/** Clients that share a connection share its replies, because their commands queue together. */
let byConnection: WeakMap<object, Replies> | undefined;

function repliesByCommand(clock: TimeSource, node: Node): Peer["repliesOf"] {
    const { health } = node.send as OwnSend;
    const of = (connection: object): Replies => {
        byConnection ??= new WeakMap();
        const replies = byConnection.get(connection) ?? new Replies(clock);
        byConnection.set(connection, replies);
        return replies;
    };

    if (node.isOrdered) {
        const replies = health?.watch ? of(health.watch) : new Replies(clock);
        return () => replies;
    }

    const byShard = new Map<string, object>();
    return (args) => {
        const shard = node.shardOf?.(args[args[0]?.startsWith("EVAL") ? 3 : 1] ?? "");
        if (shard && !byShard.has(shard)) byShard.set(shard, {});

        const connection = shard ? byShard.get(shard) : health?.connection?.();
        return connection && of(connection);
    };
}
