// An in-memory node. It replies as Redis does, except where a call would otherwise wait for timers
// that the test may have stopped.
import type { TimeSource } from "../base/clock.js";
import { DONE_MARK, EXTEND, INSPECT, REVOKED_MARK } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import type { Node, Reply } from "../base/node.js";
import type { Keys } from "./keys.js";
import { Scripts, lacks } from "./scripts.js";

/** A run's lock with at least this ttl belongs to a winner, and is not a claim. */
const BEYOND_CLAIM_MS = 10_000;

export class MemoryNode implements Node {
    readonly name = "fake";
    readonly prefersHashes = true;
    readonly keys: Keys<string>;
    isDown = false;

    readonly #scripts: Scripts;
    /** The keys of the job runs that the client has tried to claim. */
    readonly #runs = new Set<string>();
    /** Runs with a claim in progress. They are exempt from an outage, or they would wait it out. */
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

    /** Notes that the client begins to claim the run with this key. */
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

        // The winner ends its claim with an extension, and its rivals by reading the key.
        if (sha1 === EXTEND || sha1 === INSPECT) this.#claiming.delete(key);

        const reply = this.#scripts.run(sha1, keys, args);

        // `inspect` also reads the fence, which is a second key, unless the client is `plain`.
        const isRival = sha1 === INSPECT && keys.length === 1 && this.#runs.has(key);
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

/** Makes a run's lock look like a winner's lock. A rival would wait for a claim to expire. */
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
