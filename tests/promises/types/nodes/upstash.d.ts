import type { Node } from "../base/node.js";
import { type HttpOptions } from "./http.js";
export interface UpstashOptions extends HttpOptions {
    readonly token: string | undefined;
    readonly batch?: boolean;
    readonly keyLocking?: boolean;
}
export interface UpstashRedisLike {
    evalsha: unknown;
}
export declare function upstash(database: UpstashOptions | UpstashRedisLike): Node;
export declare function upstashFromEnv(env: object, options?: Partial<UpstashOptions>): Node;
