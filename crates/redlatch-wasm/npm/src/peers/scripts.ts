// Calls scripts with `EVALSHA` or `EVAL`, whichever a node allows. The core's `ScriptCall` decides
// which to try. In this file, a `call` is a `ScriptCall` encoded as a number.
import {
    BY_HASH,
    BY_TEXT,
    MISSING_SCRIPT,
    SCRIPT_FAILED,
    SCRIPT_MISSING,
} from "../base/constants.js";
import { NodeError } from "../base/error.js";
import { type SendError, nodeError } from "../base/node-error.js";
import type { Node, Reply, Signal } from "../base/node.js";
import { encode, hex } from "../base/text.js";
import { type Core, withOutput } from "../base/wasm.js";
import { afterRelease } from "../nodes/shared.js";
import { withRetry } from "./retry.js";

/**
 * Sends a command. It never modifies `args`, and never throws synchronously. A failed script call
 * is retried in another way, such as `EVAL` after `NOSCRIPT`, unless `isWanted` returns `false`.
 */
export type Send = (
    args: readonly string[],
    options: { signal: Signal },
    isWanted?: () => boolean,
) => Promise<Reply>;

/** Called for a reply that does not complete its command, because the command is sent again. */
export type OnResent = (args: readonly string[]) => void;

/**
 * Caches a command's name and script argument, keyed by `call` and SHA. Decoding a script's source
 * for each command would be slow.
 */
const heads: Record<string, string[]> = {};
/**
 * Caches the SHA that a script has once `Node.scriptHeader` is prepended. Keyed by the header and
 * the original SHA.
 */
const hashes: Record<string, string> = {};

export class ScriptCalls {
    /**
     * How many script calls were retried in another way, as with `EVAL` after `NOSCRIPT`. A change
     * in this number tells callers that commands may have run out of order.
     */
    retries = 0;
    readonly #core: Core;
    readonly #node: Node;
    readonly #onResent: OnResent;
    readonly #transport: Pick<Node, "send">;
    /** The `ScriptCall` that last worked. */
    #remembered: number;
    /**
     * The SHAs of the scripts that were sent since the node turned out to lack a script (with
     * `logsErrors`, since the start). While this is set, any other script is sent with its source,
     * because the node probably lacks it too. If we waited for `NOSCRIPT` instead, the retry of a
     * release could come after the application's `QUIT`.
     */
    #loaded: Set<string> | undefined;
    /** How often `#loaded` has been replaced. */
    #resets = 0;
    /** For each script, the value of `retries` when its source was last sent after `NOSCRIPT`. */
    readonly #sources = new Map<string, number>();

    constructor(core: Core, node: Node, onResent: OnResent) {
        this.#core = core;
        this.#node = node;
        this.#onResent = onResent;
        // Add retries only over HTTP. A long-lived connection replays its own commands, in order.
        this.#transport = node.isHttp ? { send: withRetry(node) } : node;
        this.#remembered = node.prefersHashes ? BY_HASH : BY_TEXT;
        this.#loaded = node.logsErrors ? new Set() : undefined;
    }

