// Calls scripts in whatever way a node allows. `ScriptCall` of the core decides.
import { addBatches } from "#batch";
import { type Core, decode, encode, hex } from "../base/wasm.js";
import { RELEASE, SCRIPT_FAILED, SCRIPT_MISSING, SCRIPT_RECHECK } from "../base/constants.js";
import { ask } from "../quorum/inspect.js";
import { NodeError, nodeError } from "../base/error.js";
import { Backlog } from "./backlog.js";
import type { Node, Reply, Signal } from "../base/node.js";

/** A node as its client knows it. @internal */
export interface Peer extends Node {
    readonly name: string;
    /** How often a script was called in another way. Later commands may have overtaken it then. */
    retries: number;
    readonly backlog: Backlog;
    /** The node's timeout error. It is shared, because thousands of locks can time out at once. */
    overdue?: NodeError;
    /**
     * Sends a command without modifying `args` or throwing synchronously. Stops trying other ways
     * to call a script once `isWanted` returns false.
     */
    send(
        args: readonly string[],
        options: { signal: Signal },
        isWanted?: () => boolean,
    ): Promise<Reply>;
}

/** The first two arguments, by call and hash. Decoding a script for each command would be slow. */
const heads: Record<string, string[]> = {};
/** The hashes of scripts with a header, by header and hash. */
const hashes: Record<string, string> = {};

/** Wraps a node, so that it runs each `EVALSHA` of the module. @internal */
export function peerOf(core: Core, node: Node & { readonly name: string }): Peer {
    const { scriptHeader } = node;
    const [byHash, byText] = [core.script_call(true), core.script_call(false)];
    let remembered = node.prefersHashes ? byHash : byText;
    // The scripts that the node was sent since it last lacked one. It probably lacks the others,
    // too, and the second try of a release could come after the application's QUIT.
    let loaded = node.logsErrors ? new Set<string>() : undefined;
    /** When to ask whether the node has got the current scripts, if it lacks them. */
    let recheckAt = 0;
    const recheck = (): void => {
        recheckAt = performance.now() + SCRIPT_RECHECK;
        // Without keys, the script fails before it writes.
        ask(node as Peer, ["EVALSHA", RELEASE, "0"]).catch((error) => {
            remembered = core.script_after_probe(remembered, encode(nodeError(error).message));
        });
    };
    const peer: Peer = {
        ...node,
        retries: 0,
        backlog: new Backlog(),
        async send(args, options, isWanted) {
            if (args[0] !== "EVALSHA") return node.send([...args], options);
            const sha1 = args[1] as string;
            if (
                remembered !== byHash &&
                core.script_is_released(remembered) &&
                performance.now() >= recheckAt
            )
                recheck();
            const first =
                remembered === byHash && loaded && !loaded.has(sha1) ? byText : remembered;
            for (let call = first; ; peer.retries += 1) {
                try {
                    const sent = args.slice();
                    if (call !== byHash) sent.splice(0, 2, ...headOf(core, call, sha1));
                    if (scriptHeader && sent[1] === sha1) {
                        sent[1] = hashes[scriptHeader + sha1] ??= await hashOf(
                            scriptHeader + headOf(core, byText, sha1)[1],
                        );
                    }
                    const reply = await node.send(sent, options);
                    if (call !== first) {
                        remembered = core.script_remembered(call);
                        recheckAt ||= performance.now() + SCRIPT_RECHECK;
                        const wasMissing =
                            remembered === byHash && headOf(core, call, sha1)[0] === "EVAL";
                        loaded = wasMissing ? new Set() : undefined;
                    }
                    loaded?.add(sha1);
                    return reply;
                } catch (error) {
                    const { message } = nodeError(error);
                    call = core.script_after(call, encode(sha1), encode(message));
                    if (call === SCRIPT_FAILED || isWanted?.() === false) throw error;
                    if (call === SCRIPT_MISSING) {
                        const text = `has no scripts (run \`redlatch load-scripts\`): ${message}`;
                        throw new NodeError(text, "NOPERM");
                    }
                }
            }
        },
    };
    addBatches(peer, node);
    return peer;
}

function headOf(core: Core, call: number, sha1: string): string[] {
    const head = (heads[call + sha1] ??= []);
    if (head.length === 0)
        core.script_head(
            { arg: (text: Uint8Array) => head.push(decode(text)) },
            call,
            encode(sha1),
        );
    return head;
}

async function hashOf(text: string): Promise<string> {
    return hex(new Uint8Array(await crypto.subtle.digest("SHA-1", encode(text))));
}
