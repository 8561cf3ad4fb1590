import { END_OF_TEXT } from "./constants.js";
import { type Core, load } from "./glue.js";

export type { Core } from "./glue.js";

let Loaded: typeof Core | undefined;

/** The driver in the wasm module, `src/npm` of the crate, once {@link instantiate} was called. */
export function createCore(...args: ConstructorParameters<typeof Core>): Core {
    return new (Loaded as typeof Core)(...args);
}

/** All clients share one instance. */
export function instantiate(module: WebAssembly.Module): void {
    Loaded ??= load(module);
}

let encoder: TextEncoder | undefined;

export function encode(text: string): Uint8Array<ArrayBuffer> {
    encoder ??= new TextEncoder();
    return encoder.encode(text);
}

/** Encodes a list of strings as one argument of the module. */
export function encodeAll(texts: readonly (string | undefined)[], prefix = ""): Uint8Array {
    const parts = texts.map((text = "") => encode(prefix + text));
    const bytes = new Uint8Array(parts.reduce((sum, part) => sum + part.length + 1, 0));
    let end = 0;
    for (const part of parts) {
        bytes.set(part, end);
        end += part.length;
        bytes[end++] = END_OF_TEXT;
    }
    return bytes;
}

let decoder: TextDecoder | undefined;

export function decode(bytes: ArrayBufferView): string {
    // The name of a resource may begin with a byte order mark.
    decoder ??= new TextDecoder("utf-8", { ignoreBOM: true });
    return decoder.decode(bytes);
}

/** Some clients return bytes where others return a string. */
export function textOf(reply: unknown): string {
    return ArrayBuffer.isView(reply) ? decode(reply) : `${reply ?? ""}`;
}

export function hex(bytes: Uint8Array): string {
    return [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
