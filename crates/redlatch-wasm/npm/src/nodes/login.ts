// ioredis and node-redis report a login that fails as an event, and keep the commands in a queue.
// Without this, a wrong password or a full server would look like a node that does not answer.
import { codeOf } from "../base/node-error.js";

// biome-ignore lint/suspicious/noExplicitAny: a client of either library, in any version
type Emitter = any;

let refusals: WeakMap<object, Error | undefined> | undefined;

/** Returns a function that gives the server's error, as long as the client's login fails. */
export function watchLogin(client: Emitter): () => Error | undefined {
    refusals ??= new WeakMap();
    const events = (globalThis as Emitter).process?.getBuiltinModule?.("events");
    // Unlike a listener for "error", this one leaves unhandled errors unhandled.
    const monitor = (events ?? client.constructor)?.errorMonitor;
    if (monitor && client.on && !refusals.has(client)) {
        refusals.set(client, undefined);
        // ioredis ignores the answers to its first commands, even the last words of a server.
        let words: string | undefined;
        client.on("connect", () => {
            let chunks = 0;
            client.stream?.on("data", (bytes: string) => {
                words =
                    chunks++ || client.status === "ready" ? undefined : /^-(.*)/.exec(bytes)?.[1];
            });
        });
        client.on("close", () => words && refusals?.set(client, new Error(words)));
        client.on("ready", () => refusals?.set(client, (words = undefined)));
        client.on(monitor, (error: Error) =>
            refusals?.set(client, codeOf(error?.message) ? error : undefined),
        );
    }
    return () => (client.isReady || client.status === "ready" ? undefined : refusals?.get(client));
}
