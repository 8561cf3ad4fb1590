// Checks that a single server holds all keys of a node, before the node gets a batch.
//
// A sharding proxy would run the whole batch on the server of its first key. The batch's other
// locks could then be on the wrong server, and another client could take them on the right one.
import {
    BATCH,
    BATCH_TEXT,
    MAX_CHECK_PAUSE,
    MIN_CHECK_PAUSE,
    SHARD_SAMPLES,
} from "../base/constants.js";
import type { Node } from "../base/node.js";
import { textOf } from "../base/text.js";
import { query } from "./query.js";

/**
 * The delay before the next check, after a check has shown that the node does not support batches.
 */
const REFUSAL_MS = 3_600_000;

export class ShardCheck {
    hasPassed = false;
    readonly #node: Node;
    /**
     * When the next check is due. A result expires, because the application's client may reconnect
     * to another server without telling us.
     */
    #dueAt = -Infinity;
    #backoff = MIN_CHECK_PAUSE;
    /**
     * Whether the last check got a server id. If not, the next check sends a single command,
     * instead of `SHARD_SAMPLES` commands.
     */
    #isIdentified = false;

    constructor(node: Node) {
        this.#node = node;
    }

    /**
     * Returns `true` if the node may get a batch now. If a check is due, starts it, with sample
     * keys that resemble `key`.
     */
    allowsBatch(key: string): boolean {
        if (performance.now() >= this.#dueAt) {
            this.#setResult(false, Infinity);
            void this.#check(key);
        }
        return this.hasPassed;
    }

    batchWorked(): void {
        this.#backoff = MIN_CHECK_PAUSE;
    }

    batchFailed(): void {
        // Back off only for the first failure, because all batches of a burst fail together.
        if (this.hasPassed) this.#backOff();
    }

    async #check(key: string): Promise<void> {
        const samples = this.#isIdentified ? SHARD_SAMPLES : 1;
        this.#isIdentified = false;

        try {
            // After a failure, send the script's source too: the failure may have been due to a
            // missing script.
            const hasFailedBefore = this.#backoff > MIN_CHECK_PAUSE;
            const servers = await serversOf(this.#node, key, samples, hasFailedBefore);

            this.#isIdentified = servers.size === 1 && !servers.has("");
            if (!this.#isIdentified) this.#setResult(false, REFUSAL_MS);
            else if (samples === 1) this.#setResult(false, 0);
            else this.#setResult(true, MAX_CHECK_PAUSE);
        } catch (error) {
            const hidesItsId = /run_id|INFO/.test(`${error}`);
            if (hidesItsId) this.#setResult(false, REFUSAL_MS);
            else this.#backOff();
        }
    }

    #backOff(): void {
        this.#setResult(false, this.#backoff);
        this.#backoff = Math.min(2 * this.#backoff, MAX_CHECK_PAUSE);
    }

    /** Records whether batches are allowed, and makes the next check due in `ms`. */
    #setResult(hasPassed: boolean, ms: number): void {
        this.hasPassed = hasPassed;
        this.#dueAt = performance.now() + ms;
    }
}

/**
 * Sends `samples` script calls with different keys that resemble `key`, and returns the ids of the
 * standalone servers that ran them. With `sendsScript`, loads the script first. All commands are
 * sent immediately, because a later command could follow the application's `QUIT`. The id is read
 * by a script, because some proxies close the connection on a bare `INFO`.
 */
async function serversOf(
    node: Node,
    key: string,
    samples: number,
    sendsScript: boolean,
): Promise<Set<string>> {
    const serverOf = (head: string[], sample: number): Promise<string> =>
        query(node, [...head, "1", sampleKey(key, sample), ""]).then(textOf);

    // Ignore errors: a user who may not `EVAL` needs only the `EVALSHA` calls.
    if (sendsScript) serverOf(["EVAL", BATCH_TEXT], 0).catch(() => {});

    const servers = await Promise.all(
        Array.from({ length: samples }, (_, sample) => serverOf(["EVALSHA", BATCH], sample)),
    );
    return new Set(servers);
}

/** Returns a key that begins and ends like `key`, so that the user's ACL allows it. */
function sampleKey(key: string, sample: number): string {
    // If the key has a hash tag, insert the digits inside its braces, because proxies hash only the
    // tag.
    const close = key.includes("{") ? key.indexOf("}", key.indexOf("{")) : -1;
    const at = close < 0 ? key.length : close;

    // Scramble the sample's number, so that the keys spread over all shards. With weak hashes such
    // as FNV, keys that differ in one digit hash to adjacent values.
    const digits = BigInt.asUintN(64, BigInt(sample + 1) * 0x9e37_79b9_7f4a_7c15n);
    return key.slice(0, at) + digits.toString(16).padStart(16, "0") + key.slice(at);
}
