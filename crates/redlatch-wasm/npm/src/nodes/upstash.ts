import { InvalidRequestError, NodeError, answeredError, nodeError } from "../error.js";
import type { Node, Reply, Signal } from "../node.js";
import { type HttpOptions, type HttpProxy, httpProxy, missing } from "./http.js";

/** An Upstash database, or a proxy that speaks as one does. */
export interface UpstashOptions extends HttpOptions {
    /** The REST token. One that may only read cannot lock. */
    readonly token: string | undefined;
    /** Sends commands that are given at one moment as one `/pipeline` request. */
    readonly batch?: boolean;
}

/**
 * Without this first line of a script, Upstash locks the whole database while it runs. Redis
 * rejects the line.
 */
const LOCK_KEYS_ONLY = "#!lua flags=allow-key-locking\n";

/** A client of `@upstash/redis`. */
export interface UpstashRedisLike {
    evalsha: unknown;
}

/**
 * A node behind the REST interface of Upstash. Of a client of `@upstash/redis` it takes only the
 * address and the token, because that client repeats requests.
 */
export function upstash(database: UpstashOptions | UpstashRedisLike): Node {
    const options = "evalsha" in database ? optionsOf(database) : database;
    const { token } = options;
    if (!token) throw missing("token");
    const secrets = [token];
    const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
    const proxy = httpProxy(options, headers, secrets, errorOf);
    const batches = options.batch && new Batches(proxy, secrets);
    const isUpstash = new URL(options.url as string).hostname.endsWith(".upstash.io");
    return {
        name: proxy.name,
        address: proxy.address,
        isHttp: true,
        prefersHashes: true,
        scriptHeader: isUpstash ? LOCK_KEYS_ONLY : undefined,
        async send(given, { signal }) {
            const args =
                isUpstash && given[0] === "EVAL"
                    ? ["EVAL", LOCK_KEYS_ONLY + given[1], ...given.slice(2)]
                    : given;
            if (batches) return batches.send(args, signal);
            return result(await proxy.post("", JSON.stringify(args), signal), secrets);
        },
    };
}

/**
 * The database in the variables that Upstash sets, `UPSTASH_REDIS_REST_URL` and
 * `UPSTASH_REDIS_REST_TOKEN`, or else in those of Vercel, `KV_REST_API_URL` and
 * `KV_REST_API_TOKEN`. Pass the `env` of a Worker, or `process.env`.
 */
export function upstashFromEnv(env: object, options?: Partial<UpstashOptions>): Node {
    const variables = env as Record<string, string | undefined> | undefined;
    for (const prefix of ["UPSTASH_REDIS_REST", "KV_REST_API"]) {
        const [url, token] = [variables?.[`${prefix}_URL`], variables?.[`${prefix}_TOKEN`]];
        if (url && token) return upstash({ url, token, ...options });
    }
    throw new InvalidRequestError(
        "the environment names no database: set UPSTASH_REDIS_REST_URL and " +
            "UPSTASH_REDIS_REST_TOKEN, or KV_REST_API_URL and KV_REST_API_TOKEN",
    );
}

function optionsOf(redis: object): UpstashOptions {
    type Transport = { baseUrl?: string; headers?: { authorization?: string } };
    const { baseUrl, headers } = (redis as { client?: Transport }).client ?? {};
    const token = headers?.authorization?.slice("Bearer ".length);
    if (!baseUrl || !token)
        throw new InvalidRequestError("this client has no address; use `upstash({ url, token })`");
    // The application sends the token to this address already.
    return { url: baseUrl, token, insecure: true };
}

function errorOf(json: unknown): string | undefined {
    const error = (json as { error?: unknown } | null | undefined)?.error;
    return typeof error === "string" ? error : undefined;
}

/** What is in `{"result": …}`. Members that we do not know are none of our business. */
function result(json: unknown, secrets: readonly string[]): Reply {
    const error = errorOf(json);
    if (error !== undefined) throw answeredError(error, secrets);
    if (typeof json !== "object" || json === null || !Object.hasOwn(json, "result")) {
        throw new NodeError("the answer has no result");
    }
    return (json as { result: Reply }).result;
}

interface Item {
    readonly args: string[];
    readonly signal: Signal;
    resolve(reply: Reply): void;
    reject(error: unknown): void;
}

/**
 * Commands of the same turn of the event loop, as one request. A turn belongs to one request of a
 * worker, so nothing is shared between two of them.
 */
class Batches {
    readonly #proxy: HttpProxy;
    readonly #secrets: readonly string[];
    #items: Item[] = [];

    constructor(proxy: HttpProxy, secrets: readonly string[]) {
        this.#proxy = proxy;
        this.#secrets = secrets;
    }

    send(args: string[], signal: Signal): Promise<Reply> {
        return new Promise((resolve, reject) => {
            const item = { args, signal, resolve, reject };
            if (this.#items.push(item) === 1) {
                queueMicrotask(() => {
                    const items = this.#items;
                    this.#items = [];
                    void this.#post(items);
                });
            }
        });
    }

    async #post(items: Item[]): Promise<void> {
        // Aborted when no caller waits for its answers any more.
        const controller = new AbortController();
        let waiting = 0;
        const gone = items.map((item) => () => {
            item.reject(nodeError(item.signal.reason));
            if (--waiting === 0) controller.abort(item.signal.reason);
        });
        items.forEach(({ signal }, index) => {
            waiting += 1;
            if (signal.aborted) gone[index]?.();
            else signal.addEventListener("abort", gone[index] as () => void, { once: true });
        });
        try {
            const body = JSON.stringify(items.map(({ args }) => args));
            const json = await this.#proxy.post("/pipeline", body, controller.signal);
            if (!Array.isArray(json) || json.length !== items.length) {
                throw new NodeError("the answer to a pipeline has another length");
            }
            json.forEach((one: unknown, index) => {
                const item = items[index] as Item;
                try {
                    item.resolve(result(one, this.#secrets));
                } catch (error) {
                    item.reject(error);
                }
            });
        } catch (error) {
            for (const item of items) item.reject(error);
        } finally {
            items.forEach(({ signal }, index) => {
                signal.removeEventListener("abort", gone[index] as () => void);
            });
        }
    }
}
