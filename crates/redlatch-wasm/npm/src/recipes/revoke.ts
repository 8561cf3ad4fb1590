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
    RevocationEnd,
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
import { keyIn, nextStep } from "./shared.js";

/**
 * With `now`, `revoke` adopts the revoked lock in order to release it. This is the lease time for
 * that adoption, which only has to be long enough for the release.
 */
const RELEASE_MS = 10_000;

const NONCE_BYTES = 16;

/** For each name, each node's reply to a read of its key. */
type Reads = readonly (readonly (Sighting | undefined)[])[];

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

    const reads = await Promise.all(names.map((it) => inspectNodes(context, [it], ASK_TIMEOUT)));
    refuseOtherContent(context, label, reads.flat().map(keyIn), foreign);

    const token = hex(crypto.getRandomValues(new Uint8Array(NONCE_BYTES))) + REVOKED_MARK;
    const anyValue = foreign ? ANY_TEXT : ANY_TOKEN;
    const [end, failures] = await makePasses(context, names, reads, token, anyValue);
    if (end === RevocationEnd.NoQuorum) {
        const reason = `${label} may still be held: too few nodes answered`;
        throw new NoQuorumError([reason, ...failures].join("; "));
    }
    if (end === RevocationEnd.Free) return false;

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
 * Replaces keys with `token`, in the passes that the core's `Revocation` decides. Resolves to its
 * result, and to the errors of the nodes that have failed.
 */
async function makePasses(
    context: Context,
    names: readonly string[],
    reads: Reads,
    token: string,
    anyValue: string,
): Promise<[RevocationEnd, string[]]> {
    const { core, nodes } = context;
    const writers = writersIn(context, reads);

    // The fields of a `Revocation`. Sets of nodes are bit masks.
    const state = { occupied: 0, failed: 0, replaced: 0, stage: 0, hasReplaced: false };
    const failures: string[] = [];
    const fail = (index: number, error: unknown): void => {
        state.failed |= 1 << index;
        failures[index] = `${nodes[index]?.name}: ${nodeError(error).message}`;
    };

    for (const ofName of reads) {
        for (const index of nodes.keys()) {
            const key = keyIn(ofName[index]);
            if (!key) fail(index, ofName[index]?.error ?? timeoutError());
            else if (key.holder !== null) state.occupied |= 1 << index;
        }
    }

    for (;;) {
        const { occupied, failed, replaced, stage, hasReplaced } = state;
        const [end, nextStage, visited, writer] = nextStep((steps) =>
            core.revocation_step(
                steps,
                occupied,
                writers.length,
                failed,
                replaced,
                stage,
                hasReplaced,
            ),
        );
        if (end >= 0) return [end, failures.filter(Boolean)];

        state.stage = nextStage;
        state.hasReplaced = false;
        const pattern = writers[writer] ?? anyValue;
        const visit = async (node: Peer, index: number): Promise<void> => {
            if (!(visited & (1 << index))) return;

            const replies = names.map((name) => replace(context, node, name, token, pattern));
            if (!(await Promise.all(replies)).includes(true)) return;
            state.replaced |= 1 << index;
            state.hasReplaced = true;
        };
        await Promise.all(nodes.map((it, at) => visit(it, at).catch((error) => fail(at, error))));
    }
}

/** Returns the nonces of the writers whose tokens were read. */
function writersIn(context: Context, reads: Reads): (string | undefined)[] {
    const keys = reads.flat().map(keyIn);
    const writers = keys.filter((key) => key && contentOf(context, key) === Content.Lock);
    return [...new Set(writers.map((key) => key?.holder?.slice(0, 2 * NONCE_BYTES)))];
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
