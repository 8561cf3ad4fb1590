// A test double. Only the node is fake: locks, errors, timers and `using` are real.
import { sleep, systemTime } from "./base/clock.js";
import { MIN_KEEP, NO_SIGN_OF_LIFE, TOKEN_DIGITS } from "./base/constants.js";
import type { ClientOptions, LockOptions } from "./base/options.js";
import { systemPlatform } from "./base/runtime.js";
import { MemoryNode } from "./fake/node.js";
import { markOf } from "./fake/scripts.js";
import { Redlatch } from "./index.js";
import type { Extras, Run } from "./lock/call.js";
import type { Hold } from "./lock/hold.js";
import { blocked } from "./recipes/job.js";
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
            // Don't retry failed releases, so that no timer outlives its call.
            skipsLateReleases: true,
        };
    }

    /**
     * Simulates another client that holds the lock, and renews it until you call `free`. Your code
     * gets a `ContendedError` immediately, with a `retryAfter` of 30 s.
     */
    contend(resource: string): void {
        this.#node.keys.setRenewed(this.#prefix + resource, STRANGER, BUSY_TTL);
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

    /**
     * Simulates another client having crashed in this `once` job. For ten minutes, `once` gets a
     * `BlockedError` immediately, and `runOnce` finds the job running.
     */
    crashJob(job: string, run: string | number | Date): void {
        this.#node.keys.set(this.#prefix + nameOf(job, run), CRASHED, CRASHED_TTL);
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

    /** Brings the node back up, with its keys, also those whose release has failed. */
    recover(): void {
        this.#node.isDown = false;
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
        const own = extras.run ? { ...extras, run: this.#beginRun(names, extras.run) } : extras;
        const all: Extras = names.some(this.#isHopeless)
            ? { singleAttempt: "repeatAfterSplitVote", ...own }
            : own;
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

    /** Waits for no sign of life: frozen timers would send none, and only `crashJob` kills. */
    #beginRun(names: readonly string[], run: Run): Run {
        const key = this.#prefix + names[0];
        const { keys, isDown } = this.#node;
        const hasCrashed = !isDown && keys.get(key) === CRASHED;
        if (hasCrashed && run.needsLife && run.wait !== 0) {
            throw blocked(names, NO_SIGN_OF_LIFE, [], keys.timeLeft(key));
        }

        if (run.keep >= MIN_KEEP) this.#node.expectClaim(key);
        return { ...run, needsLife: false, wait: hasCrashed ? 0 : run.wait };
    }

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

/** The token of a client that has crashed. */
const CRASHED = /* @__PURE__ */ "2".repeat(TOKEN_DIGITS);

const BUSY_TTL = 30_000;
const CRASHED_TTL = 600_000;
/** Longer than any test, in ms. */
const JOB_TTL = 1e12;
