// Serves the built website, and starts a browser for it.
import { existsSync, readFileSync, statSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { extname, join } from "node:path";
import { bind } from "../../tests/kit/ports.js";
import { chromium as findChromium } from "../../tests/kit/tools.js";

const root = join(import.meta.dirname, "../..");
const TYPES = {
    ".html": "text/html",
    ".js": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
    ".json": "application/json",
    ".woff2": "font/woff2",
    ".wasm": "application/wasm",
};

/** The folder that `just build-site` writes. */
export const html = join(root, "target/site/html");

/** @returns {Promise<import("playwright-core").Browser>} */
export function launch() {
    const require = createRequire(join(root, "target/tools/browser/package.json"));
    const args = ["--disable-gpu", "--disable-quic"];
    return require("playwright-core").chromium.launch({ executablePath: findChromium(), args });
}

/**
 * @param {string} folder
 * @returns {Promise<{ origin: string, close: () => void }>}
 */
export async function serve(folder) {
    const server = createServer((request, response) => {
        const path = decodeURIComponent(new URL(request.url, "http://localhost").pathname);
        const file = join(folder, path.endsWith("/") ? `${path}index.html` : path);
        const found = existsSync(file) && statSync(file).isFile();
        response.writeHead(found ? 200 : 404, { "content-type": TYPES[extname(file)] ?? "text/plain", "cache-control": "max-age=60" });
        response.end(found ? readFileSync(file) : "not found");
    });
    const port = await bind(server);
    // After a test that fails, it is still open.
    server.unref();
    return { origin: `http://127.0.0.1:${port}`, close: () => server.close() };
}
