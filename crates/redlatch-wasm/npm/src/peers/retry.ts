// Retries a command once on a new connection if its first connection broke, because that connection
// may have been dead before the command was sent. The lock's own retries need a timer, which never
// fires in a function that is frozen after its response: see "Frozen functions" in
// lock/lifetime.ts. The Rust crate redlatch-wasm does the same in its `Peer`.
import { isDisconnection, sendError } from "../base/node-error.js";
import type { Node, Reply, Signal } from "../base/node.js";
import { afterReplay } from "../nodes/shared.js";

/** Returns a `send` that retries a command once after a `disconnection`. */
export function withRetry(node: Node): Node["send"] {
    // Set when a retry has lost its connection too. No command is retried until the node replies
    // again, so that a node that is down does not double an invocation's requests, which Cloudflare
    // limits. The error cannot show that the node is down: workerd 1.20260426 says "Network
    // connection lost" for both refused and broken connections (`jsg/util.c++`).
    let isDown = false;

    return async (args, options: { signal: Signal; isRelease?: boolean; isUndone?: boolean }) => {
        const send = async (command: string[]): Promise<Reply> => {
            // Pass a copy, because the application's wrapper may mutate its arguments.
            const reply = await node.send(command.slice(), options);
            isDown = false;
            return reply;
        };

        try {
            return await send(args);
        } catch (error) {
            // Don't retry an acquire once its release has been sent: the retry would leave a key
            // behind.
            const isWanted = !options.isUndone && !options.signal.aborted;
            const mayRetry = isDisconnection(error) && !isDown && isWanted;
            if (!mayRetry) throw error;
        }

        try {
            return await afterReplay(send, args, options.isRelease, await send(args));
        } catch (error) {
            isDown = isDisconnection(error);
            throw sendError(error, true);
        }
    };
}
