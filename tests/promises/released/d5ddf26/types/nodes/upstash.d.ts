import type { Node } from "../node.js";
import { type HttpOptions } from "./http.js";
/** An Upstash database, or a proxy that speaks as one does. */
export interface UpstashOptions extends HttpOptions {
    /** The REST token. One that may only read cannot lock. */
    readonly token: string | undefined;
    /** Sends commands that are given at one moment as one `/pipeline` request. */
    readonly batch?: boolean;
}
/** A client of `@upstash/redis`. */
export interface UpstashRedisLike {
    evalsha: unknown;
}
/**
 * A node behind the REST interface of Upstash. Of a client of `@upstash/redis` it takes only the
 * address and the token, because that client repeats requests.
 */
export declare function upstash(database: UpstashOptions | UpstashRedisLike): Node;
/**
 * The database in the variables that Upstash sets, `UPSTASH_REDIS_REST_URL` and
 * `UPSTASH_REDIS_REST_TOKEN`, or else in those of Vercel, `KV_REST_API_URL` and
 * `KV_REST_API_TOKEN`. Pass the `env` of a Worker, or `process.env`.
 */
export declare function upstashFromEnv(env: object, options?: Partial<UpstashOptions>): Node;
