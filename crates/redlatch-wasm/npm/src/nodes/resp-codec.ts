// The subset of RESP2 that servers and sentinels use in replies to our commands.
import { NodeError } from "../base/error.js";
import { replyError, unexpectedReplyError } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import { decode, encode } from "../base/text.js";

/** The size limit for one reply. The longest reply to our commands is far shorter. */
const MAX_REPLY_BYTES = 65_536;
/**
 * The nesting limit for arrays. The deepest reply is the reply to `ROLE`, which has a list for each
 * replica.
 */
const MAX_DEPTH = 3;
const MAX_DIGITS = 16;

const CR = 13;
const DOLLAR = 36;
const STAR = 42;
const PLUS = 43;
const MINUS = 45;
const ZERO = 48;
const COLON = 58;

/** Serializes a command as a string, to be sent in UTF-8. */
export function encodeCommand(args: readonly string[]): string {
    let text = `*${args.length}\r\n`;
    for (const arg of args) text += `$${arg.length}\r\n${arg}\r\n`;
    if (!/[\u0080-\uffff]/.test(text)) return text;

    // Counting bytes is slow, and only needed outside of ASCII.
    const parts = args.map((arg) => `$${encode(arg).length}\r\n${arg}\r\n`);
    return `*${args.length}\r\n${parts.join("")}`;
}

/** Throws for an unsolicited reply. A server at its connection limit sends one before it closes. */
export function refuse(reply: Reply | NodeError): never {
    throw reply instanceof NodeError ? reply : unexpectedReplyError();
}

/** Splits the bytes of one connection into replies. */
export class Parser {
    /** Strings to redact from errors. */
    secrets: readonly string[];
    #bytes: Uint8Array = new Uint8Array(0);
    #at = 0;
    /**
     * While an oversized reply is being skipped: how many bytes of its current string are left, and
     * how many values follow.
     */
    #unwantedBytes = 0;
    #unwantedValues = 0;

    constructor(secrets: readonly string[]) {
        this.secrets = secrets;
    }

    /** Adds bytes, which must stay unchanged until `next` has returned `undefined`. */
    push(bytes: Uint8Array): void {
        const rest = this.#bytes.length - this.#at;
        if (rest === 0) {
            this.#bytes = bytes;
        } else {
            const all = new Uint8Array(rest + bytes.length);
            all.set(this.#bytes.subarray(this.#at));
            all.set(bytes, rest);
            this.#bytes = all;
        }
        this.#at = 0;
    }

    /**
     * Returns the next reply, or `undefined` if it is incomplete. Throws if the connection cannot
     * be used any more.
     */
    next(): Reply | NodeError | undefined {
        const isSkipping = !this.#skipUnwanted();
        const start = this.#at;
        if (start === this.#bytes.length) return undefined;

        const reply = isSkipping ? undefined : this.#reply(MAX_DEPTH);
        // Compute where the reply ends, or a lower bound if it is incomplete. If the bytes stop
        // inside a bulk string, `#at` already points to where that string will end.
        const end = reply === undefined ? Math.max(this.#bytes.length, this.#at) : this.#at;
        if (end - start > MAX_REPLY_BYTES) {
            const error = new NodeError("the reply is too long");
            if (isSkipping) throw error;

            // Skip this reply and keep the connection: the lock's key may simply hold a large
            // application value.
            this.#at = start;
            this.#unwantedValues = 1;
            return error;
        }

        if (reply === undefined) {
            // Copy the incomplete reply, because the connection may read into the same buffer
            // again.
            this.#bytes = new Uint8Array(this.#bytes.subarray(start));
            this.#at = 0;
        }
        return reply;
    }

    /** Skips the rest of an oversized reply. Returns `true` once all of it has been skipped. */
    #skipUnwanted(): boolean {
        const bytes = this.#bytes;
        for (;;) {
            const skipped = Math.min(this.#unwantedBytes, bytes.length - this.#at);
            this.#unwantedBytes -= skipped;
            this.#at += skipped;
            if (this.#unwantedValues === 0) return this.#unwantedBytes === 0;

            const start = this.#at;
            const end = this.#takeLine();
            if (end === undefined) return false;

            const kind = bytes[start];
            const length = kind === DOLLAR || kind === STAR ? integer(bytes, start + 1, end) : -1;
            this.#unwantedValues -= 1;
            if (kind === STAR && length > 0) this.#unwantedValues += length;
            if (kind === DOLLAR && length >= 0) this.#unwantedBytes = length + 2;
        }
    }

    /** Advances past the next line, if it is complete, and returns where its text ends. */
    #takeLine(): number | undefined {
        const bytes = this.#bytes;
        let end = this.#at;
        while (end < bytes.length && bytes[end] !== CR) end += 1;
        if (end + 2 > bytes.length) return undefined;

        this.#at = end + 2;
        return end;
    }

    #reply(depth: number): Reply | NodeError | undefined {
        const bytes = this.#bytes;
        const kind = bytes[this.#at];
        const start = this.#at + 1;
        const end = this.#takeLine();
        if (end === undefined) return undefined;

        switch (kind) {
            case PLUS:
                return decode(bytes.subarray(start, end));
            case MINUS:
                return replyError(decode(bytes.subarray(start, end)), this.secrets);
            case COLON:
                return integer(bytes, start, end);
            case DOLLAR:
                return this.#bulk(integer(bytes, start, end));
            case STAR:
                return this.#array(integer(bytes, start, end), depth);
            default:
                throw malformed();
        }
    }

    #bulk(length: number): Reply | undefined {
        if (length === -1) return null;
        if (length < 0) throw malformed();

        const start = this.#at;
        const end = start + length;
        this.#at = end + 2;
        if (this.#at > this.#bytes.length) return undefined;
        if (this.#bytes[end] !== CR) throw malformed();

        return decode(this.#bytes.subarray(start, end));
    }

    #array(length: number, depth: number): Reply | undefined {
        if (length === -1) return null;
        if (length < 0 || length > MAX_REPLY_BYTES || depth === 0) throw malformed();

        const items: Reply[] = [];
        while (items.length < length) {
            const item = this.#reply(depth - 1);
            if (item === undefined) return undefined;
            // Treat an error inside an array as fatal to the connection: none of our scripts
            // replies with one.
            if (item instanceof NodeError) throw item;
            items.push(item);
        }
        return items;
    }
}

function integer(bytes: Uint8Array, start: number, end: number): number {
    const isNegative = bytes[start] === MINUS;
    const first = isNegative ? start + 1 : start;
    if (first === end || end - first > MAX_DIGITS) throw malformed();

    let value = 0;
    for (let at = first; at < end; at += 1) {
        const digit = (bytes[at] as number) - ZERO;
        if (digit < 0 || digit > 9) throw malformed();
        value = 10 * value + digit;
    }
    return isNegative ? -value : value;
}

function malformed(): NodeError {
    return new NodeError("the answer is no RESP");
}
