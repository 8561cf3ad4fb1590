import { Redlatch } from "./index.js";
/** A client whose node is in memory, and does what your test says. Works with fake timers. */
export declare class FakeRedlatch extends Redlatch {
    constructor();
    /** Another client holds the lock. Your code gets its `ContendedError` without waiting. */
    contend(resource: string): void;
    /** The other client has released the lock. */
    free(resource: string): void;
    /** The holder loses the lock, and knows it when this resolves. */
    lose(resource: string): Promise<void>;
    /** The node is down. Your code gets its `NoQuorumError` without waiting. */
    fail(): void;
    /** The node is up, and has no keys. */
    reset(): void;
}
