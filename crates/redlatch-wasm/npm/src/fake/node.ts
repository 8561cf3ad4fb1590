// An in-memory node. It replies as Redis does, with one exception. A test may have stopped the
// timers, so the node avoids replies that would make a call wait for a timer.
import type { TimeSource } from "../base/clock.js";
import { DONE_MARK, EXTEND, INSPECT, REVOKED_MARK } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import type { Node, Reply } from "../base/node.js";
import type { Keys } from "./keys.js";
import { Scripts, lacks } from "./scripts.js";

/**
 * To compete for a job, a client first takes a short lock, a *claim*, which the winner then
 * extends: see `Job` in the core. A key with at least this ttl counts as the winner's lock.
 */
const BEYOND_CLAIM_MS = 10_000;

export class MemoryNode implements Node {
    readonly name = "fake";
    readonly prefersHashes = true;
    readonly keys: Keys<string>;
    isDown = false;

    readonly #scripts: Scripts;
    /** The lock keys of all `once` jobs that the client has tried to claim. */
    readonly #runs = new Set<string>();
    /**
     * The lock keys of the jobs that are being claimed right now. Commands for these keys succeed
     * even while `isDown` is set, because the call would otherwise wait for the outage to end.
     */
    readonly #claiming = new Set<string>();

    constructor(clock: TimeSource) {
        this.#scripts = new Scripts(() => Math.floor(clock.date()));
        this.keys = this.#scripts.keys;
    }

    /** Ends an outage, and frees all locks. */
    reset(): void {
        this.isDown = false;
        this.#scripts.clear();
    }

    /** Records that the client is about to claim the job whose lock has this key. */
    expectClaim(key: string): void {
        this.#runs.add(key);

        if (this.isDown) {
            this.#claiming.delete(key);
        } else {
            this.#claiming.add(key);
        }
    }

    async send([command, ...args]: string[]): Promise<Reply> {
        if (command === "EVALSHA") return this.#evalsha(args);

        const [key = ""] = args;
        this.#failIfDown(key);

        switch (command) {
            case "GET":
                return this.keys.get(key);
            case "MGET":
                return args.map((key) => this.keys.get(key));
            case "SET":
                return this.#set(args);
            default:
                throw lacks(`the command ${command}`);
        }
    }

    #evalsha([sha1 = "", keyCount, ...rest]: string[]): Reply {
        const keys = rest.slice(0, Number(keyCount));
        const args = rest.slice(keys.length);
        const [key = ""] = keys;
        this.#failIfDown(key);

        // A claim is over when the winner extends it, or when a client that lost reads the key.
        if (sha1 === EXTEND || sha1 === INSPECT) this.#claiming.delete(key);

        const reply = this.#scripts.run(sha1, keys, args);

        // Pass the reply through `asWinner` only if the `INSPECT` comes from a `once` call that has
        // failed to claim its job. The application's `inspect` runs the same script, and should see
        // the real ttl. Only `inspect` sends the fence key, unless the client is `plain`.
        const hasFence = keys.some((key) => key.startsWith("redlatch:"));
        const isRival = sha1 === INSPECT && !hasFence && this.#runs.has(key);
        return isRival ? asWinner(reply) : reply;
    }

    /** Runs `SET key value [NX] EX|PX time [GET]`. */
    #set([key = "", value = "", ...options]: string[]): Reply {
        const before = this.keys.get(key);
        if (options.includes("NX") && before !== null) return null;

        this.keys.set(key, value, ttlIn(options));
        return options.includes("GET") ? before : "OK";
    }

    #failIfDown(key: string): void {
        if (this.isDown && !this.#claiming.has(key)) {
            throw new NodeError("the test makes this node fail");
        }
    }
}

/**
 * Raises the ttl in an `INSPECT` reply to `BEYOND_CLAIM_MS`, so that the job's lock looks like a
 * winner's lock. A competing client would otherwise take it for a claim, and wait for it to expire.
 */
function asWinner([holder = null, ttl, fence = 0]: Reply[]): Reply {
    const hasEnded = [DONE_MARK, REVOKED_MARK].some((mark) => `${holder}`.endsWith(mark));
    const left = Number(ttl);
    const mayBeClaim = !hasEnded && left >= 0 && left < BEYOND_CLAIM_MS;

    return [holder, mayBeClaim ? BEYOND_CLAIM_MS : left, fence];
}

/** Returns the ttl in the options of a `SET`, in ms. */
function ttlIn(options: string[]): number {
    const numberAfter = (name: string): number => Number(options[options.indexOf(name) + 1]);

    if (options.includes("PX")) return numberAfter("PX");
    if (options.includes("EX")) return numberAfter("EX") * 1000;
    throw lacks("a SET without a ttl");
}
