// The adapter for the REST API of Upstash.
import {
    ASK_TIMEOUT,
    ASSUMED_TRIP,
    NO_PIPELINE_STATUSES,
    PIPELINE_PAUSE,
    QUOTA_WORDS,
    WAITING_TRIPS,
} from "../base/constants.js";
import { InvalidRequestError, NodeError } from "../base/error.js";
import { replyError } from "../base/node-error.js";
import type { Node, Reply, Signal } from "../base/node.js";
import { PerInvocation } from "../base/runtime.js";
import {
    type HttpOptions,
    type HttpProxy,
    IN_HANDLER,
    checkHttpOptions,
    httpProxy,
    missing,
} from "./http.js";
import { Pipeline, type Post } from "./pipeline.js";

/** An Upstash database, or a proxy with the same API. */
export interface UpstashOptions extends HttpOptions {
    /** The REST token. A read-only token cannot lock. */
    readonly token: string | undefined;
    /**
     * Whether commands that are ready together share a `/pipeline` request. Default: true. With
     * `false`, as for a proxy without that path, each command is a request, which is sent
     * immediately. On Vercel's edge runtime, calls share requests only if they start together, as
     * in `Promise.all`.
     */
    readonly batch?: boolean;
    /**
     * Whether scripts for Upstash have the flag `allow-key-locking`. Default: true. Without the
     * flag, Upstash locks the whole database while a script runs. Turn this option off if Upstash
     * refuses a command of the scripts under that flag, such as `TIME`, or refuses releases when
     * the database is full. Only hosts of `upstash.io` get the flag.
     */
    readonly keyLocking?: boolean;
}

/**
 * Without this first line of a script, Upstash locks the whole database while the script runs, so
 * locks with different names would wait for each other. Redis rejects the flag, so only Upstash
 * gets it. See "Lua Scripts" in `redis/features/key-locking.mdx` of upstash/docs.
 */
const LOCK_KEYS_ONLY = "#!lua flags=allow-key-locking\n";

/** A client of `@upstash/redis`. */
export interface UpstashRedisLike {
    evalsha: unknown;
}

/**
 * Creates a node for the Upstash REST API. Given an `@upstash/redis` client, the node takes only
 * its address and token, and sends the requests itself. That client would retry requests, and a
 * retried acquire could run after its release.
 */
export function upstash(database: UpstashOptions | UpstashRedisLike): Node {
    const options =
        "evalsha" in Object(database) ? optionsOf(database) : (database as UpstashOptions);
    checkHttpOptions(options, "`upstash({ url, token })` or `upstashFromEnv(env)`");

    const { token } = options;
    if (!token) throw missing("token");
    if (typeof token !== "string") {
        throw new InvalidRequestError(
            "the `token` of a node must be a string; for a Secrets Store, pass `await binding.get()`",
        );
    }

    // Redact each whitespace-separated part of the token separately. If the token contains a line
    // break, the `fetch` of Node.js 26 refuses the header, and quotes it in its error, minus any
    // trailing line break. A search for the whole token would not match that quotation, so the
    // token would leak.
    const secrets = token.split(/\s+/);
    const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
    const proxy = httpProxy(options, headers, secrets, errorOf);

    const sharesRequests = options.batch !== false;
    const sendAlone: Send = async (args, signal) =>
        result(await proxy.post("", JSON.stringify(args), signal), secrets);
    const send = sharesRequests ? withPipelines(sendAlone, proxy, secrets) : sendAlone;

    const hasFlag =
        options.keyLocking !== false &&
        new URL(options.url as string).hostname.endsWith(".upstash.io");

    return {
        name: proxy.name,
        address: proxy.address,
        isHttp: true,
        sharesRequests,
        prefersHashes: true,
        scriptHeader: hasFlag ? LOCK_KEYS_ONLY : undefined,
        async send(given, { signal, timeout }: { signal: Signal; timeout?: number }) {
            const needsFlag = hasFlag && given[0] === "EVAL";
            const args = needsFlag ? ["EVAL", LOCK_KEYS_ONLY + given[1], ...given.slice(2)] : given;

            // An application in JavaScript may send its own commands without a signal.
            return signal ? send(args, signal, timeout) : sendAlone(args, signal);
        },
    };
}

/**
 * Creates a node from the environment variables that Upstash sets, `UPSTASH_REDIS_REST_URL` and
 * `UPSTASH_REDIS_REST_TOKEN`, or else from Vercel's variables, `KV_REST_API_URL` and
 * `KV_REST_API_TOKEN`. Pass the `env` of a Worker, or `process.env`.
 */
export function upstashFromEnv(env: object, options?: Partial<UpstashOptions>): Node {
    const variables = env as Record<string, string | undefined> | undefined;
    for (const prefix of ["UPSTASH_REDIS_REST", "KV_REST_API"]) {
        const url = variables?.[`${prefix}_URL`];
        const token = variables?.[`${prefix}_TOKEN`];
        if (url && token) return upstash({ url, token, ...options });
    }

    const advice = adviceForOtherObject(env);
    if (advice) {
        throw new InvalidRequestError(
            `the argument of \`upstashFromEnv\` is not an object of variables; ${advice}`,
        );
    }
    throw new InvalidRequestError(
        "the environment names no database: set UPSTASH_REDIS_REST_URL and " +
            "UPSTASH_REDIS_REST_TOKEN, or KV_REST_API_URL and KV_REST_API_TOKEN. " +
            IN_HANDLER,
    );
}

