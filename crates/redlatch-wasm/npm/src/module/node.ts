import bytes from "../core.wasm?bytes";
import { compile } from "./compile.js";

let module: WebAssembly.Module | undefined;

/** Not deflated, because Node takes 4 ms to load what inflates, and 40 ms to start its streams. */
export function loadModule(): WebAssembly.Module {
    module ??= compile(bytes);
    return module;
}
