// This import comes first, because gzip compresses worse with the wasm module in the middle of the
// JavaScript. The package.json beside this file maps it to the loader of each runtime.
import { loadModule } from "#module";
import type { Node } from "./base/node.js";
import type { ClientOptions } from "./base/options.js";
import { Client } from "./client/client.js";

export * from "./exports.js";

/**
 * Takes locks on a majority of independent Redis nodes. Every client must have the same nodes.
 *
 * Creating one does nothing that workers forbid at global scope.
 */
export class Redlatch extends Client {
    constructor(nodes: Iterable<Node>, options: ClientOptions = {}) {
        super(nodes, options, loadModule);
    }
}