/**
 * Returns advice if `env` is the wrong kind of argument, such as a promise or a request. Returns
 * `undefined` if it looks like an environment that merely lacks the variables.
 */
function adviceForOtherObject(env: unknown): string | undefined {
    const given = Object(env);
    const hasMethod = (name: string): boolean => typeof given[name] === "function";
    if (hasMethod("then")) return "await it first";
    if (hasMethod("toObject")) return "pass `Deno.env.toObject()`";
    if (hasMethod("evalsha") || (given.url && given.token)) return "pass it to `upstash` instead";
    if (typeof given.env === "object") return "pass its `env`, such as `c.env` in Hono";

    // Detect a caller that passed the wrong argument of its Worker handler. An environment holds
    // only strings and bindings, whereas a request, a context or an event has one of these methods
    // or properties.
    const isOfHandler =
        ["waitUntil", "get", "fetch", "noRetry", "ackAll"].some(hasMethod) ||
        [given.headers, given.request].some((it) => typeof it === "object");
    if (env && typeof env === "object" && !isOfHandler) return undefined;
    return "pass `process.env`, or the `env` of a Worker, which is the second argument of its handler";
}

function optionsOf(redis: object): UpstashOptions {
    type Transport = { baseUrl?: string; headers?: { authorization?: string } };
    // @upstash/redis 1.39 retries a failed request up to five times (`retry` of its `HttpClient`),
    // so an acquire could run after its release. We read its private fields, and send the requests
    // ourselves.
    const { baseUrl, headers } = (redis as { client?: Transport }).client ?? {};
    const token = headers?.authorization?.slice("Bearer ".length);
    if (!baseUrl || !token) {
        throw new InvalidRequestError(
            "this is no client of @upstash/redis with an address; use `upstash({ url, token })`",
        );
    }

    // Allow plain HTTP, because the application already sends the token to this address.
    return { url: baseUrl, token, insecure: true };
}

function errorOf(json: unknown): string | undefined {
    const error = (json as { error?: unknown } | null | undefined)?.error;
    return typeof error === "string" ? error : undefined;
}

/** Extracts the value from `{"result": …}`, ignoring unknown members. */
function result(json: unknown, secrets: readonly string[]): Reply {
    const error = errorOf(json);
    if (error !== undefined) throw replyError(error, secrets);
    if (typeof json !== "object" || json === null || !Object.hasOwn(json, "result")) {
        throw new NodeError("the answer has no result");
    }
    return (json as { result: Reply }).result;
}

type Send = (args: string[], signal: Signal, timeout?: number) => Promise<Reply>;

/** Pipelines commands. If the proxy has no `/pipeline`, they are sent individually for a while. */
function withPipelines(sendAlone: Send, proxy: HttpProxy, secrets: readonly string[]): Send {
    let pausedUntil = 0;
    const post: Post = async (commands, signal) => {
        const [first] = commands;
        if (first && commands.length === 1) {
            return first.resolve(await sendAlone(first.args, signal));
        }

        const body = JSON.stringify(commands.map(({ args }) => args));
        const responses = await proxy.post("/pipeline", body, signal).catch(unlessPathIsMissing);
        if (responses === undefined) {
            pausedUntil = Date.now() + PIPELINE_PAUSE;
            for (const { args, signal, resolve } of commands) resolve(sendAlone(args, signal));
            return;
        }

        // If a database is "temporarily rate-limited", Upstash may refuse a whole pipeline with the
        // status 200 and a single error. Throw that error, or the call would not show the reason,
        // and would go on waiting. That Upstash uses the status 200 here is unconfirmed:
        // edge.test.js only imitates it, in "a database that is rate-limited ends the wait". For
        // the source of the words "temporarily rate-limited", see the core's `wire/diagnosis.rs`.
        const refusal = errorOf(responses);
        if (refusal !== undefined) throw replyError(refusal, secrets);
        if (!Array.isArray(responses) || responses.length !== commands.length) {
            throw new NodeError("the answer to a pipeline has another length");
        }

        for (const [index, { resolve, reject }] of commands.entries()) {
            try {
                resolve(result(responses[index], secrets));
            } catch (error) {
                reject(error);
            }
        }
    };

    let trip = ASSUMED_TRIP;
    const timed: Post = async (...request) => {
        const sentAt = performance.now();
        await post(...request);
        trip = performance.now() - sentAt;
    };

    const pipelines = new PerInvocation(() => new Pipeline(timed));
    return (args, signal, timeout = ASK_TIMEOUT) => {
        if (Date.now() < pausedUntil) return sendAlone(args, signal);
        return pipelines.current.send(args, signal, timeout < WAITING_TRIPS * trip);
    };
}

/**
 * Rethrows the error of a pipeline request, unless the error suggests that the proxy has no
 * `/pipeline`. The caller then sends the commands one by one.
 */
function unlessPathIsMissing(error: NodeError): void {
    const { message } = error;
    const isRefused = NO_PIPELINE_STATUSES.some((status) => message.startsWith(`HTTP ${status}`));
    if (!isRefused || QUOTA_WORDS.some((words) => message.includes(words))) throw error;
}
