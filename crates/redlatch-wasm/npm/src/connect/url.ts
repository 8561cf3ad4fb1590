// Parses addresses as `node/url.rs` of the Rust driver does; `tests/addresses.txt` tests both.
//
// Errors never quote an address, which may contain a password. For the same reason, a misplaced `@`
// is refused. The text before it may be part of a password, and must not be taken for a host.
import { CONNECTION_STRING, WITHOUT_TLS } from "../base/constants.js";
import { InvalidRequestError } from "../base/error.js";
import { addressOf, isLoopback, placeOf } from "../nodes/address.js";

export type Place = { readonly host: string; readonly port: number } | { readonly path: string };

/** Each part is empty if the address lacks it. */
export interface Auth {
    readonly username: string;
    readonly password: string;
}

export interface Address {
    /** Names the node in errors. */
    readonly name: string;
    /** See `Node.address`. */
    readonly address: string | undefined;
    /** The server, or else the sentinels. */
    readonly places: readonly Place[];
    readonly sentinels?: { readonly primary: string; readonly auth: Auth };
    readonly auth: Auth;
    readonly database: number;
    readonly isTls: boolean;
    /** The query parameter that turned TLS on, if the scheme did not. */
    readonly tlsParameter?: string | undefined;
    readonly isInsecure?: boolean;
    /** The URL of a REST API, without its token. */
    readonly restUrl?: string;
    /** The parts that have no effect. Other clients may support them. */
    readonly unused: readonly string[];
}

interface Parts {
    readonly isTls: boolean;
    /** The `USER:PASSWORD` before the `@`, or `undefined` if there is no `@`. */
    readonly auth: string | undefined;
    readonly hosts: string;
    /** Without slashes at its ends. */
    readonly path: string;
    readonly query: readonly (readonly [key: string, value: string])[];
    readonly fragment: string;
}

const ENCODE =
    "percent-encode the special characters of a password: # as %23, / as %2F, ? as %3F, , as %2C, % as %25, a space as %20";
export const CLUSTER =
    "`connect` cannot use a Redis Cluster; install ioredis, and use `new Redlatch([ioredis(new Cluster([{ host, port }], options))])`; docs/node-services.md has the options, also for TLS";

/** Parses a list of addresses, or a string of addresses separated by commas or spaces. */
export function parseAddresses(given: unknown, binding?: unknown): Address[] {
    // Before the compatibility date 2022-10-31, workerd has its own `URL` without `canParse`, so
    // the code below would throw a `TypeError`. See `url_standard` in its
    // `io/compatibility-date.capnp`.
    if (!URL.canParse && "WebSocketPair" in globalThis) {
        throw new InvalidRequestError(
            "`connect` needs a compatibility date from 2022-10-31 on, or the flag `url_standard`",
        );
    }

    const texts = [given].flat().flatMap((item) => {
        const text = item instanceof URL ? item.href : item;
        if (typeof text === "object" && text !== null) {
            throw new InvalidRequestError(
                "`connect` takes no object: write redis://USER:PASSWORD@HOST:PORT/DATABASE, or pass a client of ioredis as `new Redlatch([ioredis(client)])`",
            );
        }
        if (typeof text !== "string" || text.trim() === "") {
            const kind = typeof text === "string" ? "an empty text" : typeof text;
            throw new InvalidRequestError(
                `\`connect\` needs an address such as "redis://localhost", and got ${kind}; if it comes from an environment variable, set that`,
            );
        }
        // Split only before a scheme, because a comma also separates the hosts of sentinels.
        return text.replace(/^[\s,]+|[\s,]+$/g, "").split(/[\s,]+(?=[a-z+]+:\/)/i);
    });

    return texts.map((text, index) => {
        try {
            const own = Array.isArray(binding) ? binding[index] : binding;
            return parseAddress(text, own !== undefined);
        } catch (error) {
            const isForDotNet = /,\s*(password|ssl|abortConnect)\s*=/i.test(text);
            const message = isForDotNet ? CONNECTION_STRING : (error as Error).message;
            throw new InvalidRequestError(`the address of node ${index + 1}: ${message}`);
        }
    });
}

