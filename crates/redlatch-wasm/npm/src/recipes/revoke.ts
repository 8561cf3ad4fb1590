// Takes locks away from their holders, for operators. Each key gets a new token and keeps its ttl,
// so the holder cannot extend it. Without `now`, no client gets the lock before the lease ends.
import { namesOf } from "../base/arguments.js";
import {
    ASK_TIMEOUT,
    Content,
    FOREIGN_TEXT,
    RECORD_TEXT,
    RELEASE_TTL,
    REVOKED_MARK,
    RevocationEnd,
} from "../base/constants.js";
import { NoQuorumError, RedlatchError, quoted } from "../base/error.js";
import { nodeError, timeoutError } from "../base/node-error.js";
import { encode, encodeAll, hex } from "../base/text.js";
import { type Core, withOutput } from "../base/wasm.js";
import type { Client } from "../client/client.js";
import type { Adopted } from "../lock/hold.js";
import { query } from "../peers/query.js";
import type { Peer } from "../peers/peer.js";
import type { Context } from "../quorum/context.js";
import { type Sighting, inspectCommand, inspectNodes, keyOf } from "../quorum/inspect.js";
import { keyIn, withCore } from "./shared.js";

const NONCE_BYTES = 16;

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
    const token = hex(crypto.getRandomValues(new Uint8Array(NONCE_BYTES))) + REVOKED_MARK;
    const failures = new Map<Peer, string>();
    const fail = (node: Peer, error: unknown): void => {
        failures.set(node, `${node.name}: ${nodeError(error).message}`);
    };
    for (const replies of reads) {
        for (const [index, node] of context.nodes.entries()) {
            if (!keyIn(replies[index])) fail(node, replies[index]?.error ?? timeoutError());
        }
    }

    const end = await withCore(context, (core) => {
        begin(core, label, token, foreign, reads.flat().map(keyIn));
        return makePasses(context, core, names, fail);
    });
    if (end === RevocationEnd.NoQuorum) {
        const reason = `${label} may still be held: too few nodes answered`;
        throw new NoQuorumError([reason, ...failures.values()].join("; "));
    }
    if (end === RevocationEnd.Free) return false;

    if (now) {
        // The core's `revoke` module explains this release.
        const lease: Adopted = { token, remaining: RELEASE_TTL };
        const ttl = 2 * RELEASE_TTL;
        const defaults = redlatch.withDefaults({});
        const hold = redlatch.adoptHold(context, names, ttl, defaults, lease, { isInternal: true });
        await hold.release();
    }
    return true;
}

/** Starts the core's `Revocation`. Throws if a key holds something that must not be revoked. */
function begin(
    core: Core,
    label: string,
    token: string,
    foreign: boolean,
    keys: readonly (Sighting | undefined)[],
): void {
    const values = encodeAll(keys.map((key) => key?.holder ?? ""));
    const left = keys.map((key) => (key ? keyOf(key)[1] : NaN));
    const refused = core.revocation(encode(token), foreign, values, left);
    if (refused < 0) return;

    const found = refused === Content.Record ? RECORD_TEXT : `${FOREIGN_TEXT} (see \`foreign\`)`;
    throw new RedlatchError(
        `${label} is no lock of Redlatch, and was not revoked: it has ${found}`,
    );
}

/** Sends the commands of each pass of the revocation, and resolves to its result. */
async function makePasses(
    { keyPrefix, nodes }: Context,
    core: Core,
    names: readonly string[],
    fail: (node: Peer, error: unknown) => void,
): Promise<RevocationEnd> {
    const keys = encodeAll(names, keyPrefix);
    for (;;) {
        const [visited, ...commands] = withOutput((output) => core.revocation_pass(output, keys));
        if (visited < 0) return ~visited;

        const visit = async (node: Peer, index: number): Promise<void> => {
            if (!(visited & (1 << index))) return;
            try {
                const replies = await Promise.all(commands.map((command) => query(node, command)));
                const isReplaced = replies.some((reply) => `${reply}` === "1");
                core.revocation_reply(index, isReplaced, false);
            } catch (error) {
                fail(node, error);
                core.revocation_reply(index, false, true);
            }
        };
        await Promise.all(nodes.map(visit));
    }
}
