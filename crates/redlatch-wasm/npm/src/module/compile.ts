/** Compiles the module, and explains why a runtime forbids that. */
export function compile(bytes: BufferSource): WebAssembly.Module {
    try {
        return new WebAssembly.Module(bytes);
    } catch (error) {
        const remedy =
            "WebSocketPair" in globalThis
                ? 'bundle it with the condition "workerd"; in Next.js, set `serverExternalPackages: ["redlatch"]`'
                : "a content security policy needs `script-src 'wasm-unsafe-eval'`";
        throw new Error(`redlatch may not compile its WebAssembly (${error}): ${remedy}`);
    }
}
