// The adapter for ioredis.
import { InvalidRequestError } from "../base/error.js";
import { sendError } from "../base/node-error.js";
import type { Node, OwnSend, Reply } from "../base/node.js";
import { type Server, addressOf, checkDatabase } from "./address.js";
import { corkOf } from "./cork.js";
import { IoredisWatch } from "./ioredis-watch.js";
import { refuseLibrary } from "./library.js";
import { watchAuth } from "./auth.js";
import { Reconnect } from "./reconnect.js";
import { type Subscribe, afterReplay, isOfReplica, nameIfAny, onEnd } from "./shared.js";
import { slotOf } from "./slot.js";

/** The part of an ioredis client or cluster that this package uses. */
export interface IoredisLike {
    call(command: string, ...args: any[]): Promise<unknown>;
    readonly options?: object;
}

// @types/ioredis 4.28 does not declare `call`, which the clients of ioredis 4 do have. So the
// compiler would refuse them as an `IoredisLike`. ioredis 5 brings its own declarations.

/** A client or a cluster of ioredis 4, whose declarations leave `call` out. */
type Ioredis4 = { defineCommand: unknown };

/** The ioredis options that this package reads. A cluster nests them in `redisOptions`. */
interface Options {
    host?: string;
    port?: number;
    path?: string;
    db?: number;
    /** A custom connector. If set, it decides where the client connects, and `host` is ignored. */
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
 * A node that uses an existing ioredis client. The client's offline queue may stay on: a command
 * that the queue holds back for too long times out, and its late reply does no harm.
 *
 * Give locks a separate client with a `socketTimeout`. On the application's client, that option can
 * make a write run twice, because ioredis resends all pending commands after the timeout.
 *
 * The node makes a client that is not a cluster reconnect in two cases, at most once in 5 s:
 *
 * - The server replies as a replica, with `READONLY` or `MASTERDOWN`. Pending commands get up to 2
 *   s (`disconnectTimeout`) to finish, and ioredis resends those that do not.
 * - After 30 s without traffic, the node's commands get no reply for 2 s. The client does not
 *   reconnect while commands of the application are pending.
 *
 * With Sentinel, the node also makes the client reconnect when the sentinels name a new primary.
 * To notice that, it polls each sentinel every second and subscribes to its announcements, over two
 * connections that end with the client's. It makes no client reconnect whose `retryStrategy`
 * forbids that.
 *
 * After a reconnect, ioredis 4 and 5 take a moment to repeat a `select()`. Meanwhile, the node
 * counts as unreachable.
 *
 * To notice a restart of the server, the node sends two `INFO` commands on each connection of a
 * client that is not a cluster. A holder learns of the restart only when ioredis has reconnected,
 * and has a second to stop. So let `retryStrategy` return at most 250 ms.
 *
 * The connection that `socketTimeout` has replaced can still deliver a late acquire, which blocks
 * the lock for its ttl.
 *
 * With Sentinel, set `sentinelCommandTimeout`, or a hung sentinel blocks ioredis forever. Leave
 * `failoverDetector` off, because with that option ioredis can close for good. Whenever ioredis
 * connects, it believes the first sentinel that replies, for up to a second.
 *
 * In a cluster, ioredis 5 can end the process with an unhandled rejection, if you lock in the first
 * slot that moves to a new server.
 *
 * The node refuses a client that ignores the database in its URL. For a cluster, set
 * `redisOptions.db`. The node cannot detect a wrong database in these cases:
 *
 * - A path such as `/1` overrides the option `db`. For `redis://HOST//3`, ioredis reports an error,
 *   but can lock in database 0.
 * - `duplicate()` copies the options, but forgets `select()`.
 * - A reconnect can forget `call("SELECT", …)`, and credentials that are not in the options.
 * - If the user lacks `+select`, ioredis only emits `error`, and can lock in database 0.
 * - After a change of database, renewals and releases miss their keys.
 */
export function ioredis(client: IoredisLike | Ioredis4, name?: string): Node {
    const redis = client as IoredisLike;
    if (!redis.call && !isMock(redis)) refuseLibrary("ioredis", redis);
    if (hasKeyPrefix(redis)) {
        throw new InvalidRequestError(
            "a client with a `keyPrefix` cannot lock, because it renames the library's own keys; give the prefix to `Redlatch`",
        );
    }
    checkIoredisDatabase(redis);
    return { ...commands(redis, name), allowsBatches: true };
}

/** ioredis copies the query of a URL into its options. A cluster keeps the URLs themselves. */
function checkIoredisDatabase({ options = {}, startupNodes }: any): void {
    const queryOf = (parts: any): string =>
        typeof parts === "string"
            ? parts
            : `?db=${parts.db}&database=${parts.database}&dbindex=${parts.dbindex}`;
    const used = startupNodes ? options.redisOptions?.db : options.db;
    checkDatabase([...(startupNodes ?? []), options].map(queryOf), used);
}

/** @internal */
export function hasKeyPrefix(client: IoredisLike): boolean {
    const { keyPrefix, redisOptions }: Options = client.options ?? {};
    return Boolean(keyPrefix || redisOptions?.keyPrefix);
}

/** Creates a node from an ioredis client, even if the client has a key prefix. @internal */
export function commands(client: IoredisLike, name?: string): Node {
    const options: Options = client.options ?? {};
    const { stringNumbers, redisOptions } = options;
    const hasStringNumbers = stringNumbers || redisOptions?.stringNumbers;
    // In ioredis 4.31 to 6.2, only a client with one connection has the private `commandQueue`
    // (`Redis.js` of 5.11). A cluster has neither that queue nor the socket that `senderOf` needs.
    const isCluster = "slots" in client;
    const connection = "commandQueue" in client ? connectionOf(client) : undefined;
    const sendOn = connection ? senderOf(client, connection) : isCluster ? callCluster : call;
    const watch = connection?.watch;
    const cork = corkOf(client);
    const refusal = watchAuth(client);

    const send: OwnSend = (args, options) => {
        if (refusal()) return Promise.reject(refusal());

        cork(args);
        const sendOnce = (args: string[]) => sendOn(client, args, options?.isRelease);
        const reply = watch ? watch.sendWithRetry(sendOnce, args, options) : sendOnce(args);
        return hasStringNumbers ? reply.then(withNumbers) : reply;
    };
    send.ignoresSignal = send;
    send.health = { isDown: () => isReconnecting(client), watch };

    const isSingleServer = "duplicate" in client && !isCluster && !isMock(client);
    const timeoutOption = isCluster ? "redisOptions.socketTimeout" : "socketTimeout";
    return {
        ...nameIfAny(name ?? ioredisName(options)),
        address: ioredisAddress(client, options),
        prefersHashes: true,
        // Our scripts use `PUBSUB NUMSUB` to check whether a waiter still listens. In a Redis
        // Cluster, that command misses subscribers on other servers. So subscribe only on a single
        // server, and let waiters on a cluster poll. See https://redis.io/commands/pubsub-numsub/.
        ...(isSingleServer && { isOrdered: true, subscribe: ioredisSubscriber(client) }),
        ...(isCluster && { shardOf: (key) => primaryOf(client, key) }),
        ...(!(redisOptions ?? options).socketTimeout && {
            timeoutHint: `if connections get dropped, give locks a separate ioredis client with \`${timeoutOption}\``,
        }),
        send,
    };
}

/** In ioredis 4.31 to 6.2, `slots` lists the `HOST:PORT` of each slot's servers, primary first. */
function primaryOf({ slots, options }: any, key: string): string | undefined {
    const keyPrefix = options?.keyPrefix ?? options?.redisOptions?.keyPrefix ?? "";
    return slots?.[slotOf(keyPrefix + key)]?.[0];
}

/**
 * Returns `true` for an ioredis-mock client, which has a method for each command, but no `call`.
 */
export function isMock(client: object): boolean {
    const { call, defineCommand } = client as { call?: unknown; defineCommand?: unknown };
    return call === undefined && "options" in client && typeof defineCommand === "function";
}

type Send = (client: any, command: readonly string[], isRelease?: boolean) => Promise<Reply>;

const RESTORING =
    "ioredis is reconnecting, and has yet to restore `select()`; choose the database with its option `db`";

/** The state that all nodes of one client share. */
interface Connection {
    readonly reconnect: Reconnect;
    readonly watch: IoredisWatch;
}

let connections: WeakMap<object, Connection> | undefined;

function connectionOf(client: object): Connection {
    connections ??= new WeakMap();
    const known = connections.get(client);
    if (known) return known;

    const reconnect = new Reconnect(client);
    const connection = { reconnect, watch: new IoredisWatch(client, reconnect) };
    connections.set(client, connection);
    return connection;
}

/** Returns a sender for a client with a single connection, so neither a cluster nor a mock. */
function senderOf(client: any, { reconnect, watch }: Connection): Send {
    return (_, command, isRelease) => {
        if (isRestoringDatabase(client)) return Promise.reject(sendError(RESTORING, false));

        // Remember the socket that the command is written to. If the client has a different socket
        // when the reply arrives, ioredis has replayed the command. Don't remember a socket that is
        // not writable: ioredis 5.11 can be `ready` with a half-closed socket. ioredis then queues
        // the command (`sendCommand` in `Redis.js`), and sends it only once, on the next
        // connection. If we mistook that for a replay, `afterReplay` would treat a missing key as
        // deleted, and a release could not report a lost lock.
        const stream = client.status === "ready" && client.stream.writable && client.stream;
        watch.read();
        reconnect.noteSent(command);

        return call(client, command).then(
            (reply) => {
                // The reply may have come on a connection that no event has announced.
                if (stream !== client.stream) watch.read();

                const hasReconnected = stream && stream !== client.stream;
                if (!hasReconnected) return watch.afterInfo(reply);

                // After a reconnect, ioredis 5.11 replays the pending commands (`prevCommandQueue`
                // in `redis/event_handler.js`). A replayed command is not idempotent: if it had
                // already run, a release would report a lost lock, and `SET NX` a contended lock.
                const send = (args: string[]) => call(client, args);
                const corrected = afterReplay(send, command, isRelease, reply);
                return Promise.all([corrected, watch.afterInfo(reply)]).then(([reply]) => reply);
            },
            (error) => {
                if (isOfReplica(error)) reconnect.leaveServer();

                const hasReconnected = stream && stream !== client.stream;
                if (hasReconnected) throw sendError(error, true);

                // With `enableOfflineQueue: false`, ioredis 4.31 to 6.2 reject a command that they
                // cannot write. The error has no code, but its text names the option (`sendCommand`
                // in `Redis.js` of 5.11). Without this match, the command would count as one that
                // may have run.
                const wasNeverSent = /enableOfflineQueue/.test(error?.message);
                throw wasNeverSent ? sendError(error, false) : error;
            },
        );
    };
}

/**
 * Returns `true` if ioredis is about to reconnect, so that a failed release is worth retrying soon.
 * In ioredis 5.11, `status` stays `ready` while the socket is half-closed (see `senderOf`), so
 * check the socket too. But the socket is also half-closed after `disconnect()` or `quit()`, and
 * then no reconnect follows. Only the private `manuallyClosing` shows that one of these was called:
 * see `Redis.js`, and `closeHandler` in `redis/event_handler.js`.
 */
function isReconnecting({ status, stream, manuallyClosing }: any): boolean {
    if (manuallyClosing) return false;
    return status === "ready" ? stream?.writable === false : /^(re)?connect/.test(status);
}

/**
 * Returns `true` if ioredis has not yet repeated an earlier `select()` after a reconnect. While
 * ioredis 4.31 and 5.11 reconnect, they assign new commands to the database of their options, and
 * forget an earlier `select()`. A lock would land in the wrong database, and could have two
 * holders. See `this.condition` in their `connect`; ioredis 6.2 keeps the selection there.
 */
function isRestoringDatabase({ prevCondition, condition }: any): boolean {
    return Boolean(prevCondition) && prevCondition.select !== condition.select;
}

/** Returns `true` if `select()` has moved the client out of the database of its options. */
function hasSelected({ condition, options }: any): boolean {
    return Boolean(condition) && condition.select !== options.db;
}

function call(client: any, command: readonly string[]): Promise<Reply> {
    const args = command.slice(1);
    // Lowercase the name. Before 5.9, ioredis finds the keys of a command only by its lowercase
    // name (`_iterateKeys` in `Command.js`). Without the keys it adds no prefix, and sends to the
    // wrong node of a cluster. `evalsha` is a string literal, because ioredis looks a literal up
    // much faster than a computed string.
    const name = command[0] === "EVALSHA" ? "evalsha" : (command[0] as string).toLowerCase();
    if (isMock(client)) return client[name](...args);
    if (!client.options?.enableAutoPipelining) return client.call(name, ...args);

    // Use an explicit pipeline. An automatic one is sent only in a `setImmediate`, when a reconnect
    // may have undone `select()`: see `autoPipelining.js`, and `isRestoringDatabase`.
    if (hasSelected(client)) {
        return client
            .pipeline()
            [name](...args)
            .exec()
            .then(onlyReply);
    }
    // Use the command's own method, not `call`. In an automatic pipeline of ioredis 4.31, `call`
    // loses the name of the command, and sends its first argument in its place. 5.11 restores it
    // (`executeWithAutoPipelining`).
    return client[name](...args);
}

/**
 * Sends a command to a cluster, and lets it fail at its second `TRYAGAIN`, unless it is a release.
 *
 * While a slot moves, ioredis 4.31 to 6.2 repeat a command for 1.6 s, by replacing its `reject`
 * (`sendCommand` in `cluster/index.js`). That silence would look like an outage, and hold back the
 * calls for the shard's other slots. The client and its other commands are left unchanged.
 */
function callCluster(client: any, args: readonly string[], isRelease?: boolean): Promise<Reply> {
    const sendCommand = (command: { reject(error: Error): void }): Promise<Reply> => {
        const fail = command.reject;
        const reply = client.sendCommand(command);
        const retry = command.reject;

        let refusals = 0;
        command.reject = (error) => {
            const givesUp = !isRelease && /^TRYAGAIN/.test(error?.message) && ++refusals > 1;
            (givesUp ? fail : retry).call(command, error);
        };
        return reply;
    };

    // In an automatic pipeline, ioredis 4.31 and 5.8 mistake a script's SHA for its key, and then
    // fail for keys on different servers (`autoPipelining.js`).
    const options = { __proto__: client.options, enableAutoPipelining: false };
    return call({ __proto__: client, options, sendCommand }, args);
}

function onlyReply([[error, reply]]: [[Error | null, Reply]]): Reply {
    if (error) throw error;
    return reply;
}

/**
 * Undoes ioredis's option `stringNumbers`, which turns integer replies into strings, and so into
 * unexpected replies. ioredis 5.11 sets it for the parser of a whole connection (`DataHandler.js`),
 * so a command cannot turn it off. A real string that looks like a number is converted too, but
 * only if it converts back to the same text.
 */
function withNumbers(reply: Reply): Reply {
    if (Array.isArray(reply)) return reply.map(withNumbers);
    const number = Number(reply);
    return Number.isSafeInteger(number) && `${number}` === reply ? number : reply;
}

function ioredisName({ host, port, path, sentinels, name }: Options): string | undefined {
    // With Sentinel, name the node after its first sentinel. A Sentinel client does not use `host`,
    // so a name based on `host` would be the same for all nodes.
    const sentinel = sentinels?.[0];
    if (sentinel) return path ?? `${sentinel.host}:${sentinel.port}/${name}`;
    return path ?? (host && `${host}:${port}`);
}

function ioredisAddress(client: object, options: Options): string | undefined {
    const { host, path, db, sentinels, name, Connector } = options;
    if (sentinels) return addressOf(sentinels, db, name);

    // Read the private field `startupNodes`, so that a cluster's node gets an `address`. A cluster
    // of ioredis 5.11 has its servers only there (`cluster/index.js`).
    const { startupNodes } = client as { startupNodes?: Server[] };
    const hasAddress = (host || path) && !Connector;
    return addressOf(startupNodes ?? (hasAddress ? [options] : undefined), db);
}

function ioredisSubscriber(client: any): Subscribe {
    return async (channel, listener, subscription) => {
        if (client.status === "end") return subscription.abort();

        // Disable reconnects, so that the subscription ends at the connection's first failure.
        const never = (): null => null;
        const subscriber = client.duplicate({
            lazyConnect: true,
            retryStrategy: never,
            sentinelRetryStrategy: never,
            // Destroy the socket as soon as we disconnect. `disconnect` of ioredis 4.31 to 6.2 only
            // half-closes the socket, and destroys it after `disconnectTimeout`, 2 s by default
            // (`connectors/AbstractConnector.js`). If the server is unresponsive, the socket would
            // keep the process alive meanwhile.
            disconnectTimeout: 0,
        });

        const end = (): void => subscription.abort();
        subscriber
            .on("error", end)
            .on("close", end)
            .on("message", (_: string, message: string) => listener(message));
        // End the subscription when the main client's connection closes. After a failover, that
        // client connects to another server, and the subscriber would stay with the old one.
        client.on("close", end);
        onEnd(subscription, () => {
            client.off("close", end);
            subscriber.disconnect();
        });

        await subscriber.connect();
        await subscriber.subscribe(channel);
    };
}
