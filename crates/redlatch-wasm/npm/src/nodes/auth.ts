// Detects a server that refuses a client's connection handshake. ioredis 5.11 and node-redis 5.12
// report an authentication failure as an event, and keep the commands in a queue while they
// reconnect. Without this, a wrong password or a server at its connection limit would look like an
// unresponsive node. See `connectHandler` in ioredis's `redis/event_handler.js`, and `#connect` in
// node-redis's `client/socket.js`.
import { codeOf } from "../base/node-error.js";

// biome-ignore lint/suspicious/noExplicitAny: a client of either library, in any version
type Emitter = any;

/** For each watched client, the server's error for its latest failed connection handshake. */
type Refusals = WeakMap<object, Error | undefined>;

let refusals: Refusals | undefined;

/**
 * Starts watching `client`. The returned function gives the server's error while the client's
 * handshakes fail, and `undefined` otherwise.
 */
export function watchAuth(client: Emitter): () => Error | undefined {
    refusals ??= new WeakMap();

    const events = (globalThis as Emitter).process?.getBuiltinModule?.("events");
    // Listen with `errorMonitor`. An "error" listener would count as handling the errors, and so
    // hide them from an application that has no listener of its own.
    const monitor = (events ?? client.constructor)?.errorMonitor;
    const needsListeners = monitor && client.on && !refusals.has(client);
    if (needsListeners) recordRefusals(client, monitor, refusals);

    return () => (client.isReady || client.status === "ready" ? undefined : refusals?.get(client));
}

/** Keeps the client's entry in `refusals` up to date. */
function recordRefusals(client: Emitter, errorMonitor: symbol, refusals: Refusals): void {
    refusals.set(client, undefined);

    // Read the server's first reply directly from the socket. ioredis 5.11 ignores the replies to
    // its `CLIENT SETINFO` (`connectHandler`), even "max number of clients reached", after which
    // the server closes the connection. See "the last words of a server are quoted" in
    // connections.test.js.
    let errorReply: string | undefined;
    client.on("connect", () => {
        let chunks = 0;
        client.stream?.on("data", (bytes: string) => {
            chunks += 1;
            const isFirstReply = chunks === 1 && client.status !== "ready";
            errorReply = isFirstReply ? /^-(.*)/.exec(bytes)?.[1] : undefined;
        });
    });

    client.on("close", () => {
        if (errorReply) refusals.set(client, new Error(errorReply));
    });
    client.on("ready", () => {
        errorReply = undefined;
        refusals.set(client, undefined);
    });
    client.on(errorMonitor, (error: Error) => {
        refusals.set(client, codeOf(error?.message) ? error : undefined);
    });
}
