// Edge runtimes get no batches, so that their bundles need not carry the code and the script. This
// file is their `#batch`, and `batcher.ts` is the `#batch` of Node.js: see src/package.json.
import type { Node } from "../base/node.js";
import type { OnResent, Send } from "./scripts.js";

export function withBatches(
    _node: Node,
    _keyPrefix: string,
    sendAlone: Send,
    _onResent: OnResent,
): Send {
    return sendAlone;
}

export function expectRelease(_token: string): void {}
