import bytes from "../core.wasm?bytes";
import { compile } from "./compile.js";

let module: WebAssembly.Module | undefined;

/**
 * Compiles the module once. It is stored uncompressed, because Node.js takes 4 ms to load the
 * decompressor and 40 ms to start its streams.
 */
export function loadModule(): WebAssembly.Module {
    module ??= compile(bytes);
    return module;
}
