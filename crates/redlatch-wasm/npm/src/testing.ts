// A test double. Only the node is fake: locks, errors, timers and `using` are real.
import { sleep, systemTime } from "./base/clock.js";
import { MIN_KEEP, RUN_SEPARATOR, TOKEN_DIGITS } from "./base/constants.js";
import type { ClientOptions, LockOptions } from "./base/options.js";
import { systemPlatform } from "./base/runtime.js";
import { MemoryNode } from "./fake/node.js";
import { markOf } from "./fake/scripts.js";
import { Redlatch } from "./index.js";
import type { Extras } from "./lock/call.js";
import type { Hold } from "./lock/hold.js";
import { nameOf } from "./recipes/once.js";

/** A client with an in-memory node that your test controls. Works with fake timers. */
export class FakeRedlatch extends Redlatch {
    readonly #node: MemoryNode;
    readonly #prefix: string;
    /** The locks on each resource that may still be held. */
    readonly #locks = new Map<string, Hold[]>();

    /** Takes the options of `Redlatch`. Its methods name resources without the `keyPrefix`. */
    constructor(options: ClientOptions = {}) {
        const node = new MemoryNode(options.clock ?? systemTime);
        super([node], { ...options, acceptOtherNodes: true });
        this.#node = node;
        this.#prefix = options.keyPrefix ?? "";
        // Skip sleeps during an outage: the test's timers may be frozen, and only the test can end
        // the outage.
        this.platform = {
            ...systemPlatform,
            sleep: async (ms, isAwaited) => (node.isDown ? undefined : sleep(ms, isAwaited)),
            // Don't retry failed releases: `reset`, which ends an outage, deletes all keys anyway.
            skipsLateReleases: true,
            // No winner can die here, and frozen timers would send no heartbeat.
            trustsWinners: true,
        };
    }

    /** Simulates another client holding the lock. Your code gets a `ContendedError` immediately. */
    contend(resource: string): void {
        // If the resource is the lock of a `once` job, give its key an expiry: `once` treats a key
        // that never expires as application data, not as a lock.
        const ttl = resource.includes(RUN_SEPARATOR) ? JOB_TTL : Infinity;
        this.#node.keys.set(this.#prefix + resource, STRANGER, ttl);
    }

    /** Simulates the other client releasing the lock. */
    free(resource: string): void {
        const key = this.#prefix + resource;
        if (this.#node.keys.get(key) === STRANGER) this.#node.keys.delete(key);
    }

    /** Simulates another client running this `once` job. */
    startJob(job: string, run: string | number | Date): void {
        this.contend(nameOf(job, run));
    }

    /** Simulates another client having finished this `once` job. */
    finishJob(job: string, run: string | number | Date): void {
        this.#node.keys.set(this.#prefix + nameOf(job, run), markOf(STRANGER), JOB_TTL);
    }

    /** Makes the node forget this `once` job, so that it can run again. */
    forgetJob(job: string, run: string | number | Date): void {
        this.#node.keys.delete(this.#prefix + nameOf(job, run));
    }

    /** Makes the holder lose the lock. The holder has detected the loss when this resolves. */
    async lose(resource: string): Promise<void> {
        this.#node.keys.delete(this.#prefix + resource);
        for (const lock of this.#holders(resource)) {
            if (lock.remaining() > 0) await lock.check([resource], 1000);
        }
    }

    /** Takes the node down. Your code gets a `NoQuorumError` immediately. */
    fail(): void {
        this.#node.isDown = true;
    }

    /** Brings the node back up, without any keys. */
    reset(): void {
        this.#node.reset();
    }

    /** Does nothing, so that this can stand in for the client of `connect`. */
    async close(): Promise<void> {}

    /** @internal */
    override withDefaults<Options extends LockOptions>(
        given: Options,
        locks?: readonly string[],
    ): Options {
        const options = super.withDefaults(given);
        if (!locks?.every(this.#isHopeless)) return options;
        return { ...options, maxAttempts: Math.min(options.maxAttempts ?? 1, 1) };
    }

    /** @internal */
    override async acquireHold(
        names: readonly string[],
        ttl: number,
        options: LockOptions,
        extras: Extras,
    ): Promise<Hold> {
        const hasClaim = extras.run && extras.run.keep >= MIN_KEEP;
        if (hasClaim) this.#node.expectClaim(this.#prefix + names[0]);

        const all: Extras = names.some(this.#isHopeless)
            ? { singleAttempt: "repeatAfterSplitVote", ...extras }
            : extras;
        const lock = await super.acquireHold(names, ttl, options, all);
        return this.#remember(names, lock);
    }

    /** @internal */
    override adoptHold(...args: Parameters<typeof Redlatch.prototype.adoptHold>): Hold {
        return this.#remember(args[1], super.adoptHold(...args));
    }

    /**
     * Returns `true` if waiting for this lock is pointless, because only the test can make it
     * available: it has called `fail` or `contend`.
     */
    readonly #isHopeless = (name: string): boolean =>
        this.#node.isDown || this.#node.keys.get(this.#prefix + name) === STRANGER;

    #remember(names: readonly string[], lock: Hold): Hold {
        for (const name of names) this.#locks.set(name, [...this.#holders(name), lock]);
        return lock;
    }

    #holders(resource: string): Hold[] {
        return this.#locks.get(resource)?.filter((lock) => lock.isHeld) ?? [];
    }
}

/** The token of the other client. */
const STRANGER = /* @__PURE__ */ "1".repeat(TOKEN_DIGITS);

/** Longer than any test, in ms. */
const JOB_TTL = 1e12;
