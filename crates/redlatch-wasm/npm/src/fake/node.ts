// A node in memory. It answers as the scripts do, without queues and restart guard.
import type { TimeSource } from "../base/clock.js";
import * as scripts from "../base/constants.js";
import { DONE_MARK } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import type { Node, Reply } from "../base/node.js";
import { READERS } from "../quorum/inspect.js";

const BEYOND_CLAIM_MS = 10_000;

export function markOf(token: string): string {
    return token.slice(0, -DONE_MARK.length) + DONE_MARK;
}

export class MemoryNode implements Node {
    readonly name = "fake";
    readonly prefersHashes = true;
    readonly keys = new Map<string, { value: string; until: number }>();
    /**
     * The keys of the runs that were claimed. To a rival, a lock on them looks like a winner's. It
     * would wait for the end of a claim, and the test's timers may stand still.
     */
    readonly #runs = new Set<string | undefined>();
    /** The runs whose claim is under way. An outage spares them, or they would wait for its end. */
    readonly #claiming = new Set<string | undefined>();
    isDown = false;
    #fence = 0;
    /** For each key, until when its readers hold it. */
    readonly #readers = new Map<string, Map<string, number>>();

    constructor(readonly clock: TimeSource) {}

    get(key: string): string | null {
        const entry = this.keys.get(key);
        return entry && this.clock.date() <= entry.until ? entry.value : null;
    }

    set(key: string, value: string, ttl: number): void {
        this.keys.set(key, { value, until: this.clock.date() + ttl });
    }

    /** Notes that the client begins to claim the run with this key. */
    expectClaim(key: string): void {
        this.#runs.add(key);
        this.#claiming[this.isDown ? "delete" : "add"](key);
    }

    async send([command, first = "", second = "", ...rest]: string[]): Promise<Reply> {
        if (this.isDown && !this.#claiming.has(command === "EVALSHA" ? rest[0] : first))
            throw new NodeError("the test makes this node fail");
        if (command === "EVALSHA") {
            // The winner extends its claim, and the others read the key.
            if (first === scripts.EXTEND || first === scripts.INSPECT)
                this.#claiming.delete(rest[0]);
            const keys = rest.splice(0, Number(second));
            const names = keys.filter((key) => !key.startsWith("redlatch:"));
            // Only the reads of operators ask for the fence, which is a second key.
            const isRival =
                first === scripts.INSPECT && keys.length === 1 && this.#runs.has(keys[0]);
            return this.#script(first, names, rest, isRival ? BEYOND_CLAIM_MS : 0);
        }
        const before = this.get(first);
        if (command === "MGET") return [first, second, ...rest].map((key) => this.get(key));
        if (command === "GET" || (rest.includes("XX") && before === null)) return before;
        if (rest[0] === "NX")
            return before ? null : (this.set(first, second, Number(rest[2])), "OK");
        this.set(first, second, rest[0] === "EX" ? Number(rest[1]) * 1000 : this.#left(first));
        return rest.includes("GET") ? before : "OK";
    }

    #script(sha1: string, names: string[], args: string[], minLeft: number): Reply {
        const [token = "", ttl = "", _count, proposal] = args;
        const taken = names.find((name) => this.get(name) !== null);
        const left = taken === undefined ? 0 : this.#left(taken);
        const pttl = left === Infinity ? -1 : Math.max(left, minLeft);
        const own = names.filter((name) => this.get(name) === token);
        const isOwn = own.length === names.length;
        switch (sha1) {
            case scripts.ACQUIRE:
            case scripts.ACQUIRE_SEVERAL:
                if (taken !== undefined) return [0, pttl, this.#fence, this.clock.date()];
                for (const name of names) this.set(name, token, Number(ttl));
                return [1, (this.#fence = Math.max(this.#fence + 1, Number(proposal)))];
            case scripts.EXTEND:
            case scripts.EXTEND_SEVERAL:
                for (const name of isOwn ? names : [])
                    this.set(name, token, Math.max(Number(ttl), this.#left(name)));
                return [Number(isOwn)];
            case scripts.SEAL:
            case scripts.SEAL_SEVERAL:
                return isOwn ? [1, Number(ttl)] : [0];
            case scripts.MARK:
                for (const name of own) this.set(name, markOf(token), Number(ttl));
                return [Number(isOwn)];
            case scripts.RELEASE:
            case scripts.RELEASE_SEVERAL:
            case scripts.PEEK:
                for (const name of own) this.keys.delete(name);
                return [Number(own.length > 0)];
            case scripts.INSPECT:
            case scripts.INSPECT_SEVERAL:
                return [this.get(taken ?? ""), pttl, this.#fence];
            case scripts.REPLACE:
                if (taken === undefined || pttl < 0 || !this.get(taken)?.match(ttl)) return [0];
                this.set(taken, token, left);
                return [1];
            case scripts.SHARED:
                return this.#shared(names[0] ?? "", args);
            default:
                throw new NodeError(`the test double lacks the script ${sha1.slice(0, 8)}`);
        }
    }

    #shared(name: string, [op, token = "", ttl]: string[]): Reply {
        const [held, now] = [this.get(name), this.clock.date()];
        if (held !== null && held !== READERS) return op === "acquire" ? [0, -1, 0, now] : [0];
        const readers = (held && this.#readers.get(name)) || new Map<string, number>();
        if (op !== "acquire" && (readers.get(token) ?? 0) < now) return [0];
        if (op === "release") readers.delete(token);
        else readers.set(token, Math.max(now + Number(ttl), readers.get(token) ?? 0));
        this.#readers.set(name, readers);
        this.set(name, READERS, Math.max(0, ...readers.values()) - now);
        return op === "acquire" ? [1, (this.#fence ||= 1)] : [1];
    }

    #left(key: string): number {
        return (this.keys.get(key)?.until ?? 0) - this.clock.date();
    }
}
