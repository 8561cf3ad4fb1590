import { sleep } from "../base/clock.js";
import { BATCH } from "../base/constants.js";
import { InvalidRequestError, NodeError, nodeError } from "../base/error.js";
import type { Node, Reply, Signal, Subscription } from "../base/node.js";
import { refuseLibrary } from "../peers/list.js";
import { type Server, addressOf, addressOfUrl } from "./address.js";
import { corkOf } from "./cork.js";
import { watchLogin } from "./login.js";
import { Reconnect } from "./reconnect.js";

/** The part of an ioredis client or cluster that this package uses. */
export interface IoredisLike {
    call(command: string, ...args: any[]): Promise<unknown>;
    readonly options?: object;
}

/** A client or a cluster of ioredis 4, whose declarations leave `call` out. */
type Ioredis4 = { defineCommand: unknown };

/** The ioredis options that this package reads. A cluster nests them in `redisOptions`. */
interface Options {
    host?: string;
    port?: number;
    path?: string;
    db?: number;
    /** Decides where the client connects, whatever the host is. */
    Connector?: unknown;
    sentinels?: readonly { host?: string; port?: number }[] | null;
    /** The primary's name in Sentinel. */
    name?: string;
    keyPrefix?: unknown;
    stringNumbers?: boolean;
    enableAutoPipelining?: boolean;
    socketTimeout?: number;
    redisOptions?: Options;
}

/**
 * A node that uses an existing ioredis client. There is no need to wait for a command that its
 * queue holds back: a late answer does no harm.
 */
export function ioredis(client: IoredisLike | Ioredis4, name?: string): Node {
    const redis = client as IoredisLike;
    if (!redis.call && !isMock(redis)) refuseLibrary("ioredis", redis);
    if (hasKeyPrefix(redis)) {
        throw new InvalidRequestError(
            "a client with a `keyPrefix` cannot lock, because it renames the library's own keys; give the prefix to `Redlatch`",
        );
    }
    return { ...commands(redis, name), allowsBatches: true };
}

/** @internal */
export function hasKeyPrefix(client: IoredisLike): boolean {
    const { keyPrefix, redisOptions }: Options = client.options ?? {};
    return Boolean(keyPrefix || redisOptions?.keyPrefix);
}

/** Creates a node from an ioredis client, even if the client has a key prefix. @internal */
export function commands(client: IoredisLike, name?: string): Node {
    const options: Options = client.options ?? {};
    const { host, port, path, sentinels, name: primary, stringNumbers, redisOptions } = options;
    const hasStringNumbers = stringNumbers || redisOptions?.stringNumbers;
    const sendOn = "commandQueue" in client ? senderOf(client) : call;
    const cork = corkOf(client);
    const refusal = watchLogin(client);
    return {
        // With Sentinel, `host` is unused and is the same for all clients.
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
            !("slots" in client) &&
            !isMock(client) && { isOrdered: true, subscribe: ioredisSubscriber(client) }),
        ...(!(redisOptions ?? options).socketTimeout && {
            timeoutHint: `if connections get dropped, set \`${"slots" in client ? "redisOptions." : ""}socketTimeout\` of ioredis`,
        }),
        send(args, options?: { signal: Signal; isRelease?: boolean }) {
            if (refusal()) return Promise.reject(refusal());
            cork(args);
            const reply = sendOn(client, args, options?.isRelease);
            return hasStringNumbers ? reply.then(withNumbers) : reply;
        },
    };
}

/** Whether it is a client of ioredis-mock, which has a method for each command, but no `call`. */
export function isMock(client: object): boolean {
    const { call, defineCommand } = client as { call?: unknown; defineCommand?: unknown };
    return call === undefined && "options" in client && typeof defineCommand === "function";
}

type Send = (client: any, command: readonly string[], isRelease?: boolean) => Promise<Reply>;

let reconnects: WeakMap<object, Reconnect> | undefined;

