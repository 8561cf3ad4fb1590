// The built-in modules of Node.js, which the Node.js build uses in place of imports and globals.
//
// They are loaded by `process.getBuiltinModule`, because a bundle that is an ES module has no
// `require`. The globals are no alternative: Jest 30's environment jsdom lacks `TextEncoder` and
// `crypto.subtle`. package.test.js has a test for both cases.

// biome-ignore lint/suspicious/noExplicitAny: the package is compiled without the types of Node
type Module = any;

declare const process: { getBuiltinModule(name: string): Module };

const events = process.getBuiltinModule("node:events");
const util = process.getBuiltinModule("node:util");

export const { EventEmitter } = events;
export const { TextDecoder, TextEncoder } = util;

let loaded: Module;

/**
 * Returns `node:crypto`, which Redis clients have already loaded. Loading the global `crypto` would
 * take another 8 ms.
 */
function nodeCrypto(): Module {
    return (loaded ??= process.getBuiltinModule("node:crypto"));
}

/**
 * A pool of random bytes, enough for 64 locks. They are fetched in bulk, because even a small
 * request for random bytes takes microseconds.
 */
const pool = new Uint8Array(1024);
/**
 * The pool's bytes are discarded after at most this long. Otherwise the clones of a VM snapshot
 * would inherit the same bytes, and create equal tokens. A snapshot within this time of a refill
 * captures a busy client, which cannot be cloned anyway: the clones would share its locks.
 */
const POOL_MS = 10;
let period = 0;
let used = 0;

function getRandomValues(bytes: Uint8Array): Uint8Array {
    const now = Math.floor(Date.now() / POOL_MS);
    if (now !== period) used = 0;
    period = now;
    for (let at = 0; at < bytes.length; at += 1) {
        if (used === 0) nodeCrypto().randomFillSync(pool);
        bytes[at] = pool[used] as number;
        used = (used + 1) % pool.length;
    }
    return bytes;
}

export const crypto = {
    getRandomValues,
    get subtle(): unknown {
        return nodeCrypto().subtle;
    },
};
