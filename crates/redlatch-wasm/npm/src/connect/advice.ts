// Adds advice to connection handshake errors, like `node/handshake.rs` of the Rust driver.
import {
    CHECK_BINDING,
    CHECK_NAME,
    CHECK_NETWORK,
    CHECK_SERVER,
    CLOSED_HANDSHAKE,
    OMIT_USER,
    TRY_TLS,
    TRY_WITHOUT_TLS,
    TURNS_TLS_ON,
    USE_SENTINELS,
    WORKER_NETWORK,
    WORKER_TLS,
} from "../base/constants.js";
import { NodeError } from "../base/error.js";
import { nodeError } from "../base/node-error.js";
import type { TcpBinding } from "./binding.js";
import { CLUSTER, type Auth } from "./url.js";

/** The steps that make a connection ready for locks. */
export type Step = "sentinels" | "lookup" | "connection" | "tls" | "credentials" | "login";
export type OnStep = (step: Step) => void;

/** The settings for connecting and authenticating to a server. */
export interface Access {
    /** The TLS options, if TLS is on. */
    readonly tls: object | undefined;
    readonly tlsParameter: string | undefined;
    /** The credentials in the address. */
    readonly auth: Auth;
    /** The application's function, whose result overrides `auth`. */
    readonly credentials?: (() => unknown) | undefined;
    readonly database: number;
    readonly hasSentinels: boolean;
    readonly isInWorker?: boolean;
    /** Whether the isolate has had a reply from this address, so that TLS cannot be the cause. */
    readonly hasReplied?: boolean;
    readonly binding?: TcpBinding | undefined;
}

/** The server rejected authentication. */
export class AuthError extends NodeError {}

/** Wraps an error's message in a prefix and a suffix, and keeps its class and its code. */
export function explained(before: string, cause: unknown, after = ""): NodeError {
    const { message, code } = nodeError(cause);
    const Kind = cause instanceof AuthError ? AuthError : NodeError;
    return new Kind(before + message + after, code);
}

/** Adds advice to an error of this step. A timeout also says what it was waiting for. */
export function withAdvice(error: NodeError, step: Step, access: Access): NodeError {
    if (error.code === "ETIMEDOUT") {
        return explained("", error, `, waiting for ${awaited(step, access)}`);
    }

    const advice =
        error instanceof AuthError ? ofAuth(error, access) : ofTransport(error, step, access);
    return advice ? explained("", error, ` (${advice})`) : error;
}

/** Adds advice to an error reply which suggests that the server is a cluster or a sentinel. */
export function withKindOfServer(error: NodeError): NodeError {
    // Only a `MOVED` reply tells us that the server is a cluster. We cannot tell earlier, because a
    // provider's cluster address looks like the address of a single server.
    if (error.code === "MOVED") return explained("", error, `; ${CLUSTER}`);

    // If `EVAL` or `SET` is an unknown command, the server may be a sentinel. This is only a guess:
    // a sentinel of Redis 7.2 lacks most commands (`populateCommandStructure` in `server.c`), but
    // does not identify itself in its errors.
    const mayBeSentinel = /unknown command\W+(EVAL|SET)/i.test(error.message);
    return mayBeSentinel ? explained("", error, ` (if it is a sentinel, ${USE_SENTINELS})`) : error;
}

function awaited(step: Step, access: Access): string {
    if (access.binding && step !== "credentials") return `the ${step} (${CHECK_BINDING})`;

    switch (step) {
        case "sentinels":
            return `the sentinels (${otherScheme(access)})`;
        case "lookup":
            return `the lookup of its name (${CHECK_NAME})`;
        case "connection":
            if (access.isInWorker && access.tls) {
                return `the connection and TLS (${CHECK_NETWORK}; ${otherScheme(access)})`;
            }
            return `the connection (${CHECK_NETWORK})`;
        case "tls":
            return `TLS (${otherScheme(access)})`;
        case "credentials":
            return "`credentials`";
        case "login":
            // A Worker sends its first command with the login, if it has one at all.
            if (access.isInWorker) {
                const tls = access.tls || access.hasReplied ? "" : `; ${otherScheme(access)}`;
                return `its first reply (${CHECK_SERVER}${tls})`;
            }
            return access.tls ? "the login" : `the login (${otherScheme(access)})`;
    }
}

