import { InvalidRequestError, nodeError } from "../error.js";
import type { Node, Reply, Signal, Subscription } from "../node.js";
import { type Server, addressOf, addressOfUrl } from "./address.js";

/** What this package uses of a client, or a cluster, of ioredis. */
export interface IoredisLike {
    call(command: string, ...args: any[]): Promise<unknown>;
    readonly options?: object;
}

/** What a client is asked about. A cluster has its clients' options in its own. */
interface Options {
    host?: string;
    port?: number;
    path?: string;
    db?: number;
    /** Decides where the client connects, whatever the host is. */
    Connector?: unknown;
    sentinels?: readonly { host?: string; port?: number }[] | null;
    /** What the sentinels call the primary. */
    name?: string;
    keyPrefix?: unknown;
    stringNumbers?: boolean;
    redisOptions?: Options;
}

/**
 * A node that uses an existing ioredis client. There is no need to wait for a command that its
 * queue holds back: a late answer does no harm.
 */
export function ioredis(client: IoredisLike, name?: string): Node {
    if (hasKeyPrefix(client)) {
        throw new InvalidRequestError(
            "a client with a `keyPrefix` cannot lock, because it renames the library's own keys, too; give the prefix " +
                "to `Redlatch`, whose option `keyPrefix` does the same for resources",
        );
    }
    return commands(client, name);
}

/** @internal */
export function hasKeyPrefix(client: IoredisLike): boolean {
    const { keyPrefix, redisOptions }: Options = client.options ?? {};
    return Boolean(keyPrefix || redisOptions?.keyPrefix);
}

/** A node by a client that may have a prefix for keys. @internal */
export function commands(client: IoredisLike, name?: string): Node {
    const options: Options = client.options ?? {};
    const { host, port, path, sentinels, name: primary, stringNumbers, redisOptions } = options;
    if (stringNumbers || redisOptions?.stringNumbers) {
        throw new InvalidRequestError(
            "a client with `stringNumbers` cannot lock: numbers must be numbers",
        );
    }
    return {
        // By Sentinel, every client has the same host, which is not used.
        ...named(
            name ??
                path ??
                (sentinels?.[0]
                    ? `${sentinels[0].host}:${sentinels[0].port}/${primary}`
                    : host && `${host}:${port}`),
        ),
        address: ioredisAddress(client, options),
        prefersHashes: true,
        // In a cluster, a server does not count the subscribers of the others.
        ...("duplicate" in client &&
            !("slots" in client) && { isOrdered: true, subscribe: ioredisSubscriber(client) }),
        send([command = "", ...args]) {
            // Before 5.9, ioredis finds the keys of a command only by its lowercase name. Without
            // them it adds no prefix, and asks the wrong node of a cluster.
            return client.call(command.toLowerCase(), ...args) as Promise<Reply>;
        },
    };
}

function ioredisAddress(client: object, options: Options): string | undefined {
    const { host, path, db, sentinels, name, Connector } = options;
    if (sentinels) return addressOf(sentinels, db, name);
    const { startupNodes } = client as { startupNodes?: Server[] };
    return addressOf(startupNodes ?? ((host || path) && !Connector ? [options] : undefined), db);
}

type Subscribe = NonNullable<Node["subscribe"]>;

function ioredisSubscriber(client: any): Subscribe {
    return async (channel, listener, subscription) => {
        const never = (): null => null;
        const own = client.duplicate({
            lazyConnect: true,
            retryStrategy: never,
            sentinelRetryStrategy: never,
        });
        const end = (): void => subscription.abort();
        own.on("error", end)
            .on("close", end)
            .on("message", (_: string, message: string) => listener(message));
        // After a failover, the client has another server.
        client.on("close", end);
        onEnd(subscription, () => {
            client.off("close", end);
            own.disconnect();
        });
        await own.connect();
        await own.subscribe(channel);
    };
}

/** For node-redis and for Bun, whose clients differ in how they tell of their end. */
function subscriber(client: any): Subscribe {
    return async (channel, listener, subscription) => {
        const own = await client.duplicate();
        const end = (): void => subscription.abort();
        if (own.on) own.on("error", end).unref();
        else own.onclose = end;
        const connected = own.connect();
        onEnd(subscription, () => (own.destroy ?? own.disconnect ?? own.close).call(own));
        await connected;
        await own.subscribe(channel, (message: unknown) => listener(`${message}`));
    };
}

