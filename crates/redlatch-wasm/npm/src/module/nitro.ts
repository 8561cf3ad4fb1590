import module from "../core.set-nitro.experimental.wasm-to-true.wasm";

/**
 * The loader for Nitro on Workers without `experimental.wasm`. Nitro's build fails unless a plugin
 * reads the module. Its error shows only the imported file's name, so that name gives the fix.
 */
export function loadModule(): WebAssembly.Module {
    return module;
}
