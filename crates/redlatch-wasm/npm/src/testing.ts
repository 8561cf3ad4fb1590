// A test double. Only the node is fake: locks, errors, timers and `using` are real.
import type { Extras } from "./client/client.js";
import { type TimeSource, systemTime } from "./base/clock.js";
import { NodeError } from "./base/error.js";
import { Redlatch } from "./index.js";
import { READERS } from "./quorum/inspect.js";
import type { LockLoop } from "./lock/loop.js";
import type { Node, Reply } from "./base/node.js";
import { nameOf } from "./recipes/once.js";
import type { ClientOptions, LockOptions } from "./base/options.js";
import { DONE_MARK, RUN_SEPARATOR, TOKEN_DIGITS } from "./base/constants.js";

/** A client whose node is in memory, and does what your test says. Works with fake timers. */
export class FakeRedlatch extends Redlatch {
    /** @internal */
    override readonly fake = {
        isHopeless: (names: readonly string[]): boolean =>
            this.#node.isDown ||
            names.some((name) => this.#node.get(this.#prefix + name) === STRANGER),
    };
    readonly #node: MemoryNode;
    readonly #prefix: string;
    /** The locks on each resource that may still be held. */
    readonly #locks = new Map<string, LockLoop[]>();

    /** Takes the options of `Redlatch`. Its methods name resources without the `keyPrefix`. */
    constructor(options: ClientOptions = {}) {
        const node = new MemoryNode(options.clock ?? systemTime);
        super([node], { ...options, acceptOtherNodes: true });
        this.#node = node;
        this.#prefix = options.keyPrefix ?? "";
    }

    /** Another client holds the lock. Your code gets its `ContendedError` without waiting. */
    contend(resource: string): void {
        // The lock of a run that never expired would count as a record.
        const ttl = resource.includes(RUN_SEPARATOR) ? JOB_TTL : Infinity;
        this.#node.set(this.#prefix + resource, STRANGER, ttl);
    }

    /** The other client has released the lock. */
    free(resource: string): void {
        const key = this.#prefix + resource;
        if (this.#node.get(key) === STRANGER) this.#node.keys.delete(key);
    }

    /** Another client is running this job of `once`. */
    startJob(job: string, run: string | number | Date): void {
        this.contend(nameOf(job, run));
    }

    /** Another client has finished this job of `once`. */
    finishJob(job: string, run: string | number | Date): void {
        this.#node.set(this.#prefix + nameOf(job, run), markOf(STRANGER), JOB_TTL);
    }

    /** The node has forgotten this job of `once`, so that it can run again. */
    forgetJob(job: string, run: string | number | Date): void {
        this.#node.keys.delete(this.#prefix + nameOf(job, run));
    }

    /** The holder loses the lock, and knows it when this resolves. */
    async lose(resource: string): Promise<void> {
        this.#node.keys.delete(this.#prefix + resource);
        for (const lock of this.#holders(resource)) await lock.check([resource], 1000);
    }

    /** The node is down. Your code gets its `NoQuorumError` without waiting. */
    fail(): void {
        this.#node.isDown = true;
    }

    /** The node is up, and has no keys. */
    reset(): void {
        this.#node.isDown = false;
        this.#node.keys.clear();
    }

    /** @internal */
    override async acquireLoop(
        names: readonly string[],
        ttl: number,
        options: LockOptions,
        extras: Extras,
    ): Promise<LockLoop> {
        const lock = await super.acquireLoop(names, ttl, options, {
            ...extras,
            ...(this.fake.isHopeless(names) && { isSingleAttempt: true }),
        });
        return this.#remember(names, lock);
    }

    /** @internal */
    override adoptLoop(...args: Parameters<Redlatch["adoptLoop"]>): LockLoop {
        return this.#remember(args[1], super.adoptLoop(...args));
    }

    #remember(names: readonly string[], lock: LockLoop): LockLoop {
        for (const name of names) this.#locks.set(name, [...this.#holders(name), lock]);
        return lock;
    }

    #holders(resource: string): LockLoop[] {
        return this.#locks.get(resource)?.filter((lock) => lock.remaining()) ?? [];
    }
}

/** The token of the other client. */
const STRANGER = /* @__PURE__ */ "1".repeat(TOKEN_DIGITS);

/** Longer than any test, in ms. */
const JOB_TTL = 1e12;

function markOf(token: string): string {
    return token.slice(0, -DONE_MARK.length) + DONE_MARK;
}

/** Answers as the scripts do, without queues and restart guard. */
class MemoryNode implements Node {
    readonly name = "fake";
    readonly keys = new Map<string, { value: string; until: number }>();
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

    async send([command, first = "", second = "", ...rest]: string[]): Promise<Reply> {
        if (this.isDown) throw new NodeError("the test makes this node fail");
        if (command === "EVAL") {
            const names = rest
                .splice(0, Number(second))
                .filter((key) => !key.startsWith("redlatch:"));
            if (/^(acquire|seal|extend|release)$/.test(rest[0] ?? ""))
                return this.#shared(names[0] ?? "", rest);
            return this.#script(first, names, rest);
        }
        const before = this.get(first);
        if (command === "MGET") return [first, second, ...rest].map((key) => this.get(key));
        if (command === "GET" || (rest.includes("XX") && before === null)) return before;
        if (rest[0] === "NX")
            return before ? null : (this.set(first, second, Number(rest[2])), "OK");
        this.set(first, second, rest[0] === "EX" ? Number(rest[1]) * 1000 : this.#left(first));
        return rest.includes("GET") ? before : "OK";
    }

    #script(script: string, names: string[], [token = "", ttl, _count, proposal]: string[]): Reply {
        const taken = names.find((name) => this.get(name) !== null);
        const left = taken === undefined ? 0 : this.#left(taken);
        const pttl = left === Infinity ? -1 : left;
        const isInspection = ttl === undefined;
        if (isInspection) return [this.get(taken ?? ""), pttl, this.#fence];
        if (script.includes("'KEEPTTL'")) {
            const matches = taken !== undefined && pttl >= 0 && this.get(taken)?.match(ttl);
            if (matches) this.set(taken, token, left);
            return [matches ? 1 : 0];
        }
        const own = names.filter((name) => this.get(name) === token);
        if (script.includes("'DEL'")) {
            for (const name of own) this.keys.delete(name);
            return [Number(own.length > 0)];
        }
        const isAcquire = proposal !== undefined;
        if (isAcquire && taken !== undefined) return [0, pttl, this.#fence, this.clock.date()];
        if (!isAcquire && own.length < names.length) return [0];
        for (const name of names) {
            if (script.includes(DONE_MARK)) this.set(name, markOf(token), Number(ttl));
            else this.set(name, token, Math.max(Number(ttl), this.#left(name)));
        }
        return isAcquire ? [1, (this.#fence = Math.max(this.#fence + 1, Number(proposal)))] : [1];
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
