import module from "../core.wasm";
import { warmUp } from "./warm-up.js";

// A bundle without a client drops the call.
const warm = /* @__PURE__ */ warmUp(module);

/** Workers may not compile bytes; they import a module. */
export function loadModule(): WebAssembly.Module {
    return warm;
}
