import { InvalidRequestError } from "../error.js";
import type { Node, Reply, Signal } from "../node.js";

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
    const {
        host,
        port,
        path,
        sentinels,
        name: primary,
        stringNumbers,
        redisOptions,
    }: Options = client.options ?? {};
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
        send([command = "", ...args]) {
            // Before 5.9, ioredis finds the keys of a command only by its lowercase name. Without
            // them it adds no prefix, and asks the wrong node of a cluster.
            return client.call(command.toLowerCase(), ...args) as Promise<Reply>;
        },
    };
}

/** What this package uses of a client of node-redis. */
export interface NodeRedisLike {
    sendCommand(args: string[], options?: any): Promise<unknown>;
}

/** A node by a connected client of node-redis that the application has already. */
export function nodeRedis(client: NodeRedisLike, name?: string): Node {
    return {
        ...named(name),
        send(args, { signal }) {
            const options = { abortSignal: signal as Signal };
            const { sendCommand } = client as { sendCommand(...args: any[]): Promise<Reply> };
            // A cluster wants to know the first key, and both whether the command only reads.
            if ("masters" in client)
                return sendCommand.call(
                    client,
                    args[args[0] === "EVAL" ? 3 : 1],
                    false,
                    args,
                    options,
                );
            if ("getSentinelNode" in client) return sendCommand.call(client, false, args, options);
            return sendCommand.call(client, args, options);
        },
    };
}

function named(name: string | undefined): { name?: string } {
    return name ? { name } : {};
}