/** Sends on the one connection of a client, which is not a cluster or a mock. */
function senderOf(client: any): Send {
    reconnects ??= new WeakMap();
    const reconnect = reconnects.get(client) ?? new Reconnect(client);
    reconnects.set(client, reconnect);
    return (_, command, isRelease) => {
        const stream = client.status === "ready" && client.stream;
        reconnect.noteSent(command);
        return call(client, command).then(
            (reply) =>
                stream && stream !== client.stream
                    ? afterRepetition(client, command, isRelease, reply)
                    : reply,
            (error) => {
                if (isReadOnly(error)) reconnect.now();
                throw error;
            },
        );
    };
}

/** After any reconnect, ioredis repeats pending commands, which may then meet their own effect. */
async function afterRepetition(
    client: object,
    [name, key = "", token]: readonly string[],
    isRelease: boolean | undefined,
    reply: Reply,
): Promise<Reply> {
    // The commands of a batch that has failed are sent again, one by one.
    if (key === BATCH) throw new NodeError("the connection was replaced");
    // The lock would take the missing key for a sign of its loss.
    if (isRelease && `${reply}` === "0") return [1];
    if (name !== "SET" || reply !== null) return reply;
    return (await call(client, ["GET", key])) === token ? "OK" : null;
}

function call(client: any, command: readonly string[]): Promise<Reply> {
    const args = command.slice(1);
    // Before 5.9, ioredis finds the keys of a command only by its lowercase name. Without them it
    // adds no prefix, and asks the wrong node of a cluster.
    const name = (command[0] as string).toLowerCase();
    if (isMock(client)) return client[name](...args);
    if (!client.options?.enableAutoPipelining) return client.call(name, ...args);
    // An automatic pipeline of a cluster takes the hash of a script for its key, and then fails
    // for keys on different servers.
    if ("slots" in client)
        return client
            .pipeline()
            [name](...args)
            .exec()
            .then(onlyReply);
    // In an automatic pipeline of ioredis 4, `call` loses the name of the command.
    return client[name](...args);
}

function onlyReply([[error, reply]]: [[Error | null, Reply]]): Reply {
    if (error) throw error;
    return reply;
}

