import module from "../core.wasm?module";

/**
 * Returns the module that the bundler has compiled. Vercel's edge runtime forbids compiling
 * WebAssembly from bytes.
 */
export function loadModule(): WebAssembly.Module {
    // Only the suffix `?module` makes Next.js 16.5 provide a compiled module in the edge runtime:
    // see the rule for `next-middleware-wasm-loader` in its `build/webpack-config.js`.
    return module;
}
