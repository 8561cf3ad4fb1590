// Caches one `Client` for each list of ioredis clients. Some programs create a new `Redlock` for
// each lock. With this cache, their instances share a `Client`, and so do not each open connections
// for notifications.
import { loadModule } from "#module";
import { Client } from "../client/client.js";
import { isBare, nodeOf } from "./node.js";
import type { RedisClient } from "./statistics.js";

/** A trie node for a list of ioredis clients. It is garbage-collected with any of those clients. */
interface List {
    /** The children of this trie node, keyed by the next client in the list. */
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

    // Skip the checks of the node list if all clients are stubs. Stubs have no addresses to
    // compare, and may expect only the commands of a lock.
    const acceptOtherNodes = acceptsOtherNodes || clients.every(isBare);
    const kind = acceptOtherNodes ? "accepting" : "strict";
    list[kind] ??= new Client(clients.map(nodeOf), { acceptOtherNodes }, loadModule);
    return list[kind];
}
