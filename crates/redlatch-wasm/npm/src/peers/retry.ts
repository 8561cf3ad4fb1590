// Retries a command once on a new connection if its first connection broke, because that connection
// may have been dead before the command was sent. The lock's own retries need a timer, which never
// fires in a function that is frozen after its response: see "Frozen functions" in
// lock/lifetime.ts. `Peer` of edge Rust does the same.
import { isDisconnection, sendError } from "../base/node-error.js";
import type { Node, Reply, Signal } from "../base/node.js";
import { afterReplay } from "../nodes/shared.js";

/** Returns a `send` that retries a command once after a `disconnection`. */
export function withRetry(node: Node): Node["send"] {
    // workerd 1.20260426 says "Network connection lost" for both refused and broken connections
    // (`jsg/util.c++`). A node that is down must not double the requests of an invocation, which
    // Cloudflare limits. So the node must reply before it gets another retry.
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
            // An acquire that is retried after its release would leave a key behind.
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
