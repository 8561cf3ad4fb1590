import module from "../core.set-nitro.experimental.wasm-to-true.wasm";

/**
 * The loader for Nitro on Workers without `experimental.wasm`. Nitro's build fails unless a plugin
 * handles the `.wasm` import. The build error shows only the imported file's name, so we named the
 * file after the fix.
 */
export function loadModule(): WebAssembly.Module {
    return module;
}
