// Converts between strings and the bytes that the module and the nodes use.
import { END_OF_TEXT } from "./constants.js";

/**
 * The module gets at most this many characters of a text. No valid text is as long, but a node can
 * reply with any value of an application. As an array of numbers, 50 MB would abort the process.
 */
const MAX_TEXT = 65_536;

let encoder: TextEncoder | undefined;

export function encode(text: string): Uint8Array<ArrayBuffer> {
    encoder ??= new TextEncoder();
    return encoder.encode(text);
}

/** Encodes a string as an argument of the module, whose memory never shrinks. */
export function encodeOne(text: string): Uint8Array {
    return encode(text.slice(0, MAX_TEXT));
}

/** Encodes a list of strings as one argument of the module. */
export function encodeAll(texts: readonly (string | undefined)[], prefix = ""): number[] {
    const bytes: number[] = [];
    for (const text of texts) {
        const whole = prefix + `${text ?? ""}`.slice(0, MAX_TEXT);

        // For a short name, this loop is faster than the allocation in `TextEncoder`.
        const isPrintableAscii = /^[ -~]*$/.test(whole);
        if (isPrintableAscii) {
            for (let at = 0; at < whole.length; at += 1) bytes.push(whole.charCodeAt(at));
        } else {
            for (const byte of encode(whole)) bytes.push(byte);
        }

        bytes.push(END_OF_TEXT);
    }
    return bytes;
}

let decoder: TextDecoder | undefined;

export function decode(bytes: ArrayBufferView): string {
    // Keep a leading byte order mark, because it may be part of a resource's name.
    decoder ??= new TextDecoder("utf-8", { ignoreBOM: true });
    return decoder.decode(bytes);
}

/**
 * Returns a reply as a string. GLIDE 2.5 returns bytes with `defaultDecoder: Decoder.Bytes`
 * (`BaseClient.d.ts`).
 */
export function textOf(reply: unknown): string {
    return ArrayBuffer.isView(reply) ? decode(reply) : `${reply ?? ""}`;
}

export function hex(bytes: Uint8Array): string {
    return [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