/** Undoes `stringNumbers`. A text that looks like a number reads the same afterwards. */
function withNumbers(reply: Reply): Reply {
    if (Array.isArray(reply)) return reply.map(withNumbers);
    const number = Number(reply);
    return Number.isSafeInteger(number) && `${number}` === reply ? number : reply;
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
        if (client.status === "end") return subscription.abort();
        // The connection ends at its first failure.
        const never = (): null => null;
        const own = client.duplicate({
            lazyConnect: true,
            retryStrategy: never,
            sentinelRetryStrategy: never,
            disconnectTimeout: 0,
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

function nodeRedisSubscriber(client: any): Subscribe {
    return async (channel, listener, subscription) => {
        if (client.isOpen === false) return subscription.abort();
        const socket = { ...client.options?.socket, reconnectStrategy: false };
        // Closing a connection empties its cache, which may be the application's.
        const own = client.duplicate({ socket, clientSideCache: undefined });
        const end = (): void => subscription.abort();
        own.on("error", end).unref();
        client.on("end", end);
        onEnd(subscription, () => client.off("end", end));
        // A client that is destroyed before it has its socket goes on to connect, and stays open.
        own.once("connect", () =>
            onEnd(subscription, () => (own.destroy ?? own.disconnect).call(own)),
        );
        await own.connect();
        await own.subscribe(channel, (message: unknown) => listener(`${message}`));
    };
}

function bunSubscriber(client: any): Subscribe {
    return async (channel, listener, subscription) => {
        const own = await client.duplicate();
        own.onclose = () => subscription.abort();
        const connected = own.connect();
        onEnd(subscription, () => own.close());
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

/** The part of a node-redis client that this package uses. */
export interface NodeRedisLike {
    sendCommand(args: string[], options?: any): Promise<unknown>;
}

/** A cluster or a Sentinel client of node-redis, whose `sendCommand` has other arguments. */
type NodeRedisRouter = { masters: unknown } | { commandOptions: unknown };

/** Creates a node from a connected client, pool, cluster or Sentinel client of node-redis. */
export function nodeRedis(client: NodeRedisLike | NodeRedisRouter, name?: string): Node {
    checkNodeRedis(client);
    const refusal = watchLogin(client);
    const explain = (error: Error): never => {
        // Only a command that is still in the client's queue can be aborted.
        if (error?.message !== "The command was aborted") return rethrowWithAdvice(error);
        throw refusal() ?? nodeError({ message: "not connected in time" });
    };
    return {
        ...named(name),
        address: nodeRedisAddress(client),
        allowsBatches: true,
        prefersHashes: true,
        ...("duplicate" in client &&
            !("masters" in client || "getSentinelNode" in client) && {
                isOrdered: true,
                subscribe: nodeRedisSubscriber(client),
            }),
        // node-redis cannot replace a connection without failing the application's commands.
        ...(!hasPings(client) && {
            timeoutHint: "if idle connections get dropped, set `pingInterval` of node-redis",
        }),
        send: (args, { signal }) =>
            refusal()
                ? Promise.reject(refusal())
                : sendCommand(client, args, signal).catch(explain),
    };
}

function checkNodeRedis(client: any): void {
    // ioredis and node-redis 3 have a `sendCommand` with other arguments.
    if (!client.sendCommand || client.defineCommand || client.send_command)
        refuseLibrary("nodeRedis", client);
    const refuse = (what: string): never => {
        throw new InvalidRequestError(`\`nodeRedis\` cannot use ${what}`);
    };
    // Only this property has the prefix of each kind of client, and only if that client applies it.
    if (client._keyPrefix?.length)
        refuse(
            "a client with a `keyPrefix`, which locks would ignore; pass one without. To keep " +
                "locks apart, give the prefix to `Redlatch`, which changes their keys",
        );
    if (client._mgr && client.withTypeMapping)
        refuse(
            "a multi-database client, because two processes may lock in different databases; " +
                "make a node of a separate client for each database",
        );
    const isLegacy = client.EVALSHA && !client.on && client.sendCommand.length === 0;
    if (isLegacy || (client.options?.legacyMode && !client.legacy))
        refuse("the legacy mode; pass `client.v4`, or the client whose `legacy()` you called");
}

function sendCommand(client: any, args: string[], abortSignal: Signal): Promise<Reply> {
    // The application's options may turn numbers into strings, or reverse the order of commands.
    const options = { abortSignal, typeMapping: {}, asap: false };
    // A cluster needs the first key. Cluster and Sentinel clients both need a read-only flag.
    if ("masters" in client) return client.sendCommand(firstKey(args), false, args, options);
    // The client that a Sentinel client lends has only the second property.
    if ("getSentinelNode" in client || "_execute" in client)
        return client.sendCommand(false, args, options);
    return client.sendCommand(args, options);
}

/** The first key of a command. @internal */
export function firstKey(args: readonly string[]): string | undefined {
    return args[args[0]?.startsWith("EVAL") ? 3 : 1];
}

/** Whether a replica has refused to write. Redis 6 has the code in the middle of the message. */
function isReadOnly(error: unknown): boolean {
    return /\b(READONLY|ReadOnly:)/.test(`${(error as Error | undefined)?.message}`);
}

function hasPings(client: any): boolean {
    return Boolean((client.options ?? client._options?.defaults)?.pingInterval);
}

/** Says what to do about a connection to a former primary. */
function rethrowWithAdvice(error: unknown): never {
    if (!isReadOnly(error)) throw error;
    const message =
        "READONLY the server is a replica; if there was a failover, close the client and reconnect";
    throw nodeError({ message, code: "READONLY" });
}

/**
 * Returns the address of a node-redis client. A Sentinel client hides its options, so it has none.
 */
function nodeRedisAddress(client: any): string | undefined {
    const serverOf = ({ url, socket }: { url?: string; socket?: Server }): Server =>
        url ?? socket ?? {};
    if ("masters" in client) return addressOf(client._options?.rootNodes?.map(serverOf));
    // The client has put the parts of its URL there.
    const { options } = client;
    return options && addressOf([options.socket ?? serverOf(options)], options.database);
}

/** For clients that have no option to keep a connection in use. */
const PING_HINT = "if idle connections get dropped, send a PING every 30 s";

/** The part of Bun's `RedisClient` that this package uses. */
export interface BunRedisLike {
    send(command: string, args: string[]): Promise<unknown>;
}

/**
 * Creates a node from Bun's `RedisClient`. The client hides its `url`, so pass that as well: see
 * {@link Node.address}.
 */
export function bunRedis(
    client: BunRedisLike,
    name?: string | { readonly name?: string; readonly url?: string | undefined },
): Node {
    if (!client.send) refuseLibrary("bunRedis", client);
    const options = typeof name === "object" ? name : { name, url: undefined };
    return {
        ...named(options.name),
        address: options.url && addressOfUrl(options.url),
        prefersHashes: true,
        isOrdered: true,
        timeoutHint: PING_HINT,
        send: ([command = "", ...args]) =>
            client.send(command, args).catch(rethrowWithAdvice) as Promise<Reply>,
        subscribe: bunSubscriber(client),
    };
}

/** The part of a `GlideClient` that this package uses. */
export interface GlideLike {
    customCommand(args: string[]): Promise<unknown>;
}

/** Creates a node from a Valkey `GlideClient` and the configuration that it was created with. */
export function glide(client: GlideLike, configuration: object, name?: string): Node {
    if (!client.customCommand) refuseLibrary("glide", client);
    const { addresses, databaseId }: { addresses?: Server[]; databaseId?: number } =
        configuration ?? {};
    return {
        ...named(name),
        address: addressOf(addresses, databaseId),
        prefersHashes: true,
        logsErrors: true,
        timeoutHint: PING_HINT,
        send: (args) => client.customCommand(args).catch(rethrowWithCode) as Promise<Reply>,
        // In a cluster, a server does not count the subscribers of the others.
        ...(!("pubsubShardChannels" in client) && {
            subscribe: glideSubscriber(client, configuration),
        }),
    };
}

const UNSUBSCRIBE_MS = 1000;

/** GLIDE connects and subscribes again by itself. */
function glideSubscriber(client: any, configuration: object): Subscribe {
    return async (channel, listener, subscription) => {
        const exact = 0;
        const channels = new Set([channel]);
        // The versions that can subscribe later repeat a rejected subscription of their
        // configuration without a pause, thousands of times a second.
        const isLater = "subscribeLazy" in client && "getSubscriptions" in client;
        const pubsubSubscriptions = {
            channelsAndPatterns: isLater ? {} : { [exact]: channels },
            callback: ({ message }: { message: unknown }) => listener(`${message}`),
        };
        const own = await client.constructor.createClient({
            ...configuration,
            lazyConnect: false,
            clientSideCache: undefined,
            pubsubSubscriptions,
        });
        if (!isLater) return onEnd(subscription, () => own.close());
        // These versions log an error if they are closed with a subscription.
        onEnd(subscription, () => own.unsubscribe(null, UNSUBSCRIBE_MS).finally(() => own.close()));
        // `subscribe`, which waits for the confirmation, repeats the command in the same way.
        await own.subscribeLazy(channels);
        for (let pause = 1; !subscription.signal.aborted; pause *= 2) {
            await sleep(pause);
            const { actualSubscriptions } = await own.getSubscriptions();
            if (actualSubscriptions[exact]?.size > 0) return;
        }
    };
}

/** GLIDE replaces the codes of the server by words of its own. */
function rethrowWithCode(error: Error): never {
    const [, code] =
        [
            ["NoScriptError", "NOSCRIPT"],
            ["PermissionDenied", "NOPERM"],
        ].find(([word]) => error?.message?.includes(`${word}:`)) ?? [];
    if (code) throw nodeError({ message: `${code} ${error.message}`, code });
    // GLIDE's `requestTimeout` usually expires before the node timeout.
    if (error?.name === "TimeoutError")
        throw nodeError({ message: `${error.message}; ${PING_HINT}` });
    return rethrowWithAdvice(error);
}

function named(name: string | undefined): { name?: string } {
    return name ? { name } : {};
}
