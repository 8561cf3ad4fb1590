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

/** Creates a node from a Valkey `GlideClient` and the configuration that it was created with. */
export function glide(client: GlideLike, configuration: object, name?: string): Node {
    if (!client.customCommand) refuseLibrary("glide", client);

    const { addresses, databaseId }: { addresses?: Server[]; databaseId?: number } =
        configuration ?? {};
    return {
        ...nameIfAny(name),
        address: addressOf(addresses, databaseId),
        prefersHashes: true,
        logsErrors: true,
        timeoutHint: PING_HINT,
        send: withHealth(
            ({ message }) => /reconnect|timed out/i.test(message),
            (args) => client.customCommand(args).catch(rethrowWithCode) as Promise<Reply>,
        ),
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

        // These versions log an error if they are closed with a subscription.
        onEnd(subscription, () =>
            subscriber.unsubscribe(null, UNSUBSCRIBE_MS).finally(() => subscriber.close()),
        );

        // `subscribe`, which waits for the confirmation, repeats the command in the same way.
        await subscriber.subscribeLazy(channels);
        for (let pause = 1; !subscription.signal.aborted; pause *= 2) {
            await sleep(pause);
            const { actualSubscriptions } = await subscriber.getSubscriptions();
            if (actualSubscriptions[exact]?.size > 0) return;
        }
    };
}

/** GLIDE replaces the codes of the server by words of its own. */
function rethrowWithCode(error: Error): never {
    const codes = [
        ["NoScriptError", "NOSCRIPT"],
        ["PermissionDenied", "NOPERM"],
    ];
    const [, code] = codes.find(([word]) => error?.message?.includes(`${word}:`)) ?? [];
    if (code) throw nodeError({ message: `${code} ${error.message}`, code });

    // GLIDE's `requestTimeout` usually expires before the node timeout.
    if (error?.name === "TimeoutError") {
        throw nodeError({ message: `${error.message}; ${PING_HINT}` });
    }
    return rethrowWithAdvice(error);
}
