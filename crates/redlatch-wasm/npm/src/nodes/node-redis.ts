// The adapter for node-redis, the `redis` package.
import { InvalidRequestError } from "../base/error.js";
import { sendError } from "../base/node-error.js";
import type { Node, OwnSend, Reply, Signal } from "../base/node.js";
import { type Server, addressOf, checkDatabase, databaseInPath } from "./address.js";
import { libraryOf, refuseLibrary } from "./library.js";
import { watchAuth } from "./auth.js";
import { ServerWatch, forward } from "./server-watch.js";
import { type Subscribe, firstKey, nameIfAny, onEnd, rethrowWithAdvice } from "./shared.js";
import { slotOf } from "./slot.js";

/** The part of a node-redis client that this package uses. */
export interface NodeRedisLike {
    sendCommand(args: string[], options?: any): Promise<unknown>;
}

/** A cluster or a Sentinel client of node-redis, whose `sendCommand` has other arguments. */
type NodeRedisRouter = { masters: unknown } | { commandOptions: unknown };

/**
 * Creates a node from a connected client, pool, cluster or Sentinel client of node-redis.
 *
 * Only the node of a plain client notices a restart of the server, with two `INFO` commands on each
 * connection. A holder learns of the restart only when node-redis has reconnected. By default, that
 * takes up to 2.2 s of the 6 s for which rivals wait.
 *
 * Set `pingInterval: 30_000` to notice a dead connection, and listen for `error`, or the process
 * exits. After a failover, close the client and reconnect. In a cluster, node-redis 5 does not
 * recover from a primary's crash. Version 6 does, unless the primary hangs or its address moves.
 *
 * The node refuses a client that ignores the database in its URL. For a cluster, set
 * `defaults.database`. The node cannot detect a wrong database in these cases:
 *
 * - A path such as `/1` overrides the option `database`.
 * - `duplicate()` copies the options, but forgets `select()`.
 * - A reconnect can forget a raw `SELECT`, and credentials that are not in the options.
 * - If the user lacks `+select`, node-redis only emits `error`, and can lock in database 0.
 * - After a change of database, renewals and releases miss their keys.
 */
export function nodeRedis(client: NodeRedisLike | NodeRedisRouter, name?: string): Node {
    checkNodeRedis(client);

    const refusal = watchAuth(client);
    const explain = (error: Error): never => {
        if (error?.message === "The client is offline") throw sendError(error, false);
        // Replace "The command was aborted" by its real cause, the missing connection. node-redis
        // 5.12 stops listening to the signal once it writes a command (`client/commands-queue.js`),
        // so an aborted command was never sent.
        if (error?.message !== "The command was aborted") return rethrowWithAdvice(error);
        throw refusal() ?? sendError("not connected in time", false);
    };

    const isSingle = "duplicate" in client && !("masters" in client || "getSentinelNode" in client);
    const watch = isSingle ? watchOf(client) : undefined;

    const send: Node["send"] & Pick<OwnSend, "health"> = (args, options) => {
        if (refusal()) return Promise.reject(refusal());

        const { signal } = options;
        if (!watch) return sendCommand(client, args, signal).catch(explain);

        if (isConnected(client)) watch.read();
        const afterInfo = (reply: Reply): Reply | Promise<Reply> => {
            // This reply may be the first on a connection that is not `ready` yet: see `watchOf`.
            watch.read();
            return watch.afterInfo(reply);
        };
        const sendOnce = (args: string[]): Promise<Reply> =>
            sendCommand(client, args, signal).then(afterInfo, explain);
        return watch.sendWithRetry(sendOnce, args, options as object);
    };
    send.health = { isDown: () => isReconnecting(client), watch };

    return {
        ...nameIfAny(name),
        address: nodeRedisAddress(client),
        allowsBatches: true,
        prefersHashes: true,
        ...(isSingle && { isOrdered: true, subscribe: nodeRedisSubscriber(client) }),
        ...("masters" in client && { shardOf: (key) => primaryOf(client, key) }),
        // Only give advice about dead idle connections, and don't reconnect: node-redis cannot
        // replace a connection without failing the application's commands.
        ...(!hasPings(client) && {
            timeoutHint: "if idle connections get dropped, set `pingInterval` of node-redis",
        }),
        send,
    };
}

let watches: WeakMap<object, ServerWatch> | undefined;

/** Returns the watch of a client with a single connection, or `undefined` for a mock. */
function watchOf(client: any): ServerWatch | undefined {
    if (typeof client.isPubSubActive !== "boolean") return undefined;

    // The results of `withTypeMapping` and the like share the connection of their `_self`.
    const owner = client._self ?? client;
    watches ??= new WeakMap();
    const known = watches.get(owner);
    if (known) return known;

    const hasSentinels = false;
    const watch = new ServerWatch(
        (args, onReply) => forward(sendCommand(owner, args, undefined), onReply),
        hasSentinels,
    );
    // node-redis 6.4 writes queued commands with its handshake, and can resolve them before it
    // emits `ready`. The vote of a restarted server would then count with the previous `INFO`.
    owner.on("connect", () => watch.noteConnection());
    owner.on("reconnecting", () => watch.noteClose());
    owner.on("ready", () => {
        if (isConnected(owner)) watch.read();
    });
    watches.set(owner, watch);
    return watch;
}