function ofAuth(
    { code, message }: NodeError,
    { auth: { username }, credentials, hasSentinels, isInWorker }: Access,
): string {
    if (code === "NOAUTH") {
        return (
            username && "the address has only a user; a password alone is written `:PASSWORD@HOST`"
        );
    }

    // Redis 7.2 replies "called without any password" to `AUTH` if it needs no password
    // (`authCommand` in `acl.c`). That suggests a sentinel, which may need no password although its
    // primary does.
    const mayBeSentinel = !hasSentinels && message.includes("called without any");
    if (mayBeSentinel && !isInWorker) return `if it is a sentinel, ${USE_SENTINELS}`;

    const advice: string[] = [];
    if (code === "WRONGPASS" && !credentials) {
        advice.push("in an address, percent-encode the special characters of a password");
    }
    // Advise leaving out the user if the server may not know it. Redis 5.0 has no users, and
    // replies "wrong number of arguments" to an `AUTH` with a user (the arity of `auth` in
    // `server.c`).
    const mayLackUser =
        (code === "WRONGPASS" && username !== "default") || /wrong number/.test(message);
    if (username && mayLackUser) advice.push(OMIT_USER);
    return advice.join("; ");
}

function ofTransport(
    { code = "", message }: NodeError,
    step: Step,
    access: Access,
): string | undefined {
    const isClosed = code === "ECONNRESET" || code === "EPIPE";
    if (access.binding) return isClosed || step === "connection" ? CHECK_BINDING : undefined;

    // workerd 1.20260426 discards the reason why a socket could not connect, and says only
    // "connection attempt failed" (`api/sockets.c++`). So the advice lists all likely causes.
    if (access.isInWorker && step === "connection") {
        return access.tls ? `${WORKER_NETWORK}; ${WORKER_TLS}` : WORKER_NETWORK;
    }
    if (access.isInWorker && access.tls) return isClosed ? WORKER_TLS : undefined;
    if (!access.tls) return isClosed ? otherScheme(access) : undefined;

    // Search both the code and the message. Node.js names a failure of TLS in `code`, and so does
    // Deno 2.8.0 (`ext/node/ops/tls_wrap.rs`). Deno 2.2.12 and 2.5.6 have only rustls's error text
    // in the message, such as `UnknownIssuer`. That was measured once, but no test runs these
    // versions; see also denoland/deno#12951. Matching only the code would give their users no
    // advice.
    const words = `${code} ${message}`;
    if (/SELF_SIGNED|^UNABLE_TO_|UnknownIssuer/.test(words)) {
        return "to trust its authority, pass that certificate as `tls: { ca }`; if your provider publishes none, pass `tls: { rejectUnauthorized: false }`, which accepts any impostor";
    }
    if (/ALTNAME_INVALID|not ?valid ?for ?name/i.test(words)) {
        return "through a tunnel or by IP address, pass the certificate's name as `tls: { servername }`";
    }

    // A close during authentication may also mean a missing client certificate. With TLS 1.3, a
    // server rejects the client only after the client has finished its part of the handshake.
    const isRefused = /certificate.?required|handshake.?failure/i.test(words);
    if (isRefused || (isClosed && step === "login")) {
        return "if it demands a client certificate, pass `tls: { cert, key }`";
    }
    if (step !== "tls" || /cert/i.test(words)) return undefined;

    // Detect a server that closed the connection during the handshake. Node.js 26 reports any such
    // close as `ECONNRESET` (`onConnectEnd` in `internal/tls/wrap`), so that code does not prove a
    // reset. Deno 2.8.0 has the same code (`ext/node/polyfills/_tls_wrap.js`), but Deno 1.1 says
    // "tls handshake eof" (denoland/deno#6427). What the Deno versions between them report is
    // unconfirmed. If no close is detected, the only advice is to turn TLS off.
    const hasEnded = isClosed || /\beof\b|reset|closed/i.test(words);
    return hasEnded ? `${CLOSED_HANDSHAKE}; ${otherScheme(access)}` : otherScheme(access);
}

/** Returns advice to turn TLS on or off. */
function otherScheme({ tls, tlsParameter, hasSentinels }: Access): string {
    if (tlsParameter) return `the parameter \`${tlsParameter}\` ${TURNS_TLS_ON}`;

    const advice = tls ? TRY_WITHOUT_TLS : TRY_TLS;
    return hasSentinels ? advice.replace("://", "+sentinel://") : advice;
}
