// Creates node errors that contain no secrets.
import { NodeError } from "./error.js";

/** Creates the error of a node that has timed out. */
export function timeoutError(hint?: string): NodeError {
    return new NodeError(`no answer in time${hint ? `; ${hint}` : ""}`, "ETIMEDOUT");
}

/** Creates the error of a node whose reply does not fit the command. */
export function unexpectedReplyError(): NodeError {
    return new NodeError("unexpected answer");
}

/** An error that may record whether the node could have run the command. */
export type SendError = NodeError & { readonly mayHaveRun?: boolean };

/** Returns a copy of `error` that records whether the node may have run the command. */
export function sendError(error: unknown, mayHaveRun: boolean): SendError {
    const { message, code } = nodeError(error);
    return Object.defineProperty(new NodeError(message, code), "mayHaveRun", { value: mayHaveRun });
}

/** Returns a copy of `error`, marked to show that the connection broke before the reply arrived. */
export function disconnection(error: unknown): SendError {
    return Object.defineProperty(sendError(error, true), "isDisconnection", { value: true });
}

export function isDisconnection(error: unknown): boolean {
    return Object(error).isDisconnection === true;
}

/** An error text is truncated to this length, because proxies may return whole web pages. */
const MAX_TEXT = 200;

/** The properties that a thrown value may have. */
interface Thrown {
    message?: unknown;
    code?: unknown;
    cause?: unknown;
}

/** Converts any value that a transport threw into an error that is safe to show. */
export function nodeError(error: unknown, secrets: readonly string[] = []): NodeError {
    if (error instanceof NodeError) return error;

    const { message, code, cause } = (error ?? {}) as Thrown;
    const inner = (cause ?? {}) as Thrown;

    let text = typeof message === "string" && message ? message : String(error);
    if (typeof inner.message === "string" && inner.message) text += ` (${inner.message})`;

    // Keep `code` only if it is a short word that contains no secret: other libraries can put
    // anything in that property.
    const safeCode = [code, inner.code].find(
        (code): code is string =>
            typeof code === "string" && /^\w{1,64}$/.test(code) && redact(code, secrets) === code,
    );

    const safeText = redact(text, secrets);
    return new NodeError(safeText, safeCode ?? codeOf(safeText));
}

/**
 * Creates an error from a node's error reply. The reply's first word becomes the error's `code`, if
 * that word looks like an error code.
 */
export function replyError(text: string, secrets: readonly string[]): NodeError {
    const message = redact(text, secrets);
    return new NodeError(message, codeOf(message));
}

/** Returns the error code at the start of an error reply, if any. */
export function codeOf(text: string): string | undefined {
    return /^[A-Z][A-Z0-9_]{0,31}(?= |$)/.exec(text)?.[0];
}

/**
 * Removes secrets and hexadecimal lock tokens from an error text. Servers repeat the arguments of
 * rejected commands, and clients attach the whole command.
 */
function redact(text: string, secrets: readonly string[]): string {
    for (const secret of secrets) {
        if (secret) text = text.replaceAll(secret, "…");
    }

    // Cut the text off where it starts to quote the command, whose arguments may include a token.
    // The phrases come from Redis 7.2 (`commandCheckExistence` in `server.c`), and from
    // `UpstashError` in @upstash/redis 1.39.
    const withoutCommand = text.split(/, with args beginning with|command was:/)[0] ?? "";
    const withoutTokens = withoutCommand.replace(/[0-9a-f]{32,}/gi, "…");
    const line = withoutTokens.replace(/[\s\p{Cc}]+/gu, " ").trim();

    return line.length > MAX_TEXT ? `${line.slice(0, MAX_TEXT)}…` : line;
}
