// Programs create a `Redlock` for each lock. Instances with the same ioredis clients share one
// `Client`, and so its connections for notifications.
import { loadModule } from "#module";
import { Client } from "../client/client.js";
import { isBare, nodeOf } from "./node.js";
import type { RedisClient } from "./statistics.js";

/** A trie node for a list of ioredis clients. It is garbage-collected with any of those clients. */
interface List {
    /** The lists that have one more client. */
    readonly longer: WeakMap<RedisClient, List>;
    strict?: Client;
    accepting?: Client;
}

let empty: List | undefined;

export function clientOf(clients: readonly RedisClient[], acceptsOtherNodes: boolean): Client {
    empty ??= { longer: new WeakMap() };

    let list = empty;
    for (const client of clients) {
        const next = list.longer.get(client) ?? { longer: new WeakMap() };
        list.longer.set(client, next);
        list = next;
    }

    // Stubs have no addresses to compare, and may expect only the commands of a lock.
    const acceptOtherNodes = acceptsOtherNodes || clients.every(isBare);
    const kind = acceptOtherNodes ? "accepting" : "strict";
    list[kind] ??= new Client(clients.map(nodeOf), { acceptOtherNodes }, loadModule);
    return list[kind];
}
