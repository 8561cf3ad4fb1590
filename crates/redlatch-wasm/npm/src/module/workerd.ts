import module from "../core.wasm";
import { warmUp } from "./warm-up.js";

// Marked pure, so that a bundle without a client drops the call.
const warm = /* @__PURE__ */ warmUp(module);

/** Returns the imported module. Workers forbid compiling WebAssembly from bytes. */
export function loadModule(): WebAssembly.Module {
    // workerd 1.20260426 treats `new WebAssembly.Module(bytes)` like `eval`, and throws: see
    // `allowWasmCallback` in its `jsg/setup.c++`.
    return warm;
}