function checkNodeRedis(client: any): void {
    // ioredis, GLIDE 2.6 and node-redis 3 have a `sendCommand` with other arguments.
    if (libraryOf(client)?.[0] !== "sendCommand") refuseLibrary("nodeRedis", client);

    // A client has parsed its URL into `options`. A cluster has only the private `_options`.
    const { url, database } = client.options ?? client._options?.defaults ?? {};
    const roots: { url?: string }[] = client._options?.rootNodes ?? [];
    checkDatabase([url, ...roots.map((root) => root.url)], databaseInPath(url) ?? database);

    const refuse = (what: string): never => {
        throw new InvalidRequestError(`\`nodeRedis\` cannot use ${what}`);
    };

    // Refuse a client with a `keyPrefix`. node-redis 6.4 does not apply it to `sendCommand`, so
    // applications with different prefixes would share their locks. Read the private `_keyPrefix`:
    // it is the only property that has the prefix for every kind of client, and it is set only if
    // the client applies the prefix. clients.test.js checks that each kind is refused.
    if (client._keyPrefix?.length) {
        refuse(
            "a client with a `keyPrefix`, which locks would ignore; pass one without. To keep " +
                "locks apart, give the prefix to `Redlatch`, which changes their keys",
        );
    }
    if (client._mgr && client.withTypeMapping) {
        refuse(
            "a multi-database client, because two processes may lock in different databases; " +
                "make a node of a separate client for each database",
        );
    }

    const isLegacy = client.EVALSHA && !client.on && client.sendCommand.length === 0;
    if (isLegacy || (client.options?.legacyMode && !client.legacy)) {
        refuse("the legacy mode; pass `client.v4`, or the client whose `legacy()` you called");
    }
}

function sendCommand(client: any, args: string[], abortSignal: Signal | undefined): Promise<Reply> {
    // Override `typeMapping` and `asap`, because node-redis 5.12 merges the client's
    // `commandOptions` into these options (`sendCommand` in `client/index.js`). The application's
    // `typeMapping` could turn numbers into strings, and its `asap` would let a release overtake
    // its acquire.
    const options = { abortSignal, typeMapping: {}, asap: false };

    // A cluster client takes the command's first key as an extra argument, to route the command.
    // Cluster and Sentinel clients both take a read-only flag.
    if ("masters" in client) return client.sendCommand(firstKey(args), false, args, options);
    // A client that is leased from a Sentinel client can be recognized only by `_execute`.
    if ("getSentinelNode" in client || "_execute" in client) {
        return client.sendCommand(false, args, options);
    }
    return client.sendCommand(args, options);
}

function primaryOf({ slots }: any, key: string): string | undefined {
    return slots?.[slotOf(key)]?.master?.address;
}

function isConnected({ isOpen, isReady }: any): boolean {
    return isOpen && isReady;
}

function isReconnecting({ isOpen, isReady }: any): boolean {
    return isOpen && isReady === false;
}

function hasPings(client: any): boolean {
    return Boolean((client.options ?? client._options?.defaults)?.pingInterval);
}

/**
 * Returns the address of a node-redis client. A Sentinel client hides its options, so it has no
 * address.
 */
function nodeRedisAddress(client: any): string | undefined {
    const serverOf = ({ url, socket }: { url?: string; socket?: Server }): Server =>
        url ?? socket ?? {};
    if ("masters" in client) return addressOf(client._options?.rootNodes?.map(serverOf));

    // The client has parsed its URL into `options`.
    const { options } = client;
    return options && addressOf([options.socket ?? serverOf(options)], options.database);
}

function nodeRedisSubscriber(client: any): Subscribe {
    return async (channel, listener, subscription) => {
        if (client.isOpen === false) return subscription.abort();

        const socket = { ...client.options?.socket, reconnectStrategy: false };
        // Give the subscriber no cache. By default, a duplicate shares the application's
        // `clientSideCache`, and node-redis 5.12 clears that cache when a connection closes
        // (`onClose` in `client/cache.js`). So the application would lose its cache at the end of
        // each wait.
        const subscriber = client.duplicate({ socket, clientSideCache: undefined });

        const end = (): void => subscription.abort();
        subscriber.on("error", end).unref();
        client.on("end", end);
        onEnd(subscription, () => client.off("end", end));
        // Destroy the subscriber only after its `connect` event. If a client of node-redis 5.12 is
        // destroyed before it has its socket, it connects anyway, and the socket stays open
        // (`#connect` and `destroySocket` in `client/socket.js`).
        subscriber.once("connect", () =>
            onEnd(subscription, () =>
                (subscriber.destroy ?? subscriber.disconnect).call(subscriber),
            ),
        );

        await subscriber.connect();
        await subscriber.subscribe(channel, (message: unknown) => listener(`${message}`));
    };
}
