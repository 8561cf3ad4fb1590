// The build replaces this import with the runtime's loader from src/module. It comes first, because
// gzip compresses worse with the wasm module in the middle of the JavaScript.
import { loadModule } from "./module/inlined.js";
import { Client } from "./client.js";
import type { Node } from "./node.js";
import type { ClientOptions } from "./options.js";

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