    /**
     * Sends a command. This uses `then`, because an `async` function would cost more for each
     * command.
     */
    run(
        args: readonly string[],
        options: { signal: Signal; isRelease?: boolean },
        isWanted?: () => boolean,
        retry?: number,
        resetsBefore = this.#resets,
    ): Promise<Reply> {
        if (args[0] !== "EVALSHA") return this.#send(args.slice(), options);

        const sha1 = args[1] as string;
        const call = retry ?? this.#firstCall(sha1);
        const retriesBefore = this.retries;
        const sent = args.slice();
        if (call !== BY_HASH) sent.splice(0, 2, ...this.#head(call, sha1));

        const header = sent[1] === sha1 && this.#node.scriptHeader;
        const pending = header ? this.#sendWith(header, sent, options) : this.#send(sent, options);
        return pending.then(
            (reply) => {
                if (call === retry) this.#remember(call, sha1, resetsBefore);
                this.#loaded?.add(sha1);
                return reply;
            },
            (error) => {
                const { message, mayHaveRun }: SendError = nodeError(error);
                const next = this.#core.script_after(call, encode(sha1), encode(message));
                if (next === SCRIPT_FAILED || isWanted?.() === false) throw error;
                if (next === SCRIPT_MISSING) {
                    throw new NodeError(`${MISSING_SCRIPT}: ${message}`, "NOPERM");
                }

                this.retries += 1;
                this.#onResent(args);
                const isFirstMiss =
                    retry === undefined && call === BY_HASH && /NOSCRIPT/.test(message);
                const follows = isFirstMiss && !this.#claimSource(sha1, retriesBefore);
                const nextCall = follows ? BY_HASH : next;
                const again = this.run(args, options, isWanted, nextCall, resetsBefore);
                // If the first try of a release may have run, a missing key is not a loss. The
                // first try can have run despite `NOSCRIPT`: the server runs the release, and
                // restarts with its data but without its scripts. The connection then replays the
                // release, and only that replay gets `NOSCRIPT`.
                return mayHaveRun && options.isRelease ? afterRelease(again) : again;
            },
        );
    }

    /**
     * Returns `true` if a command that got `NOSCRIPT` must be retried with its script's source.
     * Returns `false` if another command has sent the source since, so that `EVALSHA` is enough.
     * After a restart, all in-flight commands get `NOSCRIPT`. If each retry carried the source,
     * they would saturate a slow link for seconds.
     */
    #claimSource(sha1: string, retriesBefore: number): boolean {
        if (this.#node.isOrdered && (this.#sources.get(sha1) ?? 0) > retriesBefore) return false;
        this.#sources.set(sha1, this.retries);
        return true;
    }

    /**
     * Sends a command, and always returns a promise. A custom node may throw synchronously, or
     * return a value that is not a promise.
     */
    #send(args: string[], options: { signal: Signal }): Promise<Reply> {
        try {
            return Promise.resolve(this.#transport.send(args, options));
        } catch (error) {
            return Promise.reject(error);
        }
    }

    /** Sends an `EVALSHA` with the SHA of the script's source prefixed by `header`. */
    async #sendWith(header: string, args: string[], options: { signal: Signal }): Promise<Reply> {
        const sha1 = args[1] as string;
        const key = header + sha1;
        hashes[key] ??= await hashOf(header + this.#head(BY_TEXT, sha1)[1]);

        args[1] = hashes[key];
        return this.#transport.send(args, options);
    }

    #firstCall(sha1: string): number {
        const call = this.#remembered;
        if (call !== BY_HASH || this.#loaded?.has(sha1) !== false) return call;

        // On an ordered connection, count the script as loaded right away. Later commands run after
        // this one, so they can use `EVALSHA` without waiting for its reply.
        if (this.#node.isOrdered) this.#loaded.add(sha1);
        return BY_TEXT;
    }

    #remember(call: number, sha1: string, resetsBefore: number): void {
        this.#remembered = this.#core.script_remembered(call);

        const wasMissing = this.#remembered === BY_HASH && this.#head(call, sha1)[0] === "EVAL";
        // Reset `#loaded` only once for each restart. Otherwise one script's retry would drop
        // another script's SHA, and a whole window of commands would use `EVAL` again.
        if (wasMissing && resetsBefore < this.#resets) return;

        this.#resets += 1;
        this.#loaded = wasMissing ? new Set() : undefined;
    }

    #head(call: number, sha1: string): string[] {
        const key = call + sha1;
        heads[key] ??=
            withOutput((output) => this.#core.script_head(output, call, encode(sha1)))[1] ?? [];
        return heads[key];
    }
}

async function hashOf(text: string): Promise<string> {
    return hex(new Uint8Array(await crypto.subtle.digest("SHA-1", encode(text))));
}