/**
 * Closes a connection at the end of its subscription. Some clients throw if it is closed already.
 */
function onEnd({ signal }: Subscription, close: () => unknown): void {
    const quietly = (): void =>
        void Promise.resolve()
            .then(close)
            .catch(() => {});
    if (signal.aborted) quietly();
    else signal.addEventListener("abort", quietly);
}

/** What this package uses of a client of node-redis. */
export interface NodeRedisLike {
    sendCommand(args: string[], options?: any): Promise<unknown>;
}

/** A node by a connected client of node-redis that the application has already. */
export function nodeRedis(client: NodeRedisLike, name?: string): Node {
    return {
        ...named(name),
        address: nodeRedisAddress(client),
        prefersHashes: true,
        ...("duplicate" in client &&
            !("masters" in client || "getSentinelNode" in client) && {
                isOrdered: true,
                subscribe: subscriber(client),
            }),
        send(args, { signal }) {
            const options = { abortSignal: signal as Signal };
            const { sendCommand } = client as { sendCommand(...args: any[]): Promise<Reply> };
            // A cluster wants to know the first key, and both whether the command only reads.
            if ("masters" in client)
                return sendCommand.call(
                    client,
                    args[args[0]?.startsWith("EVAL") ? 3 : 1],
                    false,
                    args,
                    options,
                );
            if ("getSentinelNode" in client) return sendCommand.call(client, false, args, options);
            return sendCommand.call(client, args, options);
        },
    };
}

/** A client by Sentinel hides its options. */
function nodeRedisAddress(client: any): string | undefined {
    const serverOf = ({ url, socket }: { url?: string; socket?: Server }): Server =>
        url ?? socket ?? {};
    if ("masters" in client) return addressOf(client._options?.rootNodes?.map(serverOf));
    // The client has put the parts of its URL there.
    const { options } = client;
    return options && addressOf([options.socket ?? serverOf(options)], options.database);
}

/** What this package uses of a `RedisClient` of Bun. */
export interface BunRedisLike {
    send(command: string, args: string[]): Promise<unknown>;
}

/**
 * A node by a `RedisClient` of Bun. The client hides its `url`, so pass that as well: see
 * {@link Node.address}.
 */
export function bunRedis(
    client: BunRedisLike,
    name?: string | { readonly name?: string; readonly url?: string | undefined },
): Node {
    const options = typeof name === "object" ? name : { name, url: undefined };
    return {
        ...named(options.name),
        address: options.url && addressOfUrl(options.url),
        prefersHashes: true,
        isOrdered: true,
        send: ([command = "", ...args]) => client.send(command, args) as Promise<Reply>,
        subscribe: subscriber(client),
    };
}

/** What this package uses of a `GlideClient`. */
export interface GlideLike {
    customCommand(args: string[]): Promise<unknown>;
}

/** A node by a `GlideClient` of Valkey GLIDE, and the configuration that it was created with. */
export function glide(client: GlideLike, configuration: object, name?: string): Node {
    const { addresses, databaseId }: { addresses?: Server[]; databaseId?: number } =
        configuration ?? {};
    return {
        ...named(name),
        address: addressOf(addresses, databaseId),
        prefersHashes: true,
        send: (args) => client.customCommand(args).catch(rethrowWithCode) as Promise<Reply>,
        // GLIDE connects and subscribes again by itself.
        async subscribe(channel, listener, subscription) {
            const exact = 0;
            const pubsubSubscriptions = {
                channelsAndPatterns: { [exact]: new Set([channel]) },
                callback: ({ message }: { message: unknown }) => listener(`${message}`),
            };
            const own = await (client.constructor as any).createClient({
                ...configuration,
                lazyConnect: false,
                pubsubSubscriptions,
            });
            onEnd(subscription, () => own.close());
        },
    };
}

/** GLIDE replaces the codes of the server by words of its own. */
function rethrowWithCode(error: Error): never {
    const [, code] =
        [
            ["NoScriptError", "NOSCRIPT"],
            ["PermissionDenied", "NOPERM"],
        ].find(([word]) => error?.message?.includes(`${word}:`)) ?? [];
    throw code ? nodeError({ message: `${code} ${error.message}`, code }) : error;
}

function named(name: string | undefined): { name?: string } {
    return name ? { name } : {};
}
