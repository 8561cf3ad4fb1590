import type { Node } from "../base/node.js";
import { type HttpOptions } from "./http.js";
export interface WebdisOptions extends HttpOptions {
    readonly user?: string;
    readonly password?: string;
}
export declare function webdis(options: WebdisOptions): Node;
