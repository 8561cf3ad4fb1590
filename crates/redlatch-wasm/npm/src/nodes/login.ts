// ioredis and node-redis report a refused login as an event, and keep the commands in a queue.
// Without this, a wrong password would look like a node that does not answer.

// biome-ignore lint/suspicious/noExplicitAny: a client of either library, in any version
type Emitter = any;

let refusals: WeakMap<object, Error | undefined> | undefined;

/** Returns a function that gives the server's error, as long as it refuses the client's login. */
export function watchLogin(client: Emitter): () => Error | undefined {
    refusals ??= new WeakMap();
    const events = (globalThis as Emitter).process?.getBuiltinModule?.("events");
    // Unlike a listener for "error", this one leaves unhandled errors unhandled.
    const monitor = (events ?? client.constructor)?.errorMonitor;
    if (monitor && client.on && !refusals.has(client)) {
        refusals.set(client, undefined);
        client.on("ready", () => refusals?.set(client, undefined));
        client.on(monitor, (error: Error) =>
            refusals?.set(client, /^(WRONGPASS|NOAUTH)/.test(error?.message) ? error : undefined),
        );
    }
    return () => (client.isReady || client.status === "ready" ? undefined : refusals?.get(client));
}
