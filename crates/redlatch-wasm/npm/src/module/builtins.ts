// Node's built-in modules, which the Node build uses in place of imports and globals.
//
// A bundle that is an ES module has no `require`, and older versions of Bun and Deno have no
// `getBuiltinModule`. Jest's environment jsdom lacks `TextEncoder` and `crypto.subtle`.

// biome-ignore lint/suspicious/noExplicitAny: the package is compiled without the types of Node
type Module = any;

declare const process: { getBuiltinModule?(name: string): Module };
declare function require(name: string): Module;

const events = process.getBuiltinModule?.("node:events") ?? require("node:events");
const util = process.getBuiltinModule?.("node:util") ?? require("node:util");

export const { EventEmitter } = events;
export const { TextDecoder, TextEncoder } = util;

let loaded: Module;

/** Clients of Redis have loaded it already; the global `crypto` takes 8 ms more. */
function nodeCrypto(): Module {
    return (loaded ??= process.getBuiltinModule?.("node:crypto") ?? require("node:crypto"));
}

/** The pool holds random bytes for 64 locks, because even a small request takes microseconds. */
const POOL_SIZE = 1024;
let pool = new Uint8Array();
let used = 0;

function getRandomValues(bytes: Uint8Array): Uint8Array {
    if (used + bytes.length > pool.length) {
        // Do not fill the pool for the first call of a burst, which may be the only one.
        const size = bytes.length + (used > 0 ? POOL_SIZE : 0);
        pool = nodeCrypto().randomFillSync(new Uint8Array(size));
        used = 0;
        // Discard unused bytes, or clones of a VM snapshot would create equal tokens.
        void Promise.resolve().then(() => ([pool, used] = [new Uint8Array(), 0]));
    }
    bytes.set(pool.subarray(used, (used += bytes.length)));
    return bytes;
}

export const crypto = {
    getRandomValues,
    get subtle(): unknown {
        return nodeCrypto().subtle;
    },
};
