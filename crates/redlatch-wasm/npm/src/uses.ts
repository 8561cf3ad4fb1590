// Leaders, and what operators do. Functions, so that bundles have only those that are used.
import { type Client, type Work, namesOf, workOf } from "./client.js";
import { hex } from "./core.js";
import { AcquireError, NoQuorumError, RedlatchError } from "./error.js";
import type { Lock } from "./lock.js";
import { askAll } from "./loop.js";
import type { LockOptions } from "./options.js";
import { ALWAYS, DAY_S, isContended, pause } from "./recipe.js";

/** How long a candidate waits for one acquire, in ms. */
const CAMPAIGN_MS = 3_600_000;
/** How long it waits after an error. */
const PAUSE_MS = 1000;

/**
 * Takes part in the election for `role`, and calls `work` whenever this client is the leader, until
 * `work` returns. Resolves to its result, or to `undefined` if the `signal` of the options aborted
 * before.
 *
 * `lock.fence` is the term. A leader that loses its lock is a candidate again when `work` has
 * ended: the signal that `work` gets aborts before another client leads. The signal of the options
 * makes the next candidate lead at once.
 */
export async function lead<T>(
    redlatch: Client,
    role: string,
    ttl: number,
    ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
): Promise<T | undefined> {
    const [options, work] = workOf<T>("lead", rest);
    const { signal } = options;
    while (!signal?.aborted) {
        let lock: Lock | undefined;
        try {
            const all = { wait: CAMPAIGN_MS, renewUpTo: ALWAYS, ...options };
            return await redlatch.using(role, ttl, all, (signal, held) =>
                work(signal, (lock = held)),
            );
        } catch (error) {
            if (signal?.aborted) break;
            // After a loss, it does not matter what the work threw.
            const isOutage = lock === undefined && error instanceof AcquireError;
            if (!isOutage && lock?.loss === undefined) throw error;
            if (isOutage && !isContended(error)) await pause(PAUSE_MS, signal);
        }
    }
    return undefined;
}

/**
 * Tells others the name of this client, who see it in `holder` and `redlatch status` when the
 * client holds a lock. The nodes keep it for 30 days.
 */
export async function announce(redlatch: Client, name: string): Promise<void> {
    const context = await redlatch.ready();
    context.name = name;
    await askAll(context, [
        "SET",
        nameKey(context.keyPrefix, hex(context.id)),
        name,
        "EX",
        `${30 * DAY_S}`,
    ]);
}

/** The client that holds a lock. */
export interface Holder {
    /** Such as `worker-7 (pid 4211)`. */
    readonly name: string;
    /** When it acquired the lock, if the lock has a fence. */
    readonly since?: Date;
}

/**
 * Asks the nodes for the client that holds a lock. Resolves to `undefined` if it is free, or the
 * client has not told its name.
 */
export async function holder(redlatch: Client, resource: string): Promise<Holder | undefined> {
    const context = await redlatch.ready();
    const { state, nodes } = await redlatch.inspect(resource);
    if (state !== "held") return undefined;
    const tokens = await askAll(context, ["GET", context.keyPrefix + resource]);
    const token = tokens.find((text) => text?.length === 40);
    if (!token) return undefined;
    const names = await askAll(context, ["GET", nameKey(context.keyPrefix, token.slice(0, 16))]);
    const name = names.find((text) => text);
    if (!name) return undefined;
    // Fences are the time of the grant in µs, or a little more.
    const fence = Math.max(...nodes.map((node) => node.fence ?? 0));
    return {
        name: name.replace(/\p{Cc}/gu, " "),
        ...(fence > 0 ? { since: new Date(fence / 1000) } : {}),
    };
}

function nameKey(keyPrefix: string, id: string): string {
    return `redlatch:client:${keyPrefix}${id}`;
}

/** Enough time to release a lock. */
const RELEASE_MS = 10_000;

/**
 * Takes a lock away from its holder. Resolves to `false` if there is none. The holder cannot renew
 * the lock any more, and others get it when the current lease ends; with `now`, at once: then two
 * clients can believe that they hold it until that time, and only the fence protects your data.
 * Rejects if there is something else, such as a record of an application; `foreign` also takes away
 * the lock of another library, for which any text is taken that expires.
 */
export async function revoke(
    redlatch: Client,
    resources: string | readonly string[],
    options: { now?: boolean; foreign?: boolean } = {},
): Promise<boolean> {
    const context = await redlatch.ready();
    // Rejects names that cannot be locked.
    const { nodes } = await redlatch.inspect(resources);
    const names = namesOf(resources);
    const values = await Promise.all(
        names.map((name) => askAll(context, ["GET", context.keyPrefix + name])),
    );
    const isForeign = values.flat().some((value) => value && !/^[\da-f]{40}$/.test(value));
    const isRecord = nodes.some(
        ({ remaining, error }) => remaining === Infinity || error?.message.includes("WRONGTYPE"),
    );
    if (isRecord || (isForeign && !options.foreign)) {
        const found = isRecord
            ? "a value that is no lock at all"
            : "a text that expires, as the locks of other libraries are (see `foreign`)";
        throw new RedlatchError(
            `\`${names.join("`, `")}\` is no lock of Redlatch, and was not revoked: it has ${found}`,
        );
    }
    const token = `${hex(crypto.getRandomValues(new Uint8Array(16)))}ffffffff`;
    const replace = (name: string): Promise<(string | undefined)[]> =>
        askAll(context, ["SET", context.keyPrefix + name, token, "XX", "KEEPTTL"]);
    const replies = await Promise.all(names.map(replace));
    const silent = context.nodes.filter((_, node) =>
        replies.some((reply) => reply[node] === undefined),
    ).length;
    if (silent * 2 >= context.nodes.length)
        throw new NoQuorumError(
            `\`${names.join("`, `")}\` was not revoked: too few nodes answered`,
        );
    if (!replies.flat().some((reply) => reply)) return false;
    if (options.now) {
        // The lock is ours now, so it can be released as usual, which notifies the next waiter.
        const lease = { token, remaining: RELEASE_MS };
        const loop = redlatch.adoptLoop(context, names, 2 * RELEASE_MS, {}, lease, {});
        // A minority may have had it.
        await loop.release().catch((error) => loop.loss ?? Promise.reject(error));
    }
    return true;
}
