// Finds out whether one server has all keys of a node, before the node gets a batch.
//
// A proxy that shards may pass `INFO` on to one of its servers, which says that it is standalone.
// The proxy would run a batch on the server of its first key, and another client could take the
// other locks on the servers where they belong.
import { BATCH, MAX_CHECK_PAUSE, MIN_CHECK_PAUSE, SHARD_SAMPLES } from "../constants.js";
import { textOf } from "../core.js";
import { nodeError } from "../error.js";
import { ask } from "../look.js";
import type { Node, Reply } from "../node.js";
import { BATCH_TEXT } from "./script.js";

export class ShardCheck {
    hasPassed = false;
    readonly #node: Node;
    /** A result does not last, because the application's client reconnects without telling us. */
    #dueAt = -Infinity;
    #pause = MIN_CHECK_PAUSE;

    constructor(node: Node) {
        this.#node = node;
    }

    /** Whether the node may get a batch now. Starts a check with keys like `key` if one is due. */
    allowsBatch(key: string): boolean {
        if (performance.now() >= this.#dueAt) {
            this.#note(false, Infinity);
            hasAllKeys(this.#node, key).then(
                (hasAll) => this.#note(hasAll, MAX_CHECK_PAUSE),
                () => this.#backOff(),
            );
        }
        return this.hasPassed;
    }

    batchWorked(): void {
        this.#pause = MIN_CHECK_PAUSE;
    }

    /** The next check also gives the script to a server that has lost it. */
    batchFailed(): void {
        // All batches of a burst fail together, which counts once.
        if (this.hasPassed) this.#backOff();
    }

    #backOff(): void {
        this.#note(false, this.#pause);
        this.#pause = Math.min(2 * this.#pause, MAX_CHECK_PAUSE);
    }

    #note(hasPassed: boolean, ms: number): void {
        this.hasPassed = hasPassed;
        this.#dueAt = performance.now() + ms;
    }
}

/** Whether the node is a standalone server, to which all keys that resemble `key` lead. */
async function hasAllKeys(node: Node, key: string): Promise<boolean> {
    const info = textOf(await ask(node, ["INFO", "server"]));
    const [, runId] = /^run_id:(\w+)/m.exec(info) ?? [];
    if (!runId || !/^(redis|server)_mode:standalone\b/m.test(info)) return false;
    const serverOf = (head: string[], sample: number): Promise<Reply> =>
        ask(node, [...head, "1", variant(key, sample), ""]);
    const byHash = ["EVALSHA", BATCH];
    await serverOf(byHash, 0).catch((error: unknown) => {
        if (!nodeError(error).message.startsWith("NOSCRIPT")) throw error;
        return serverOf(["EVAL", BATCH_TEXT], 0);
    });
    const samples = Array.from({ length: SHARD_SAMPLES }, (_, sample) => serverOf(byHash, sample));
    return (await Promise.all(samples)).every((server) => textOf(server) === runId);
}

/** A key that begins and ends like `key`, so that the user has the right to it. */
function variant(key: string, sample: number): string {
    // Proxies hash only the tag in braces, if there is one.
    const close = key.includes("{") ? key.indexOf("}", key.indexOf("{")) : -1;
    const at = close < 0 ? key.length : close;
    // With weak hashes such as FNV, keys that differ in one digit land side by side.
    const digits = BigInt.asUintN(64, BigInt(sample + 1) * 0x9e37_79b9_7f4a_7c15n);
    return key.slice(0, at) + digits.toString(16).padStart(16, "0") + key.slice(at);
}
