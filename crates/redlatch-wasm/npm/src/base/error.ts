import { Problem, QUARANTINE_TEXT } from "./constants.js";

/** One node's response. */
export interface Vote {
    /** The node's name. */
    readonly node: string;
    /**
     * `accepted`: the node did what it was asked. `rejected`: another client has the lock there, or
     * the lock has expired. `quarantined`: the node is new or may have forgotten locks, and
     * does not vote yet. `failed`: it could not be reached, or answered with an error. `silent`: it
     * had not answered when the result was clear.
     */
    readonly vote: "accepted" | "rejected" | "quarantined" | "failed" | "silent";
    /** How long the vote stays the same in ms, if the node said so. */
    readonly remaining?: number;
    /** Why it failed. Never shows a credential or a token. */
    readonly error?: NodeError;
}

/** The base class of all errors of locks. */
export class RedlatchError extends Error {
    override readonly name: string = "RedlatchError";
    /** Each node's latest response, in node order. Empty if no node was asked. */
    declare readonly votes: readonly Vote[];

    constructor(message: string, votes: readonly Vote[] = []) {
        const cause = votes.find((vote) => vote.error)?.error;
        super(
            votes.length === 0 ? message : `${message}: ${votes.map(voteText).join(", ")}`,
            cause && { cause },
        );
        this.votes = votes;
    }
}

/** The request is invalid; no node was asked. */
export class InvalidRequestError extends RedlatchError {
    override readonly name = "InvalidRequestError";
}

/** The lock was not acquired. Nodes that had accepted it release it in the background. */
export class AcquireError extends RedlatchError {
    override readonly name: string = "AcquireError";
    /**
     * Set if so many nodes reject the client's login or permissions that the rest cannot form a
     * majority. Unlike an outage, this lasts until a setting is changed.
     */
    declare readonly isDenied?: true;
}

/** Another client holds the lock, or several asked at the same time and none got a majority. */
export class ContendedError extends AcquireError {
    override readonly name = "ContendedError";
    /** After how many ms a majority may be free, as far as the nodes said. */
    declare readonly retryAfter: number | undefined;

    constructor(
        resources: string,
        votes: readonly Vote[],
        retryAfter: number | undefined,
        isOwn = false,
        holder = isOwn ? "this client" : "another client",
    ) {
        const time = retryAfter === undefined ? "" : ` for up to ${duration(retryAfter)}`;
        super(`${resources} is locked by ${holder}${time}`, votes);
        this.retryAfter = retryAfter;
    }
}

/**
 * A job that runs once was not started, although no majority shows that another client runs it or
 * has run it. The message says what is in the way.
 */
export class BlockedError extends AcquireError {
    override readonly name = "BlockedError";
}

/** The client had so many other calls that this one could not begin in time. No node was asked. */
export class OverloadedError extends AcquireError {
    override readonly name = "OverloadedError";
}

/** @deprecated Never thrown: if a client with other nodes holds a lock, it is contended. */
export class OtherNodesError extends AcquireError {
    override readonly name = "OtherNodesError";
}

/** Too many nodes did not answer, or answered with an error. */
export class NoQuorumError extends AcquireError {
    override readonly name = "NoQuorumError";
}

/** Too little of the lock's validity was left when a majority had accepted it. */
export class TooLateError extends AcquireError {
    override readonly name = "TooLateError";
}

/** Too few nodes vote, because some are new, or may have forgotten locks. */
export class QuarantinedError extends AcquireError {
    override readonly name = "QuarantinedError";
    /** After how many ms the first of them votes again. */
    declare readonly remaining: number;

    constructor(resources: string, votes: readonly Vote[], remaining: number) {
        super(
            `${resources} cannot be locked: ${QUARANTINE_TEXT}; the first votes again in ${duration(remaining)}`,
            votes,
        );
        this.remaining = remaining;
    }
}

/** The time for waiting ended in the middle of an attempt. */
export class DeadlineExceededError extends AcquireError {
    override readonly name = "DeadlineExceededError";
}

/**
 * Too few nodes extended the lock. It is still held for a while, and the extension is tried again.
 */
export class AtRiskError extends RedlatchError {
    override readonly name = "AtRiskError";
    /** For how many ms the lock is still held. */
    declare readonly remaining: number;

    constructor(resources: string, votes: readonly Vote[], remaining: number) {
        super(
            `${resources} was not extended by a majority, and is held for ${duration(remaining)} more`,
            votes,
        );
        this.remaining = remaining;
    }
}

/** Too few nodes confirmed the release. The lock is not held any more. */
export class UnconfirmedError extends RedlatchError {
    override readonly name = "UnconfirmedError";
    /** After how many ms the last key has expired. */
    declare readonly expiresIn: number;

    constructor(resources: string, votes: readonly Vote[], expiresIn: number) {
        super(
            `the release of ${resources} was not confirmed by a majority; it is free in ${duration(expiresIn)} at the latest`,
            votes,
        );
        this.expiresIn = expiresIn;
    }
}

/** The lock is not held any more: another client may hold it. */
export class LostError extends RedlatchError {
    override readonly name = "LostError";
    /**
     * `expired`: it was not extended in time. `maxHold`: it was held for as long as `renewUpTo`
     * allows. `gone`: most nodes do not have it any more, because it was deleted or another client
     * has taken it.
     */
    declare readonly loss: "expired" | "maxHold" | "gone";

