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
import { keyIn } from "./shared.js";

/**
 * With `now`, `revoke` adopts the revoked lock in order to release it. This is the lease time for
 * that adoption, which only has to be long enough for the release.
 */
const RELEASE_MS = 10_000;

/** Whether a node has replaced a key, or its name and its error if it has failed. */
type Vote = boolean | string;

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

    // For each name, the reply of each node, and the key that it shows.
    const replies = await Promise.all(names.map((it) => inspectNodes(context, [it], ASK_TIMEOUT)));
    const keys = replies.map((ofName) => ofName.map(keyIn));
    refuseOtherContent(context, label, keys.flat(), foreign);

    const nonceBytes = 16;
    const token = hex(crypto.getRandomValues(new Uint8Array(nonceBytes))) + REVOKED_MARK;

    const revokeOn = async (node: Peer, index: number): Promise<boolean> => {
        // Skip a node that did not reply to the read above. Its key may hold anything, such as
        // application data.
        const unread = keys.findIndex((ofName) => !ofName[index]);
        if (unread >= 0) throw replies[unread]?.[index]?.error ?? timeoutError();

        const taken = names.filter((_, at) => keys[at]?.[index]?.holder !== null);
        const pattern = foreign ? ANY_TEXT : ANY_TOKEN;
        const replaced = await Promise.all(
            taken.map((name) => replace(context, node, name, token, pattern)),
        );
        return replaced.includes(true);
    };

    const votes = await Promise.all(
        context.nodes.map((node, index) => revokeOn(node, index).catch(failureOf(node))),
    );

    const writers = keys.flat().filter((key) => key && contentOf(context, key) === Content.Lock);
    for (const writer of new Set(writers.map((key) => key?.holder?.slice(0, 2 * nonceBytes)))) {
        await revokeRepairs(context, names, token, writer as string, votes);
    }

    const failures = votes.filter((vote) => typeof vote === "string");
    const lacksMajority = 2 * failures.length >= votes.length;
    if (lacksMajority) {
        const reason = `${label} was not revoked: too few nodes answered`;
        throw new NoQuorumError([reason, ...failures].join("; "));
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
    votes: Vote[],
): Promise<void> {
    const revokeOn = async (node: Peer, index: number): Promise<Vote> => {
        if (votes[index] !== false) return false;

        const replaced = Promise.all(names.map((it) => replace(context, node, it, token, writer)));
        votes[index] = await replaced.then((all) => all.includes(true)).catch(failureOf(node));
        return votes[index];
    };

    let replaced: Vote[];
    do {
        replaced = await Promise.all(context.nodes.map(revokeOn));
    } while (replaced.includes(true));
}

/** Replaces the value of a lock on one node if it matches `pattern`; see `replace.lua`. */
async function replace(
    context: Context,
    node: Peer,
    name: string,
    token: string,
    pattern: string,
): Promise<boolean> {
    const key = context.keyPrefix + name;
    return `${await query(node, ["EVALSHA", REPLACE, "1", key, token, pattern])}` === "1";
}

function failureOf(node: Peer): (error: unknown) => Vote {
    return (error) => `${node.name}: ${nodeError(error).message}`;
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
