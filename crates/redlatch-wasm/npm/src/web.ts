import type { Node } from "./base/node.js";
import type { ClientOptions } from "./base/options.js";
import { Client } from "./client/client.js";

export * from "./exports.js";

/** Takes locks on a majority of independent Redis nodes. Every client must have the same nodes. */
export class Redlatch extends Client {
    /**
     * `wasm` is `redlatch/core.wasm`: its bytes, or a `WebAssembly.Module` compiled from them. Pass
     * a module if your runtime or a policy restricts how modules are loaded.
     */
    constructor(wasm: object, nodes: Iterable<Node>, options: ClientOptions = {}) {
        super(nodes, options, () =>
            isBytes(wasm) ? new WebAssembly.Module(wasm) : (wasm as WebAssembly.Module),
        );
    }
}

function isBytes(wasm: object): wasm is BufferSource {
    return wasm instanceof ArrayBuffer || ArrayBuffer.isView(wasm);
}
