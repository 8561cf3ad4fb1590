import type { Node } from "./base/node.js";
import type { ClientOptions } from "./base/options.js";
import { Client } from "./client/client.js";
export * from "./exports.js";
export declare class Redlatch extends Client {
    constructor(nodes: Iterable<Node>, options?: ClientOptions);
}
