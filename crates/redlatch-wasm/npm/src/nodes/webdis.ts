// The adapter for Webdis, an HTTP proxy for Redis.
import { InvalidRequestError, NodeError } from "../base/error.js";
import { replyError } from "../base/node-error.js";
import type { Node, Reply, Signal } from "../base/node.js";
import { type HttpOptions, checkHttpOptions, httpProxy } from "./http.js";

const MISMATCHED_RESPONSE = "the answer is not to this request";

/** A Webdis server. */
export interface WebdisOptions extends HttpOptions {
    /** The user for HTTP Basic authentication, as in `http_basic_auth` of the Webdis `acl`. */
    readonly user?: string;
    readonly password?: string;
}

/** A node behind Webdis. */
export function webdis(options: WebdisOptions): Node {
    checkHttpOptions(options, "`webdis({ url })`");

    const { user, password = "" } = options;
    const headers: Record<string, string> = { "Content-Type": "text/plain" };
    const secrets: string[] = [];
    if (user !== undefined) {
        if (user.includes(":")) {
            throw new InvalidRequestError("a user of Webdis has no colon in its name");
        }
        const credentials = base64(`${user}:${password}`);
        headers.Authorization = `Basic ${credentials}`;
        secrets.push(credentials, password);
    }

    const proxy = httpProxy(options, headers, secrets, () => undefined);
    const escaped = escaper();
    return {
        name: proxy.name,
        address: proxy.address,
        isHttp: true,
        prefersHashes: true,
        async send(args, { signal }) {
            // Before 0.1.20, Webdis can deliver the response to an aborted request to the next
            // connection (nicolasff/webdis#212), so a client could mistake another client's grant
            // for its own. A JSONP callback makes each response name its request: `r1({…});`. The
            // name is random, because another client's counter could match ours. See
            // webdis.test.js.
            const callback = `r${Math.random().toString(36).slice(2)}`;
            let isOurs = false;
            const jsonOf = (text: string): string => {
                isOurs = text.startsWith(`${callback}(`);
                if (!isOurs && /^r\w+\(/.test(text)) throw new NodeError(MISMATCHED_RESPONSE);
                return isOurs ? text.slice(callback.length + 1, text.lastIndexOf(")")) : text;
            };

            const json = await proxy.post(
                `/?callback=${callback}`,
                args.map(escaped).join("/"),
                signal as Signal,
                jsonOf,
            );

            const result = reply(json, args[0] as string, secrets);
            if (!isOurs) throw new NodeError(MISMATCHED_RESPONSE);
            return result;
        },
    };
}

/**
 * Escapes every byte that Webdis could misread, which would change a key or a script. For example,
 * `/` separates arguments, `?` ends them, `+` is a space, and a final `.txt` selects a format. See
 * `cmd_run`, `decode_uri` and `cmd_select_format` in `src/cmd.c` of Webdis 0.1.23.
 */
function escapeBytes(text: string): string {
    return encodeURIComponent(text).replace(
        /[.!~*'()]/g,
        (char) => `%${char.charCodeAt(0).toString(16).toUpperCase()}`,
    );
}

/**
 * An argument of at least this length is taken for a script's source, and its escaped form is
 * cached. Scripts are long, few, and always the same.
 */
const MIN_SCRIPT_LENGTH = 200;
const MAX_SCRIPTS = 8;

/** Returns an escaping function that caches the escaped source of scripts. */
function escaper(): (text: string) => string {
    const scripts = new Map<string, string>();
    return (text) => {
        if (text.length < MIN_SCRIPT_LENGTH) return escapeBytes(text);

        let escaped = scripts.get(text);
        if (escaped === undefined) {
            escaped = escapeBytes(text);
            // Bound the cache, because resource names may be long, too.
            if (scripts.size < MAX_SCRIPTS) scripts.set(text, escaped);
        }
        return escaped;
    };
}

/** Parses `{"NAME": value}`, where `[true, text]` is a status and `[false, text]` an error. */
function reply(json: unknown, name: string, secrets: readonly string[]): Reply {
    if (typeof json !== "object" || json === null || !Object.hasOwn(json, name)) {
        throw new NodeError("the answer has no result");
    }

    const value = (json as Record<string, unknown>)[name];
    if (!Array.isArray(value) || typeof value[0] !== "boolean") return value as Reply;

    const [isStatus, text] = value as [boolean, unknown];
    if (isStatus) return text as Reply;
    throw replyError(String(text), secrets);
}

function base64(text: string): string {
    return btoa(String.fromCharCode(...new TextEncoder().encode(text)));
}
