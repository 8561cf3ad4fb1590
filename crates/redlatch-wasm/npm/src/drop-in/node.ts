// Makes a node of an ioredis client, for resources as node-redlock allows them.
import { QUEUE } from "../base/constants.js";
import type { Node } from "../base/node.js";
import { type IoredisLike, commands, hasKeyPrefix, isMock } from "../nodes/ioredis.js";
import { refuseLibrary } from "../nodes/library.js";
import { firstKey } from "../nodes/shared.js";

/**
 * A prefix that puts resources in one cluster slot. The core requires that for resources that are
 * locked together, but node-redlock does so only in a cluster. The core therefore sees prefixed
 * names, and the clients receive the real ones.
 */
const SLOT = "{redlock}\0";

/** Removes the `SLOT` prefix from a resource name or from its queue key. */
function withoutSlot(arg: string): string {
    if (arg.startsWith(SLOT)) return arg.slice(SLOT.length);
    if (!arg.startsWith(QUEUE + SLOT)) return arg;

    const name = arg.slice(QUEUE.length + SLOT.length);
    return QUEUE + (hashTag(name) === undefined ? `{${name}}` : name);
}

/** Returns the Redis Cluster hash tag of a name, if it has one. */
function hashTag(name: string): string | undefined {
    return /^[^{]*\{([^}]+)\}/.exec(name)?.[1];
}

/** Whether `arg` is a queue key that would collide with another resource's without `SLOT`. */
function isCollidingQueue(arg: string): boolean {
    if (!arg.startsWith(QUEUE + SLOT)) return false;

    const name = arg.slice(QUEUE.length + SLOT.length);
    const tag = hashTag(name);
    if (tag === undefined) return name.includes("}");

    // `{a}` would have the same queue as `a`.
    return name === `{${tag}}`;
}

/** Returns the names that the core locks for these resources. */
export function keysOf(resources: readonly string[]): string[] {
    if (resources.length === 1) return [...resources];

    const distinct = [...new Set(resources)];
    return distinct.length > 1 ? distinct.map((name) => SLOT + name) : distinct;
}

/**
 * Removes the queue keys from a release, which takes all of them or none. A client's key prefix
 * would rename them and move them to another slot than the locks. Waiters in those queues are not
 * notified, and poll.
 */
function withoutQueues(args: readonly string[]): string[] {
    const kept = args.filter((arg) => !arg.startsWith(QUEUE));
    const removed = args.length - kept.length;
    if (removed > 0) kept[KEY_COUNT_INDEX] = String(Number(kept[KEY_COUNT_INDEX]) - removed);
    return kept;
}

/** The index of the key count in a script call. */
const KEY_COUNT_INDEX = 2;

export function nodeOf(client: IoredisLike): Node {
    if (!client.call && !isMock(client)) refuseLibrary("Redlock", client);

    const { send, subscribe, address, timeoutHint, isOrdered } = commands(client);
    // The integers of a mock's Lua have 32 bits, which is too few for the times in a queue.
    const hasNoQueues = hasKeyPrefix(client) || isMock(client);

    return {
        address,
        timeoutHint,
        prefersHashes: true,
        isOrdered,
        ...(subscribe && !hasNoQueues && { subscribe }),
        send(args, options) {
            if (!hasNoQueues && !firstKey(args)?.startsWith(SLOT)) return send(args, options);

            const dropsQueues = hasNoQueues || args.some(isCollidingQueue);
            const kept = dropsQueues ? withoutQueues(args) : args;
            return send(kept.map(withoutSlot), options);
        },
    };
}
