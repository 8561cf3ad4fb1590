// What the build for Node takes from Node's own modules, in place of imports and globals.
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

export const crypto = {
    getRandomValues: (bytes: Uint8Array): Uint8Array => nodeCrypto().randomFillSync(bytes),
    get subtle(): unknown {
        return nodeCrypto().subtle;
    },
};