    constructor(resources: string, votes: readonly Vote[], loss: LostError["loss"]) {
        super(`the lock on ${resources} was lost: ${lossText[loss]}`, votes);
        this.loss = loss;
    }
}

const lossText = {
    expired: "it was not extended in time",
    maxHold: "it was held for as long as `renewUpTo` allows",
    gone: "most nodes do not have it any more",
};

/**
 * Why a node could not be asked, or the error that it answered. Never shows a credential or a
 * token.
 */
export class NodeError extends Error {
    override readonly name = "NodeError";
    /** The code of the underlying error, such as `ECONNREFUSED`, `HTTP_401`, or `READONLY`. */
    declare readonly code: string | undefined;

    constructor(message: string, code?: string) {
        super(message);
        this.code = code;
    }
}

/** @internal */
export function overdue(hint?: string): NodeError {
    return new NodeError(`no answer in time${hint ? `; ${hint}` : ""}`, "ETIMEDOUT");
}

/** @internal */
export function unexpected(): NodeError {
    return new NodeError("unexpected answer");
}

/**
 * Waits for `work`, and gives its error the caller's stack trace. The original trace shows only a
 * timer or a socket.
 *
 * @internal
 */
export async function traced<T>(work: Promise<T>): Promise<T> {
    try {
        return await work;
    } catch (error) {
        if (error instanceof RedlatchError) {
            (
                Error as { captureStackTrace?(error: Error, above: unknown): void }
            ).captureStackTrace?.(error, traced);
        }
        throw error;
    }
}

/** The message for each problem. `check` uses its `reason` for problems that are not listed. */
const problems: { readonly [problem: number]: string } = {
    [Problem.Ttl]: "the ttl must be 1 ms to 100 years, in whole ms",
    [Problem.Drift]: "`drift` must be at most 0.5",
    [Problem.TtlTooShort]:
        "the ttl is too short: nothing of it is left after the clock drift and `minValidity`",
    [Problem.Clock]: "the clock of this machine is wrong, so that no fence can be proposed",
    [Problem.Token]: "a lock's value must have 40 hexadecimal digits",
    [Problem.PlainKeys]: "a client with `plain` locks one resource at a time",
    [Problem.Shared]:
        "a shared lock needs a client without `plain` and one resource, whose name has braces only around a part of it",
    [Problem.Resources]:
        "a lock takes 1 to 8 resources; lock one name that stands for all of them, or several groups in sorted order",
    [Problem.NameLength]: "must have 1 to 1024 bytes",
    [Problem.NameReserved]: "must not begin with `redlatch:`, as the library's own keys do",
    [Problem.NameTwice]: "is named twice",
    [Problem.Slot]:
        "is in another slot of a Redis Cluster than the first; give both one hash tag, as in {order:7}:stock and {order:7}:invoice",
    [Problem.FenceSlot]:
        "has a closing brace but no hash tag: give it one, as in {order:7}:stock, take the brace out, or ask for no fence",
};

/** Throws an error for the problem that the module found, if there is one. @internal */
export function check(found: number, reason = "this cannot be locked"): void {
    if (found === Problem.None) return;
    const index = Math.floor(found / Problem.Count);
    const text = problems[found % Problem.Count] ?? reason;
    throw new InvalidRequestError(index > 0 ? `the name of resource ${index} ${text}` : text);
}

/** The names of resources, for a message. @internal */
export function quoted(names: readonly string[]): string {
    return `\`${names.join("`, `")}\``;
}

/** The maximum length of an error text. Proxies may return whole web pages. */
const MAX_TEXT = 200;

/** Converts any value that a transport threw into an error that is safe to show. @internal */
export function nodeError(error: unknown, secrets: readonly string[] = []): NodeError {
    if (error instanceof NodeError) return error;
    const { message, code, cause } = (error ?? {}) as {
        message?: unknown;
        code?: unknown;
        cause?: unknown;
    };
    const inner = (cause ?? {}) as { message?: unknown; code?: unknown };
    let text = typeof message === "string" && message ? message : String(error);
    if (typeof inner.message === "string" && inner.message) text += ` (${inner.message})`;
    // Errors of other libraries can have any code.
    const known = [code, inner.code].find(
        (code) =>
            typeof code === "string" && /^\w{1,64}$/.test(code) && redact(code, secrets) === code,
    ) as string | undefined;
    const shown = redact(text, secrets);
    return new NodeError(shown, known ?? codeOf(shown));
}

/**
 * Makes an error of the text that a node answered. Its first word is the code, if it looks like
 * one. @internal
 */
export function answeredError(text: string, secrets: readonly string[]): NodeError {
    const message = redact(text, secrets);
    return new NodeError(message, codeOf(message));
}

/** The code that the error of a node begins with. @internal */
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
    text = text.split(/, with args beginning with|command was:/)[0] ?? "";
    text = text
        .replace(/[0-9a-f]{32,}/gi, "…")
        .replace(/[\s\p{Cc}]+/gu, " ")
        .trim();
    return text.length > MAX_TEXT ? `${text.slice(0, MAX_TEXT)}…` : text;
}

function voteText({ node, vote, remaining, error }: Vote): string {
    const more =
        error === undefined
            ? remaining !== undefined && `for ${duration(remaining)}`
            : error.message;
    return `${node} ${vote === "silent" ? "has not answered yet" : vote}${more ? ` (${more})` : ""}`;
}

/** @internal */
export function duration(ms: number): string {
    return ms < 1000 ? `${Math.ceil(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}
