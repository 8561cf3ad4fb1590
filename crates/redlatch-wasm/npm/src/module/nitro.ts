import module from "../core.set-nitro.experimental.wasm-to-true.wasm";

/**
 * For Nitro on Workers without that setting. Its build fails unless a plugin reads the module, and
 * the error shows nothing of ours but this file name.
 */
export function loadModule(): WebAssembly.Module {
    return module;
}
