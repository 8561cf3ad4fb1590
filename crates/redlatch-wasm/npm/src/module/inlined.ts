import deflated from "../core_deflated.js";
import { checkWebAssembly, compile } from "./compile.js";

let module: Promise<WebAssembly.Module> | undefined;

/** Decompresses and compiles the module, once, from the copy that is inlined in the JavaScript. */
export function loadModule(): Promise<WebAssembly.Module> {
    module ??= unpack();
    return module;
}

async function unpack(): Promise<WebAssembly.Module> {
    // Check this first. If Node.js runs with `--jitless`, even `Response` below fails for lack of
    // WebAssembly, with an error that gives no advice.
    checkWebAssembly();

    const bytes = Uint8Array.from(atob(deflated), (char) => char.charCodeAt(0));
    const stream = new Blob([bytes]).stream().pipeThrough(new DecompressionStream("deflate-raw"));
    return compile(await new Response(stream).arrayBuffer());
}
