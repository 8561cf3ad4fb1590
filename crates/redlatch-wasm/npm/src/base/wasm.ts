// The entry to the Rust core, compiled to WebAssembly. Comments in this package call it "the
// module". It makes the decisions of the lock protocol, and the TypeScript does the I/O.
import type { TimeSource } from "./clock.js";
import { type Core, load } from "./glue.js";
import { hasIsolatedRequests } from "./runtime.js";
import { decode } from "./text.js";

export type { Core } from "./glue.js";

let Loaded: typeof Core | undefined;

/**
 * Creates the wasm driver (the crate's `src/npm`). Requires a prior call of {@link instantiate}.
 */
export function createCore(clock: TimeSource, nodes: number): Core {
    return new (Loaded as typeof Core)(clock, nodes, hasIsolatedRequests());
}

/** Receives the lists of strings that the module writes. @internal */
export interface Output {
    receive(json: Uint8Array): void;
}

/**
 * Runs `call` with an `Output` that collects the lists of strings that the module writes. Returns
 * the result of `call`, followed by those lists.
 */
export function withOutput<T>(call: (output: Output) => T): [T, ...string[][]] {
    const lists: string[][] = [];
    const result = call({ receive: (json) => lists.push(JSON.parse(decode(json))) });
    return [result, ...lists];
}

/** Instantiates the module once. All clients share the instance. */
export function instantiate(module: WebAssembly.Module): void {
    Loaded ??= load(module);
}
