// The client's public methods. The methods that acquire validate their arguments, and delegate to
// admission.ts. A granted lock is a `Hold` inside the package, and the application gets a `Lock`
// around it.
import { namesOf } from "../base/arguments.js";
import { ContendedError, traced } from "../base/error.js";
import type { Node } from "../base/node.js";
import { type ClientOptions, type LockOptions, defaultsOf } from "../base/options.js";
import { systemPlatform } from "../base/runtime.js";
import { instantiate } from "../base/wasm.js";
import { type Extras, callOf } from "../lock/call.js";
import type { Adopted, Hold } from "../lock/hold.js";
import { Lock } from "../lock/lock.js";
import { LockLoop } from "../lock/loop.js";
import { listOf, namesOfNodes } from "../peers/list.js";
import { withHolder } from "../quorum/client-name.js";
import { type Context, createContext } from "../quorum/context.js";
import { admit } from "./admission.js";
import { type Inspection, inspect } from "./inspection.js";
import { type Work, workAndRelease, workOf } from "./work.js";

/** @internal */
export type ModuleLoader = () => WebAssembly.Module | Promise<WebAssembly.Module>;

const ACQUIRE: Extras = {};
const TRY_ACQUIRE: Extras = { singleAttempt: "repeatAfterSplitVote" };
const USING: Extras = { kind: "renewed" };

/** The base class of the client, shared by the builds for all runtimes. */
export class Client {
    /** May be replaced before the first call. @internal */
    platform = systemPlatform;
    readonly #nodes: readonly Node[];
    readonly #names: readonly string[];
    readonly #options: ClientOptions;
    readonly #defaults: readonly [name: string, value: unknown][];
    readonly #loadModule: ModuleLoader;
    #context: Context | undefined;

    /** @internal */
    constructor(nodes: Iterable<Node>, options: ClientOptions, loadModule: ModuleLoader) {
        this.#defaults = defaultsOf(options);
        this.#nodes = listOf(nodes);
        this.#names = namesOfNodes(this.#nodes);
        this.#options = options;
        this.#loadModule = loadModule;
    }

    /**
     * Acquires a lock on one resource, or on several together, for `ttl` ms. Waits if another
     * client holds it. Several resources must be in one Redis Cluster slot: give their names the
     * same hash tag, as in `{order:7}:stock`.
     *
     * Rejects with an `AcquireError`, an `InvalidRequestError`, or the signal's abort reason.
     */
    acquire(
        resources: string | readonly string[],
        ttl: number,
        options: LockOptions = {},
    ): Promise<Lock> {
        return traced(this.acquireLock(resources, ttl, this.withDefaults(options), ACQUIRE));
    }

    /** Acquires the lock if it is free. Does not wait. */
    tryAcquire(
        resources: string | readonly string[],
        ttl: number,
        options: LockOptions = {},
    ): Promise<Lock> {
        return traced(this.acquireLock(resources, ttl, this.withDefaults(options), TRY_ACQUIRE));
    }

    /**
     * Acquires the lock, runs `work`, and releases the lock. Renews the lock for as long as `work`
     * runs, unless `renewUpTo` sets a limit.
     *
     * If the lock is lost, the signal that `work` gets aborts before another client can have the
     * lock. When `work` has ended, this rejects with the `LostError`, unless `work` threw another
     * error.
     */
    async using<T>(
        resources: string | readonly string[],
        ttl: number,
        ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
    ): Promise<T> {
        const [given, work] = workOf<T>("using", rest);
        const options = this.withDefaults(given);

        const lock = await traced(this.acquireLock(resources, ttl, options, USING));
        return workAndRelease(lock, options, work);
    }

    /**
     * Fills in a call's unset options from the client's defaults. `_locks` names the locks that a
     * recipe, such as a semaphore, may try; the recipe needs only one of them. A subclass may use
     * these names to choose options. @internal
     */
    withDefaults<Options extends LockOptions>(
        options: Options,
        _locks?: readonly string[],
    ): Options {
        if (this.#defaults.length === 0) return options;

        const merged = { ...options } as Record<string, unknown>;
        // If the call sets `wait`, ignore the default `maxAttempts`, which could cut that wait
        // short.
        const skipped = options.wait === undefined ? undefined : "maxAttempts";
        for (const [name, value] of this.#defaults) {
            if (name !== skipped) merged[name] ??= value;
        }
        return merged as Options;
    }

    /**
     * Queries all nodes for the state of a lock. Use it for monitoring: the result may be stale.
     */
    async inspect(resources: string | readonly string[]): Promise<Inspection> {
        return inspect(await this.ready(), namesOf(resources));
    }

    /** @internal */
    async acquireLock(
        resources: string | readonly string[],
        ttl: number,
        options: LockOptions,
        extras: Extras,
    ): Promise<Lock> {
        const names = namesOf(resources);
        try {
            const hold = await this.acquireHold(names, ttl, options, extras);
            return new Lock(names, hold, options);
        } catch (error) {
            // Looking up the holder's name costs time and requests, so do it only for a call that
            // was allowed to wait, and never over HTTP.
            const hasWaited =
                options.wait !== 0 && options.maxAttempts !== 1 && !extras.singleAttempt;
            const needsHolder = error instanceof ContendedError && hasWaited && !extras.isRetry;
            if (!needsHolder) throw error;

            const context = await this.ready();
            throw context.isHttp ? error : await withHolder(context, names, error);
        }
    }

    /**
     * Acquires a lock, without its public handle. An invalid call may throw synchronously.
     * @internal
     */
    acquireHold(
        names: readonly string[],
        ttl: number,
        options: LockOptions,
        extras: Extras,
    ): Promise<Hold> {
        const begin = (context: Context) => admit(callOf(context, names, ttl, options, extras));
        return this.#context ? begin(this.#context) : this.ready().then(begin);
    }

    /** Takes over a lease. @internal */
    adoptHold(
        context: Context,
        names: readonly string[],
        ttl: number,
        options: LockOptions,
        lease: Adopted,
        extras: Extras,
    ): Hold {
        const call = callOf(context, names, ttl, options, { ...extras, isAdopted: true });
        return new LockLoop(call).hold.adopt(lease, options.signal);
    }

    /**
     * Loads the module on first use, because workers may not await anything at global scope.
     * @internal
     */
    async ready(): Promise<Context> {
        // The constructor cannot create the context, because it may run at a Worker's global scope.
        // The context needs random bytes, and workerd throws if they are requested at global scope:
        // see `isInRequest`.
        if (!this.#context) instantiate(await this.#loadModule());
        // Another call may have got here first.
        this.#context ??= createContext(this.#nodes, this.#names, this.#options, this.platform);
        return this.#context;
    }
}
