// The adapter for Valkey GLIDE.
import { sleep } from "../base/clock.js";
import { nodeError } from "../base/node-error.js";
import type { Node, Reply } from "../base/node.js";
import { type Server, addressOf } from "./address.js";
import { refuseLibrary } from "./library.js";
import {
    PING_HINT,
    type Subscribe,
    nameIfAny,
    onEnd,
    rethrowWithAdvice,
    withHealth,
} from "./shared.js";

/** The part of a `GlideClient` that this package uses. */
export interface GlideLike {
    customCommand(args: string[]): Promise<unknown>;
}

/**
 * Creates a node from a Valkey `GlideClient` and the configuration that it was created with.
 *
 * Send `PING` every 30 s to notice a dead connection. After a failover, close the client and
 * reconnect.
 */
export function glide(client: GlideLike, configuration: object, name?: string): Node {
    if (!client.customCommand) refuseLibrary("glide", client);

    const { addresses, databaseId }: { addresses?: Server[]; databaseId?: number } =
        configuration ?? {};
    return {
        ...nameIfAny(name),
        address: addressOf(addresses, databaseId),
        prefersHashes: true,
        // GLIDE 2.5 logs each error reply as a warning (`glide-core/src/socket_listener.rs`). A
        // first `EVALSHA` would print `NOSCRIPT`, so each script is sent by `EVAL` first.
        logsErrors: true,
        timeoutHint: PING_HINT,
        send: withHealth(
            ({ message }) => /reconnect|timed out/i.test(message),
            (args) => client.customCommand(args).catch(rethrowWithCode) as Promise<Reply>,
        ),
        // The waiters of a cluster client poll: see `commands` in ioredis.ts.
        ...(!("pubsubShardChannels" in client) && {
            subscribe: glideSubscriber(client, configuration),
        }),
    };
}

const UNSUBSCRIBE_MS = 1000;

/**
 * Returns the node's `subscribe`. It need not watch for a broken connection, because GLIDE
 * reconnects and resubscribes automatically.
 */
function glideSubscriber(client: any, configuration: object): Subscribe {
    return async (channel, listener, subscription) => {
        const exact = 0;
        const channels = new Set([channel]);

        // If the server rejects a subscription in its configuration, GLIDE 2.5.3 retries it without
        // backoff, thousands of times a second. So subscribe only after the client is created, if
        // the version supports that. GLIDE 1.3 does not. See "a user of GLIDE who may not subscribe
        // polls, and does not flood the server" in waiting.test.js.
        const subscribesLater = "subscribeLazy" in client && "getSubscriptions" in client;
        const pubsubSubscriptions = {
            channelsAndPatterns: subscribesLater ? {} : { [exact]: channels },
            callback: ({ message }: { message: unknown }) => listener(`${message}`),
        };
        const subscriber = await client.constructor.createClient({
            ...configuration,
            lazyConnect: false,
            clientSideCache: undefined,
            pubsubSubscriptions,
        });
        if (!subscribesLater) return onEnd(subscription, () => subscriber.close());

        // Unsubscribe before closing: GLIDE 2.5.3 prints an error if it is closed with a
        // subscription. See the tests "a waiter with … is notified, … and its process ends quietly"
        // in waiting.test.js.
        onEnd(subscription, () =>
            subscriber.unsubscribe(null, UNSUBSCRIBE_MS).finally(() => subscriber.close()),
        );

        // GLIDE's `subscribe` would wait for the confirmation, but floods a server that rejects it,
        // as described above. So this subscribes lazily, and polls for the confirmation.
        await subscriber.subscribeLazy(channels);
        for (let backoff = 1; !subscription.signal.aborted; backoff *= 2) {
            await sleep(backoff);
            const { actualSubscriptions } = await subscriber.getSubscriptions();
            if (actualSubscriptions[exact]?.size > 0) return;
        }
    };
}

/**
 * Rethrows an error with the server's original error code. GLIDE 2.5 replaces that code by a name
 * from its `ServerErrorKind` (`glide-core/redis-rs/redis/src/parser.rs`), so the error would
 * otherwise have no `code`. The client needs `NOPERM` to notice that the user may not run `EVAL`,
 * and to try another way to call the script.
 */
function rethrowWithCode(error: Error): never {
    const codes = [
        ["NoScriptError", "NOSCRIPT"],
        ["PermissionDenied", "NOPERM"],
    ];
    const [, code] = codes.find(([word]) => error?.message?.includes(`${word}:`)) ?? [];
    if (code) throw nodeError({ message: `${code} ${error.message}`, code });

    // GLIDE's `requestTimeout`, 250 ms by default in 2.5, usually expires before the node timeout.
    // Only the error of the node timeout gets the `timeoutHint`, so add the hint to this error
    // here.
    if (error?.name === "TimeoutError") {
        throw nodeError({ message: `${error.message}; ${PING_HINT}` });
    }
    return rethrowWithAdvice(error);
}
