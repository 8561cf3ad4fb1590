/** Compiles the module. If the runtime forbids that, throws an error with advice. */
export function compile(bytes: BufferSource): WebAssembly.Module {
    checkWebAssembly();

    try {
        return new WebAssembly.Module(bytes);
    } catch (error) {
        const remedy =
            "WebSocketPair" in globalThis
                ? 'leave the package to wrangler: in @hono/vite-build, set `external: ["redlatch"]`; ' +
                  'in Next.js, set `serverExternalPackages: ["redlatch"]`. ' +
                  'Other bundlers need the condition "workerd", and must keep imports of .wasm files external'
                : "a content security policy needs `script-src 'wasm-unsafe-eval'`";
        throw new Error(`redlatch may not compile its WebAssembly (${error}): ${remedy}`);
    }
}

export function checkWebAssembly(): void {
    if (typeof WebAssembly !== "undefined") return;

    throw new Error(
        "redlatch needs WebAssembly, which this runtime lacks: start Node without `--jitless`, and on Fastly Compute, use the Rust crate redlatch-wasm",
    );
}
