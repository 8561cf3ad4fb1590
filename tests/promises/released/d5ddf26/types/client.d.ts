import { type NodeError } from "./error.js";
import { Lock } from "./lock.js";
import type { Signal } from "./node.js";
import { type LockOptions } from "./options.js";
/** The state of a lock on the nodes. */
export interface Inspection {
    /**
     * `free`: a majority has no key. `held`: a majority has the key of one client. `undecided`: the
     * lock is being acquired or released, or too few nodes answered.
     */
    readonly state: "free" | "held" | "undecided";
    /** Set if readers hold it. */
    readonly shared?: true;
    /** Set if it is only the note that a job of `once` is done. */
    readonly done?: true;
    /** Set if it was revoked, and has not expired yet. */
    readonly revoked?: true;
    /**
     * When the lock expires unless it is renewed, in ms from now. `Infinity` if it never expires.
     */
    readonly remaining?: number;
    /** The answer of each node, in the order of the nodes. */
    readonly nodes: readonly NodeSighting[];
}
/** The state of a lock on one node. */
export interface NodeSighting {
    readonly node: string;
    /** `unknown`: the node did not answer; see `error`. */
    readonly state: "free" | "taken" | "unknown";
    /** When the key expires, in ms from now. `Infinity` if it never expires. */
    readonly remaining?: number;
    /** The last fence that the node remembers. */
    readonly fence?: number;
    readonly error?: NodeError;
}
/** Work that needs a lock. */
export type Work<T> = (signal: Signal, lock: Lock) => Promise<T> | T;
/** What the builds of this package for different runtimes share. */
export declare class Client {
    /**
     * Acquires a lock on one resource, or on several together, for `ttl` ms. Waits if another
     * client holds it. Several resources must be in one Redis Cluster slot: give their names the
     * same hash tag, as in `{order:7}:stock`.
     *
     * Rejects with an `AcquireError`, an `InvalidRequestError`, or the reason of the signal.
     */
    acquire(resources: string | readonly string[], ttl: number, options?: LockOptions): Promise<Lock>;
    /** Acquires the lock if it is free. Does not wait. */
    tryAcquire(resources: string | readonly string[], ttl: number, options?: LockOptions): Promise<Lock>;
    /**
     * Acquires the lock, runs `work`, and releases the lock. Renews the lock while `work` runs, for
     * up to an hour (`renewUpTo`).
     *
     * If the lock is lost, the signal that `work` gets aborts before another client can have the
     * lock. When `work` has ended, this rejects with the `LostError`, unless `work` threw another
     * error.
     */
    using<T>(resources: string | readonly string[], ttl: number, ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]): Promise<T>;
    /** Asks all nodes about a lock. For people: the answer may have changed since. */
    inspect(resources: string | readonly string[]): Promise<Inspection>;
}
