// A program for workers: bundled as their users bundle, and run by workerd itself or by miniflare.
import { copyFileSync, existsSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { FRESH, require } from "./paths.js";
import { port } from "./ports.js";
import { folder, start, stop, until } from "./processes.js";

const { build } = require("esbuild");

const compatibilityDate = "2026-04-01";

/**
 * On Cloudflare, the clock never passes the next timer. This older workerd has that rule too, but
 * only for `performance.now`. It refuses a date after its own.
 */
const DEPLOYED = { workerd: "workerd-deployed", date: "2026-01-28", prelude: "Date.now = () => performance.now();" };
/** `just test-newest-workerd` names the folder of another package. */
const LOCAL = { workerd: process.env.REDLATCH_WORKERD ?? "workerd", date: compatibilityDate, prelude: "" };

/** Loaded on demand, because `just test` does not install it. */
function newMiniflare(options) {
    const { Miniflare, convertV4MiniflareOptions } = require("miniflare");
    return new Miniflare(convertV4MiniflareOptions(options));
}

async function bundle(program, prelude = "") {
    const out = folder();
    await build({
        entryPoints: [resolve(program)], outfile: join(out, "worker.js"), bundle: true, format: "esm", conditions: ["workerd"],
        external: ["*.wasm", "cloudflare:*", "node:*"], banner: { js: prelude }, logLevel: "error",
    });
    // A program in Rust has its own module beside it.
    const own = join(program, "../core_bg.wasm");
    copyFileSync(existsSync(own) ? own : join(FRESH, "node_modules/redlatch/dist/core.wasm"), join(out, "core.wasm"));
    return out;
}

/**
 * By workerd alone; it may speak to this machine, and to itself as `env.SELF`.
 * Each of the `services` is a binding to one port here, as `{ NAME: ["tcp" or "http", port] }`.
 */
export function startWorkerd(program, compatibilityFlags, date = LOCAL.date, authorities = [], services = {}) {
    return serve(program, { ...LOCAL, compatibilityFlags, date, authorities, services });
}

/** The same, with the clock of a deployed Worker. `variables` are texts in its `env`. */
export function startDeployed(program, { compatibilityFlags, authorities, variables } = {}) {
    return serve(program, { ...DEPLOYED, compatibilityFlags, authorities, variables });
}

async function serve(program, { workerd, prelude, date, compatibilityFlags = [], authorities = [], variables = {}, services = {} }) {
    const out = await bundle(program, prelude);
    const texts = Object.entries(variables).map(([name, text]) => `(name = "${name}", text = ${JSON.stringify(text)})`);
    const bindings = ['(name = "SELF", service = "main")', ...texts, ...Object.keys(services).map((name) => `(name = "${name}", service = "${name}")`)];
    const externals = Object.entries(services).map(([name, [kind, at]]) => `(name = "${name}", external = (address = "127.0.0.1:${at}", ${kind} = ())),`);
    const httpPort = await port();
    writeFileSync(join(out, "config.capnp"), `using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
    services = [
        (name = "main", worker = (
            modules = [
                (name = "worker.js", esModule = embed "worker.js"),
                (name = "core.wasm", wasm = embed "core.wasm"),
            ],
            compatibilityDate = "${date}",
            compatibilityFlags = ${JSON.stringify(compatibilityFlags)},
            bindings = [${bindings.join(", ")}],
        )),
        ${externals.join("")}
        (name = "internet", network = (allow = ["private", "public", "local"], tlsOptions = (trustedCertificates = ${JSON.stringify(authorities)}))),
    ],
    v8Flags = ["--expose-gc"],
    sockets = [(name = "http", address = "127.0.0.1:${httpPort}", http = (), service = "main")],
);
`);
    const binary = require(workerd).default;
    const process_ = start(binary, ["serve", join(out, "config.capnp")]);
    const url = `http://127.0.0.1:${httpPort}`;
    const hasEnded = () => process_.exitCode !== null;
    await until("workerd answers", () => hasEnded() || ask(url, { method: "POST", body: "" }));
    if (hasEnded()) throw new Error(`workerd did not start: ${process_.log}`);
    return { url, pid: process_.pid, log: () => process_.log, close: () => stop(process_) };
}

/** By miniflare, as `wrangler dev` does, with more of its `options`. */
export async function startMiniflare(program, options = {}) {
    const out = await bundle(program);
    const miniflare = newMiniflare({
        modules: [
            { type: "ESModule", path: join(out, "worker.js") },
            { type: "CompiledWasm", path: join(out, "core.wasm"), contents: readFileSync(join(out, "core.wasm")) },
        ],
        modulesRoot: out,
        compatibilityDate,
        cf: false,
        ...options,
    });
    const url = (await miniflare.ready).href.replace(/\/$/, "");
    return { url, log: () => "", close: () => miniflare.dispose() };
}

/** The modules of a Worker in Rust. The first is its entry point, which exports the `classes`. */
function modulesIn(root, classes) {
    const moduleOf = (file) => ({ type: file.endsWith(".wasm") ? "CompiledWasm" : "ESModule", path: join(root, file) });
    if (!existsSync(root)) throw new Error(`${root} is not there; run just test-worker-rs`);
    const files = readdirSync(root, { recursive: true }).filter((file) => /\.(js|wasm)$/.test(file));
    // This is the result of worker-build.
    if (files.includes("index.js")) return [...new Set(["index.js", ...files])].map(moduleOf);

    const entry = `import module from "./core_bg.wasm";
        import { fetch, initSync } from "./core.js";
        export { ${classes} } from "./core.js";
        initSync({ module });
        export default { fetch };`;
    return [{ ...moduleOf("worker.js"), contents: entry }, ...files.map(moduleOf)];
}

/**
 * A Worker in Rust that was built in this folder; `nodes` are three of the kind `upstash`. Other
 * `options` go to miniflare.
 */
export async function startRustWorker(folder, nodes, { port = 0, tokenUrl = "", ...options } = {}) {
    const root = resolve(folder);
    const miniflare = newMiniflare({
        modules: modulesIn(root, Object.values(options.durableObjects ?? {})),
        modulesRoot: root,
        compatibilityDate,
        bindings: Object.fromEntries(nodes.flatMap(({ url, token }, index) => [
            [`REDIS_${index + 1}_URL`, url],
            [`REDIS_${index + 1}_TOKEN`, token],
            ["TOKEN_URL", tokenUrl],
        ])),
        cf: false,
        host: "127.0.0.1",
        port,
        ...options,
    });
    const url = (await miniflare.ready).href.replace(/\/$/, "");
    return { url, miniflare, close: () => miniflare.dispose() };
}

/** Asks a worker on a new connection: workerd closes idle ones, and may meet a request then. */
export function ask(url, init) {
    return fetch(url, { ...init, headers: { connection: "close" } });
}