function parseAddress(text: string, hasBinding: boolean): Address {
    if (/^["']/.test(text)) {
        throw new Error(
            "there are quotation marks around it: leave them out, for example in the env file of a container",
        );
    }

    // Accept `unix:/path` with a single slash. Remove tabs and line breaks, as a URL parser does.
    const form = /^([^:]*):(?:\/\/|(?<=unix:)(?=\/))(.*)$/is;
    const [, scheme, rest = ""] = form.exec(text.replace(/[\t\r\n]/g, "")) ?? [];
    if (/;.*:\/\//.test(rest)) {
        throw new Error("these are several addresses: separate them with commas");
    }

    switch (scheme?.toLowerCase()) {
        case "redis":
        case "valkey":
            return server(partsOf(rest, "server", false));
        case "rediss":
        case "valkeys":
            return server(partsOf(rest, "server", true));
        case "unix":
        case "redis+unix":
        case "valkey+unix":
            return socket(partsOf(rest, "socket", false));
        case "redis+sentinel":
            return sentinels(partsOf(rest, "sentinels", false));
        case "rediss+sentinel":
            return sentinels(partsOf(rest, "sentinels", true));
        case "http":
        case "https":
            return restApi(text, hasBinding);
        case "redis+cluster":
        case "rediss+cluster":
            throw new Error(CLUSTER);
        default:
            throw new Error(
                "it must begin with redis://, rediss:// (for TLS), https:// (for Upstash), redis+unix:// or redis+sentinel://",
            );
    }
}

/** Splits what follows `://`. */
function partsOf(text: string, kind: "server" | "socket" | "sentinels", isTls: boolean): Parts {
    const isHashInPassword = kind === "sentinels" && /^[^#]*[?&]sentinel_[^?&#]*#/.test(text);
    const [beforeFragment, fragment] = isHashInPassword ? [text, ""] : splitOnce(text, "#");
    const [beforeQuery, search] = splitOnce(beforeFragment, "?");
    const [authority, path] = splitOnce(beforeQuery, "/");
    const [, auth, hosts = ""] = /^(?:(.*)@)?(.*)$/s.exec(authority) ?? [];
    const query = search.split("&").flatMap((pair) => (pair ? [splitOnce(pair, "=")] : []));

    const hasPasswordInQuery = query.some(([key, value]) => {
        const isParameter = auth !== undefined || /^[a-z_]{4,40}$/i.test(key);
        return key.includes("@") || (value.includes("@") && !isParameter);
    });
    const hasPasswordInPath = path.includes("@") && kind !== "socket";
    if (hasPasswordInQuery || hasPasswordInPath || fragment.includes("@")) throw new Error(ENCODE);

    // Refuse `keyPrefix` instead of ignoring it. ioredis 5.11 treats each parameter as an option
    // (`parseURL` in `utils/index.js`), so an ioredis client with this address prefixes its keys.
    // If we ignored the prefix, each lock would have two keys, and could have two holders.
    if (query.some(([key]) => key === "keyPrefix")) {
        throw new Error("pass `keyPrefix` as an option of `connect`, and not in the address");
    }
    if (isTls && fragment !== "" && fragment !== "insecure") {
        throw new Error("with TLS, only `#insecure` may stand at its end");
    }
    return { isTls, auth, hosts, path: path.replace(/\/+$/, ""), query, fragment };
}

function server(parts: Parts): Address {
    if (parts.hosts.includes(",")) {
        throw new Error(
            "it has several hosts: give each server an address of its own, or begin with redis+sentinel://",
        );
    }

    return {
        ...located([hostOf(parts.hosts, 6379)], databaseOf(parts, parts.path)),
        auth: authOf(...splitOnce(parts.auth ?? "", ":")),
        ...tlsOf(parts),
        isInsecure: parts.isTls && parts.fragment === "insecure",
        unused: unusedOf(parts, tlsParameters(parts)),
    };
}

function restApi(text: string, hasBinding: boolean): Address {
    if (!URL.canParse(text)) throw new Error(`it is no valid URL. If it has a token: ${ENCODE}`);

    const { protocol, username, password, hostname, origin, pathname, search, hash } = new URL(
        text,
    );
    if ((pathname + search + hash).includes("@")) throw new Error(ENCODE);
    if (/^\/+\d+\/*$/.test(pathname) || /[?&](db|database)=/.test(search)) {
        throw new Error(
            "a REST API has no databases, and does not see the locks in another one: use redis:// or rediss://, or leave the database out in all clients",
        );
    }
    if (search || hash) throw new Error("a REST API takes no parameters; pass the option `token`");

    const isPrivate = hasBinding || isLoopback(hostname);
    if (protocol === "http:" && !isPrivate) {
        throw new Error("http:// would send the token in the clear; use https://");
    }

    return {
        ...located([], 0),
        restUrl: origin + pathname,
        auth: authOf(username, password),
        isTls: false,
        unused: [],
    };
}

function socket(parts: Parts): Address {
    if (parts.path === "") throw new Error("the path of the socket is missing");
    if (parts.auth !== undefined || !["", "localhost"].includes(parts.hosts)) {
        throw new Error("write a socket as redis+unix:///PATH?user=…&pass=…");
    }

    const path = percentDecode(new URL(`redis:///${parts.path}`).pathname);
    const field = (name: string) => parameter(parts, name)?.replaceAll("+", " ");
    return {
        ...located([{ path }], databaseOf(parts, "")),
        auth: authOf(field("user"), field("pass")),
        isTls: false,
        unused: unusedOf(parts, ["user", "pass"]),
    };
}

function sentinels(parts: Parts): Address {
    const username = parameter(parts, "sentinel_username");
    const password = parameter(parts, "sentinel_password");
    if (username !== undefined && password === undefined) {
        throw new Error("the user of the sentinels has no password");
    }

    const [unused] = unusedOf(parts, [
        "sentinel_username",
        "sentinel_password",
        ...tlsParameters(parts),
    ]);
    if (unused && password !== undefined) {
        // An unescaped `&` in `sentinel_password` makes the rest of the password look like a
        // parameter, so keep the parameter's name out of the error.
        throw new Error("a parameter has no effect here. In a password, write & as %26");
    }
    if (unused) throw new Error(`${unused} has no effect here`);

    const [primary, database] = splitOnce(parts.path, "/");
    if (primary === "") throw new Error("the name of the primary is missing after the sentinels");

    const places = parts.hosts.split(",").map((host) => hostOf(host, 26_379));
    return {
        ...located(places, databaseOf(parts, database), primary),
        sentinels: { primary, auth: authOf(username, password) },
        auth: authOf(...splitOnce(parts.auth ?? "", ":")),
        ...tlsOf(parts),
        unused: [],
    };
}

function tlsOf(parts: Parts): Pick<Address, "isTls" | "tlsParameter"> {
    if (parts.isTls) return { isTls: true };

    const [tlsParameter] = tlsParameters(parts);
    return { isTls: tlsParameter !== undefined, tlsParameter };
}

/** Returns the names of the parameters that ask for TLS. */
function tlsParameters({ query }: Parts): string[] {
    const areOn = query.filter(([, value]) => !WITHOUT_TLS.includes(value.toLowerCase()));
    return areOn.map(([key]) => key).filter((key) => /^(tls|ssl)$/i.test(key));
}

function located(
    places: readonly Place[],
    database: number,
    primary?: string,
): Pick<Address, "name" | "address" | "places" | "database"> {
    const name = places.map(placeOf).join() + (primary ? `/${primary}` : "");
    return { name, address: addressOf(places, database, primary), places, database };
}

function hostOf(text: string, defaultPort: number): Place {
    if (text === "") throw new Error("a host is missing");
    if (!URL.canParse(`redis://${text}`)) {
        throw new Error(`its host or port is not valid. If it has a password: ${ENCODE}`);
    }

    const { hostname, port } = new URL(`redis://${text}`);
    const host = withDots(hostname.replace(/^\[|\]$/g, ""));
    return { host, port: Number(port || defaultPort) };
}

/** Writes an IPv4 address inside an IPv6 address as Rust does: `::ffff:127.0.0.1`. */
function withDots(host: string): string {
    const groups = /^::ffff:(\w+):(\w+)$/.exec(host)?.slice(1);
    if (!groups) return host;

    const numbers = groups.map((group) => Number.parseInt(group, 16));
    return `::ffff:${numbers.flatMap((number) => [number >> 8, number & 255]).join(".")}`;
}

/** The parameters from which some library takes the database, as Symfony does from `dbindex`. */
const NAMES_DATABASE = /^(db|database|dbindex)$/i;

/** Returns the database number, which the path or the query may name. */
function databaseOf(parts: Parts, path: string): number {
    const inPath = path.replace(/^\/+/, "");
    const inQuery = parameter(parts, "db") ?? parameter(parts, "database") ?? "";
    const isNumber = (text: string): boolean => /^\+?\d{1,15}$/.test(text);
    if (![inQuery, inPath].filter(Boolean).every(isNumber)) {
        throw new Error("the database must be a number");
    }

    const database = Number(inQuery || inPath);
    const parameters = parts.query.filter(([key]) => NAMES_DATABASE.test(key));
    const named = [inPath, ...parameters.map(([, value]) => value)].filter(Boolean);
    if (!named.every((text) => isNumber(text) && Number(text) === database)) {
        throw new Error(
            `it names two databases, or one in a parameter such as \`dbindex\`; earlier versions used database ${database}, so keep only that one, because another would move your locks (unless they come from ioredis or node-redis, which prefer the path)`,
        );
    }
    return database;
}

function unusedOf({ query, fragment, isTls }: Parts, used: readonly string[]): string[] {
    const known = ["protocol", ...used];
    const unused = query
        .filter(([key]) => !known.includes(key) && !NAMES_DATABASE.test(key))
        // Quote a key in the message only if it looks like a parameter's name. Any other key may be
        // the rest of a password that has an unescaped special character.
        .map(([key]) => (/^[a-z_]{0,40}$/.test(key) ? `\`${key}\`` : "an unknown parameter"));
    return fragment && !isTls ? [...unused, "what follows `#`"] : unused;
}

function parameter({ query }: Parts, name: string): string | undefined {
    return query.find(([key]) => key === name)?.[1];
}

function authOf(username = "", password = ""): Auth {
    return { username: percentDecode(username), password: percentDecode(password) };
}

/** Decodes percent escapes. A `%` without two hexadecimal digits after it is left as it is. */
function percentDecode(text: string): string {
    try {
        return text.replace(/(%[0-9a-f]{2})+/gi, decodeURIComponent);
    } catch {
        throw new Error(ENCODE);
    }
}

function splitOnce(text: string, separator: string): [before: string, after: string] {
    const at = text.indexOf(separator);
    return at < 0 ? [text, ""] : [text.slice(0, at), text.slice(at + 1)];
}
