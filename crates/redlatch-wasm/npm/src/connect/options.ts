// The options of `connect`, and what they mean for the connections to one address.
import { InvalidRequestError } from "../base/error.js";
import type { ClientOptions } from "../base/options.js";
import type { Settings } from "./open.js";
import type { Address } from "./url.js";

/** The options of `Redlatch`, plus connection options. */
export interface ConnectOptions extends ClientOptions {
    /**
     * Options of `tls.connect` for addresses with `rediss`, such as `ca`, `cert` and `key`. Not
     * supported in a Worker.
     */
    readonly tls?: object | undefined;
    /**
     * Returns the credentials for each new connection, for passwords and tokens that rotate. It
     * receives the node's name, and overrides the credentials in the node's address, but not the
     * sentinels' credentials. If the server rejects the credentials, the function is called once
     * more. Its errors appear in messages, so they must not contain a secret.
     */
    readonly credentials?: ((node: string) => Credentials | Promise<Credentials>) | undefined;
    /** The token for an address with `https`. For several, write each as `https://:TOKEN@HOST`. */
    readonly token?: string | undefined;
    /**
     * A VPC or service binding of a Cloudflare Worker, which leads to a private server. A
     * `redis://` address uses the binding's `connect`, without TLS. A REST address uses the
     * binding's `fetch`, and may begin with `http`. A list of bindings has one item for each
     * address, with `undefined` for a public address.
     *
     * Pass a list if each binding leads to one server, as a VPC service for REST does, and give the
     * addresses different hosts. Two bindings never share a connection.
     *
     * `undefined` means no binding, so if you misspell the binding's name, the client connects
     * directly.
     */
    readonly binding?: Binding | readonly (Binding | undefined)[] | undefined;
    /**
     * Set this to `false` behind a proxy that routes neither by hash nor by a name's part up to its
     * first colon.
     *
     * A batch is one script for up to 64 concurrent commands. `connect`, `ioredis` and `nodeRedis`
     * send batches, but the drop-in for node-redlock does not. The releases of `using` always join
     * a batch. `release()` joins a batch only with `connect`, and without TLS. In other setups, the
     * application could send `QUIT` or exit right after `release()`, before the batch is written.
     */
    readonly allowsBatches?: boolean;
}

/** A binding of a Cloudflare Worker, such as `env.VPC`. */
export type Binding =
    { connect(address: string): unknown } | { fetch(url: string, init: never): unknown };

/** Credentials for Redis. */
export interface Credentials {
    /** Default: the user in the address, or else `default`. */
    readonly username?: string | undefined;
    readonly password: string;
}

/**
 * How long `connect` and `close` wait at most. Also the default timeout for each handshake with a
 * server. @internal
 */
export const CONNECT_TIMEOUT_MS = 2000;

/** IDs for the functions and instances in options, which are compared by identity. */
const identities = new WeakMap<object, number>();
let identityCount = 0;

/**
 * Throws if a connection option is invalid, or has no effect on any of these addresses. @internal
 */
export function checkUse(addresses: readonly Address[], options: ConnectOptions): void {
    const problem = problemOf(addresses, options);
    if (problem) throw new InvalidRequestError(problem);
}

/** @internal */
export function settingsOf(address: Address, options: ConnectOptions): Settings {
    const { name, auth, database, isTls, tlsParameter, isInsecure } = address;
    const { tls, credentials, nodeTimeout } = options;
    return {
        tls: isTls ? { ...(isInsecure && { rejectUnauthorized: false }), ...tls } : undefined,
        tlsParameter,
        auth,
        credentials: credentials && (() => credentials(name)),
        database,
        hasSentinels: address.sentinels !== undefined,
        timeout: Math.max(CONNECT_TIMEOUT_MS, Number(nodeTimeout) || 0),
    };
}

/**
 * Returns a key for the address and the connection options. Clients with equal keys may share
 * connections. @internal
 */
export function sharingKey(address: Address, options: ConnectOptions): string {
    const { tls, credentials, nodeTimeout, binding } = options;
    const access = [
        comparable({ ...tls }),
        comparable(credentials),
        binding && identityOf(binding),
    ];
    return JSON.stringify([address, access, nodeTimeout]);
}

function problemOf(addresses: readonly Address[], options: ConnectOptions): string | undefined {
    const { tls, credentials, token } = options;
    const overRest = addresses.filter(({ restUrl }) => restUrl);
    const isAllRest = overRest.length > 0 && overRest.length === addresses.length;

    const ofIoredis = ["db", "host", "port", "username", "password"].find((it) => it in options);
    if (ofIoredis) {
        return `there is no option \`${ofIoredis}\`; write it in the address, as in redis://USER:PASSWORD@HOST:PORT/DATABASE`;
    }
    if (credentials !== undefined && typeof credentials !== "function") {
        return "`credentials` must be a function, such as `() => ({ password })`";
    }
    if (credentials && isAllRest) {
        return "a REST API has no login for `credentials`; pass the option `token`";
    }
    if (token && overRest.length === 0) {
        return "the option `token` needs the address of a REST API, which begins with https; write a password as redis://:PASSWORD@HOST";
    }
    if (token && overRest.every(({ auth }) => auth.password)) {
        return "the address has a token already; leave out that, or the option `token`";
    }
    // Refuse `tls` without a TLS address. In ioredis 5.11, the option `tls` alone turns TLS on
    // (`connectors/StandaloneConnector.js`), so its users may pass it with redis://. Here only the
    // address turns TLS on, and ignoring the option would send the password in the clear.
    if (tls && !addresses.some(({ isTls }) => isTls)) {
        return "the option `tls` needs an address that begins with rediss";
    }
    return undefined;
}

/** Returns a representation of `value` whose JSON is equal only for equal values. */
function comparable(value: unknown): unknown {
    if (Object(value) !== value) return `${typeof value} ${String(value)}`;
    if (Array.isArray(value)) return value.map(comparable);
    if (ArrayBuffer.isView(value)) {
        return { bytes: new Uint8Array(value.buffer, value.byteOffset, value.byteLength).join() };
    }

    const object = value as object;
    if (object.constructor === Object) return { entries: Object.entries(object).map(comparable) };
    return identityOf(object);
}

function identityOf(object: object): number | undefined {
    if (!identities.has(object)) identities.set(object, ++identityCount);
    return identities.get(object);
}
