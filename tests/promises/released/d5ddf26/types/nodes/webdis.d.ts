import type { Node } from "../node.js";
import { type HttpOptions } from "./http.js";
/** A Webdis server. */
export interface WebdisOptions extends HttpOptions {
    /** For HTTP Basic authentication, as `http_basic_auth` of its `acl` has it. */
    readonly user?: string;
    readonly password?: string;
}
/** A node behind Webdis. */
export declare function webdis(options: WebdisOptions): Node;
