import type { Node } from "../node.js";
import { type HttpOptions } from "./http.js";
export interface UpstashOptions extends HttpOptions {
    readonly token: string | undefined;
    readonly batch?: boolean;
}
export declare function upstash(options: UpstashOptions): Node;
