// Three Redis servers, a Webdis before each, a token server and the worker: all on this machine,
// until Ctrl-C.
import { build } from "esbuild";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import net from "node:net";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { Miniflare, convertV4MiniflareOptions } from "miniflare";
import { webdis } from "redlatch";
import { startProvider } from "./provider.js";
import { storeOf } from "./store.js";

const require = createRequire(import.meta.url);

/** An open connection keeps the port from other sockets, and still lets a server listen there. */
async function freePort() {
    const server = net.createServer().listen(0, "127.0.0.1");
    await once(server, "listening");
    const { port } = server.address();
    net.connect(port, "127.0.0.1").unref();
    const [accepted] = await once(server, "connection");
    accepted.unref();
    server.close();
    return port;
}

/** A Redis and its Webdis, which allows only what the worker needs. */
async function startNode(folder, index, children) {
    const [redisPort, port] = [await freePort(), await freePort()];
    const [user, password] = ["locker", `local-${index}`];
    const config = join(folder, `webdis-${index}.json`);
    writeFileSync(config, JSON.stringify({
        redis_host: "127.0.0.1", redis_port: redisPort, http_host: "127.0.0.1", http_port: port,
        threads: 2, pool_size: 10, daemonize: false, websockets: false, verbosity: 0, logfile: join(folder, `webdis-${index}.log`),
        acl: [{ disabled: ["*"] }, { http_basic_auth: `${user}:${password}`, enabled: ["EVAL", "EVALSHA", "SET", "PING"] }],
    }));
    for (const [command, args] of [
        ["redis-server", ["--port", String(redisPort), "--bind", "127.0.0.1", "--save", "", "--dir", folder]],
        ["webdis", [config]],
    ]) {
        const child = spawn(command, args, { stdio: "ignore" });
        child.once("error", (error) => {
            console.error(`${command} cannot be started: ${error.message}`);
            process.exit(1);
        });
        children.push(child);
    }
    const node = { url: `http://127.0.0.1:${port}`, user, password };
    await answers(node);
    return node;
}

async function answers({ url, user, password }) {
    const authorization = `Basic ${Buffer.from(`${user}:${password}`).toString("base64")}`;
    const limit = Date.now() + 30_000;
    for (;;) {
        const text = await fetch(url, { method: "POST", headers: { authorization }, body: "PING" }).then((r) => r.text(), () => "");
        if (text.includes("PONG")) return;
        if (Date.now() > limit) throw new Error(`the proxy at ${url} does not answer`);
        await new Promise((resolve) => setTimeout(resolve, 20));
    }
}

/** Starts everything; `close` ends it. */
export async function startExample({ port = 0, ...options } = {}) {
    const provider = await startProvider(options);
    const folder = mkdtempSync(join(tmpdir(), "redlatch-worker-"));
    const children = [];
    let miniflare;
    const end = () => {
        provider.close();
        for (const child of children) child.kill("SIGKILL");
        rmSync(folder, { recursive: true, force: true });
    };
    process.once("exit", end);
    try {
        const nodes = await Promise.all([0, 1, 2].map((index) => startNode(folder, index, children)));
        const logIn = () => storeOf(webdis(nodes[0]), "account:demo").write(provider.logIn(), Date.now() * 1000);
        await logIn();
        await build({
            entryPoints: [join(import.meta.dirname, "worker.js")], outfile: join(folder, "worker.js"), bundle: true,
            format: "esm", conditions: ["workerd"], external: ["*.wasm"], loader: { ".html": "text" }, logLevel: "error",
        });
        miniflare = new Miniflare(convertV4MiniflareOptions({
            modules: [
                { type: "ESModule", path: join(folder, "worker.js") },
                { type: "CompiledWasm", path: join(folder, "core.wasm"), contents: readFileSync(require.resolve("redlatch/core.wasm")) },
            ],
            modulesRoot: folder,
            compatibilityDate: "2026-04-01",
            bindings: { NODES: JSON.stringify(nodes), TOKEN_URL: provider.url },
            cf: false,
            host: "127.0.0.1",
            port,
        }));
        const url = (await miniflare.ready).href;
        return {
            url,
            provider,
            logIn,
            async close() {
                process.off("exit", end);
                await miniflare.dispose();
                end();
            },
        };
    } catch (error) {
        await miniflare?.dispose();
        end();
        throw error;
    }
}

/**
 * @param {string} url
 * @param {number} number
 */
async function showCall(url, number) {
    const response = await fetch(`${url}call`, { method: "POST", signal: AbortSignal.timeout(60_000) });
    const { error, version, asked, answered } = await response.json();
    console.log(`request ${number}: ${error ?? `has token ${version} after ${answered - asked} ms`}`);
}

if (import.meta.url === pathToFileURL(process.argv[1] ?? "").href) {
    const { url, close } = await startExample({ port: Number(process.env.PORT ?? 8787), log: console.log });
    for (const signal of ["SIGINT", "SIGTERM"]) {
        process.once(signal, () => close().then(() => process.exit(0)));
    }

    console.log("The Worker runs in workerd, and locks on three Redis servers, each behind Webdis.");
    console.log("Six requests find a token expired. One takes the lock and refreshes it, and the others wait:");
    await Promise.all([1, 2, 3, 4, 5, 6].map((number) => showCall(url, number)));
    console.log(`Open ${url} to repeat that. Ctrl-C stops everything.`);
}
