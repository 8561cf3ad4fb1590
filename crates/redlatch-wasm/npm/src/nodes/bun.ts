// The adapter for Bun's built-in Redis client.
import type { Node, Reply } from "../base/node.js";
import { addressOfUrl, checkDatabase, databaseInPath } from "./address.js";
import { refuseLibrary } from "./library.js";
import {
    PING_HINT,
    type Subscribe,
    nameIfAny,
    onEnd,
    rethrowWithAdvice,
    withHealth,
} from "./shared.js";

/** The part of Bun's `RedisClient` that this package uses. */
export interface BunRedisLike {
    send(command: string, args: string[]): Promise<unknown>;
}

/**
 * Creates a node from Bun's `RedisClient`. The client hides its `url`, so pass that as well: see
 * {@link Node.address}.
 *
 * Send `PING` every 30 s to notice a dead connection. Set `maxRetries: 2 ** 32 - 1`, or Bun stops
 * reconnecting after an outage of half a minute. After a failover, close the client and reconnect.
 *
 * Choose the database in the path of the URL, not with `SELECT`. Bun ignores `?db=3`, so the node
 * refuses such a `url`.
 */
export function bunRedis(
    client: BunRedisLike,
    name?: string | { readonly name?: string; readonly url?: string | undefined },
): Node {
    if (!client.send) refuseLibrary("bunRedis", client);

    const options = typeof name === "object" ? name : { name, url: undefined };
    checkDatabase([options.url], databaseInPath(options.url));
    return {
        ...nameIfAny(options.name),
        // The `RedisClient` of Bun 1.4 has no property for its address (`redis.d.ts` of bun-types).
        // Without an address, the client cannot detect a holder with a different node list.
        address: options.url && addressOfUrl(options.url),
        prefersHashes: true,
        isOrdered: true,
        timeoutHint: PING_HINT,
        send: withHealth(
            // Bun's code for a lost connection: see "Error Handling" in `docs/runtime/redis.mdx` of
            // bun-types 1.4. If this code were not recognized, a release would not survive a
            // reconnect.
            ({ code }) => code === "ERR_REDIS_CONNECTION_CLOSED",
            ([command = "", ...args]) =>
                client.send(command, args).catch(rethrowWithAdvice) as Promise<Reply>,
        ),
        subscribe: bunSubscriber(client),
    };
}

function bunSubscriber(client: any): Subscribe {
    return async (channel, listener, subscription) => {
        const subscriber = await client.duplicate();
        subscriber.onclose = () => subscription.abort();

        const connected = subscriber.connect();
        onEnd(subscription, () => subscriber.close());

        await connected;
        await subscriber.subscribe(channel, (message: unknown) => listener(`${message}`));
    };
}
