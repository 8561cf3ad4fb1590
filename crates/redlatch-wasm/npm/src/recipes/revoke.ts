// Takes locks away from their holders, for operators. Each key gets a new token and keeps its ttl,
// so the holder cannot extend it. Without `now`, no client gets the lock before the lease ends.
import { namesOf } from "../base/arguments.js";
import {
    ANY_TEXT,
    ANY_TOKEN,
    ASK_TIMEOUT,
    Content,
    FOREIGN_TEXT,
    RECORD_TEXT,
    REPLACE,
    REVOKED_MARK,
    TOKEN_DIGITS,
} from "../base/constants.js";
import { NoQuorumError, RedlatchError, quoted } from "../base/error.js";
import { nodeError, timeoutError } from "../base/node-error.js";
import { hex } from "../base/text.js";
import type { Client } from "../client/client.js";
import type { Adopted } from "../lock/hold.js";
import { query } from "../peers/query.js";
import type { Peer } from "../peers/peer.js";
import type { Context } from "../quorum/context.js";
import {
    type Sighting,
    contentOf,
    inspectCommand,
    inspectNodes,
    keyOf,
} from "../quorum/inspect.js";
import { isDenied } from "../quorum/votes.js";
import { inspectNode, keyIn } from "./shared.js";

/**
 * With `now`, `revoke` adopts the revoked lock in order to release it. This is the lease time for
 * that adoption, which only has to be long enough for the release.
 */
const RELEASE_MS = 10_000;

/**
 * Takes a lock away from its holder. Resolves to `false` if the lock is free. The holder can no
 * longer renew it, and other clients can acquire it when the current lease ends. With `now`, they
 * can do so immediately: two clients may then believe that they hold the lock until the lease ends,
 * and only the fence protects your data. Rejects if the key holds something else, such as
 * application data. With `foreign`, also revokes another library's lock; any string key with a ttl
 * counts as such a lock.
 */
export async function revoke(
    redlatch: Client,
    resources: string | readonly string[],
    options: { now?: boolean; foreign?: boolean } = {},
): Promise<boolean> {
    const context = await redlatch.ready();
    const { now, foreign = false } = options;
    const names = namesOf(resources);
    const label = quoted(names);
    // Rejects names that cannot be locked together.
    inspectCommand(context, names);

    // For each name, the key on each node.
    const keys = await Promise.all(
        names.map(async (name) => (await inspectNodes(context, [name], ASK_TIMEOUT)).map(keyIn)),
    );
    refuseOtherContent(context, label, keys.flat(), foreign);

    const nonceBytes = 16;
    const token = hex(crypto.getRandomValues(new Uint8Array(nonceBytes))) + REVOKED_MARK;

    const revokeOn = async (node: Peer, index: number): Promise<boolean> => {
        // Skip a node that did not reply to the read above. Its key may hold anything, such as
        // application data.
        if (keys.some((ofName) => !ofName[index])) throw timeoutError();

        const taken = names.filter((_, at) => keys[at]?.[index]?.holder !== null);
        const pattern = foreign ? ANY_TEXT : ANY_TOKEN;
        const replaced = await Promise.all(
            taken.map((name) => replace(context, node, name, token, pattern)),
        );
        return replaced.includes(true);
    };

    // For each node, whether it has replaced a key, or `undefined` if it has failed.
    const votes = await Promise.all(
        context.nodes.map((node, index) => revokeOn(node, index).catch(() => undefined)),
    );

    const writers = keys.flat().filter((key) => key && contentOf(context, key) === Content.Lock);
    for (const writer of new Set(writers.map((key) => key?.holder?.slice(0, 2 * nonceBytes)))) {
        await revokeRepairs(context, names, token, writer as string, votes);
    }

    const missingVotes = votes.filter((vote) => vote === undefined).length;
    const lacksMajority = 2 * missingVotes >= votes.length;
    if (lacksMajority) {
        throw new NoQuorumError(`${label} was not revoked: too few nodes answered`);
    }
    if (!votes.includes(true)) return false;

    if (now) {
        // The lock is ours now, so it can be released as usual, which notifies the next waiter.
        const lease: Adopted = { token, remaining: RELEASE_MS };
        const ttl = 2 * RELEASE_MS;
        const defaults = redlatch.withDefaults({});
        const hold = redlatch.adoptHold(context, names, ttl, defaults, lease, { isInternal: true });

        // Ignore a loss. If the revoked lock was on only a minority of the nodes, most nodes lack
        // our token, and the release reports that as a loss.
        await hold.release().catch((error) => hold.loss ?? Promise.reject(error));
    }
    return true;
}

/**
 * Revokes the lock on the nodes that had no key at first. The holder may have written its key there
 * meanwhile, to repair its lock. `writer` is the nonce of the holder's token. Repeats until no node
 * has that token, and updates `votes`. See `Replacement::of_writer` in the core.
 */
async function revokeRepairs(
    context: Context,
    names: readonly string[],
    token: string,
    writer: string,
    votes: (boolean | undefined)[],
): Promise<void> {
    const revokeOn = async (node: Peer, index: number): Promise<boolean | undefined> => {
        if (votes[index] !== false) return false;

        const replaced = Promise.all(names.map((it) => replace(context, node, it, token, writer)));
        votes[index] = await replaced.then((all) => all.includes(true)).catch(() => undefined);
        return votes[index];
    };

    let replaced: (boolean | undefined)[];
    do {
        replaced = await Promise.all(context.nodes.map(revokeOn));
    } while (replaced.includes(true));
}

/**
 * Replaces the value of a lock on one node if it matches `pattern`; see `replace.lua`. @internal
 */
export async function replace(
    context: Context,
    node: Peer,
    name: string,
    token: string,
    pattern: string,
): Promise<boolean> {
    const key = context.keyPrefix + name;
    try {
        return `${await query(node, ["EVALSHA", REPLACE, "1", key, token, pattern])}` === "1";
    } catch (error) {
        // If the call was denied, use the fallback below. A denial means that the node has only the
        // scripts of an earlier version, and the Redis user may not send this script's source.
        if (!isDenied(context.core, nodeError(error))) throw error;
    }

    // Fallback for a node that denies `REPLACE`: read the key, and then write it.
    const { holder, remaining } = (await inspectNode(context, node, name)) ?? {};
    if (holder === undefined) throw timeoutError();

    const matches =
        pattern === ANY_TEXT || (holder?.length === TOKEN_DIGITS && holder.match(pattern));
    if (!matches || remaining === Infinity) return false;

    // `XX`, because the key may have expired since it was read, and a new key would have no ttl.
    return (await query(node, ["SET", key, token, "XX", "KEEPTTL"])) !== null;
}

/** Throws if a key holds something that must not be revoked. */
function refuseOtherContent(
    context: Context,
    label: string,
    keys: readonly (Sighting | undefined)[],
    foreign: boolean,
): void {
    const others = keys.filter(
        (key): key is Sighting => !!key && !context.core.may_revoke(...keyOf(key), foreign),
    );
    if (others.length === 0) return;

    const isRecord = others.some((key) => contentOf(context, key) === Content.Record);
    const found = isRecord ? RECORD_TEXT : `${FOREIGN_TEXT} (see \`foreign\`)`;
    throw new RedlatchError(
        `${label} is no lock of Redlatch, and was not revoked: it has ${found}`,
    );
}
