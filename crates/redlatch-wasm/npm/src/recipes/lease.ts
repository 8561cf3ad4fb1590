// Hands a lock to another invocation or process, in the formats of the CLI's lease files.
import { namesOf } from "../base/arguments.js";
import { DRIFT_PPM, MIN_MARGIN } from "../base/constants.js";
import { InvalidRequestError, LostError, quoted } from "../base/error.js";
import type { LockOptions } from "../base/options.js";
import type { Client } from "../client/client.js";
import type { Adopted } from "../lock/hold.js";
import { Lock } from "../lock/lock.js";

/** The CLI has the same limit. Eight names of the maximum length fit, however they are escaped. */
const MAX_LEASE_LENGTH = 262_144;

/**
 * A lock that was handed over. As JSON, it is what `redlatch acquire --json` prints. Anyone who has
 * it can release the lock, so keep it secret.
 */
export interface Lease {
    readonly version: 1;
    /** The locked resources, without the key prefix of the client. */
    readonly resources: readonly string[];
    readonly token: string;
    readonly fence: number | null;
    /** The longer of the lock's ttl and its remaining time. Extensions use it too. */
    readonly ttl_ms: number;
    /** When the lock ends, as `Date.now()` of the machine that handed it over. */
    readonly valid_until_ms: number;
    /** Usually absent. Identifies the nodes that were just repaired, and must not vote yet. */
    readonly valid_until?: string;
}

/**
 * Returns a lock's lease, for {@link adopt}, `redlatch extend` or `redlatch release`. From now on,
 * `lock` is neither renewed nor released, and its keys stay on the nodes until they expire. Throws
 * if the lock is not held any more.
 *
 * An extension does not change an earlier lease: call `handOver` again, and store the new one.
 */
export function handOver(lock: Lock): Lease {
    const { hold, resources, validUntil } = lock;
    const left = Math.floor(lock.remaining());
    if (!lock.isValid) throw hold.notHeld();

    const probation = hold.context.core.probation(hold.sender.lock as number);
    hold.handOver();
    const { token, fence, ttl } = hold;
    return {
        version: 1,
        resources,
        token,
        fence: fence || null,
        ttl_ms: Math.max(ttl, left),
        valid_until_ms: validUntil,
        // Stored leases have the probation in this field (docs/format.md).
        ...(probation !== 0 && { valid_until: `[probation=${probation}]` }),
    };
}

/**
 * Takes over a lock from {@link handOver} or `redlatch acquire`: the lease, its JSON, or the CLI's
 * one-line text format. The wall clocks of both machines must agree to within `drift`.
 *
 * Rejects with `LostError` if the lease has expired, even if the lock was extended since. It
 * contacts no node; `extend` and `check` do.
 */
export async function adopt(
    redlatch: Client,
    lease: Lease | string,
    given: LockOptions = {},
): Promise<Lock> {
    const options = redlatch.withDefaults(given);
    const fields = readLease(lease);
    const { resources, token, fence, ttl_ms: ttl, valid_until_ms: until } = fields;
    const names = namesOf(resources);
    const context = await redlatch.ready();

    // Subtract the drift allowance once more, because the expiry was written by one machine's wall
    // clock, and is compared with another's.
    const drift = options.drift ?? DRIFT_PPM / 1e6;
    const margin = ttl * drift + MIN_MARGIN;
    const remaining = Math.min(until - context.clock.date(), ttl - margin) - margin;
    if (remaining < 1) {
        const error = new LostError(quoted(names), [], "expired");
        error.message += ", according to this lease; after an extension, call `handOver` again";
        throw error;
    }

    const probation = probationOf(fields);
    const adopted: Adopted = { token, remaining, fence: fence ?? 0, probation };
    const hold = redlatch.adoptHold(context, names, ttl, options, adopted, {});
    return new Lock(names, hold, options);
}

/**
 * Validates a lease in any of its forms. The errors do not quote the input, which contains a token.
 */
function readLease(given: Lease | string): Lease {
    let lease: Partial<Lease> | null | undefined;
    try {
        if (typeof given !== "string") lease = given;
        else if (given.length <= MAX_LEASE_LENGTH) lease = parseLease(given.trim());
    } catch {
        // The invalid input is reported below.
    }

    const { version, resources, token, fence, ttl_ms, valid_until_ms } = lease ?? {};
    if (typeof version === "number" && version !== 1) {
        throw new InvalidRequestError(`the lease has version ${version}; this package reads 1`);
    }

    const numbers = [version, fence ?? 0, ttl_ms, valid_until_ms, probationOf(lease ?? {})];
    const hasNumbers = numbers.every(Number.isSafeInteger);
    const isLease = hasNumbers && Array.isArray(resources) && typeof token === "string";
    if (isLease) return lease as Lease;

    throw new InvalidRequestError(
        "the input is not a lease; pass what `handOver` returned or `redlatch acquire` printed, unchanged",
    );
}

/** Returns the encoded nodes on probation: 0 for none, and `NaN` if the field is damaged. */
function probationOf(lease: Partial<Lease>): number {
    const [, rest = "0]"] = String(lease.valid_until).split("[probation=");
    const probation = Number(/^(\d+)\]$/.exec(rest)?.[1]);
    return probation < 2 ** 32 ? probation : NaN;
}

/** Parses JSON, or the CLI's one-line format: `redlatch-lease KEY=VALUE KEY=VALUE …`. */
function parseLease(text: string): Partial<Lease> {
    const [mark, ...words] = text.split(/\s+/);
    if (mark !== "redlatch-lease") return JSON.parse(text);

    const pairs = words.map((word) => word.split(/=(.*)/, 2) as [string, string]);
    const resources = pairs.filter(([key]) => key === "resource").map(([, name]) => name);
    const isText = (key: string) => key === "token" || key === "valid_until";
    const fields = pairs.map(([key, value]) => [key, isText(key) ? value : Number(value)]);

    return { ...Object.fromEntries(fields), resources: resources.map(decodeURIComponent) };
}
