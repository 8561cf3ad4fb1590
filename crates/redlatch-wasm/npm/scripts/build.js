// Builds dist/, for each kind of runtime: the TypeScript bundled, its declarations, and the wasm
// module.
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { copyFileSync, existsSync, mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { pathToFileURL } from "node:url";

const here = join(import.meta.dirname, "..");
const root = join(here, "../../..");
const dist = join(here, "dist");
// What they print goes to the error output: `npm pack --json` owns the other.
const run = (command, ...args) => execFileSync(command, args, { cwd: here, stdio: ["ignore", 2, 2] });
const bin = (name) => join(here, "node_modules/.bin", name);

// `npm pack --dry-run` passes its flag on through the environment.
if (!existsSync(join(here, "node_modules/esbuild"))) run("npm", "ci", "--no-dry-run", "--ignore-scripts", "--no-audit", "--no-fund", "--silent");
// Takes a moment if nothing has changed.
run(join(root, "scripts/wasm.sh"));
const made = join(process.env.CARGO_TARGET_DIR ?? join(root, "target"), "wasm");
const { build } = await import("esbuild");

const address = readFileSync(join(root, "Cargo.toml"), "utf8").match(/^repository = "(.*)"$/m)[1];
const manifest = JSON.parse(readFileSync(join(here, "package.json"), "utf8"));
Object.assign(manifest, {
    repository: { type: "git", url: `git+${address}.git`, directory: "crates/redlatch-wasm/npm" },
    homepage: `${address}#readme`,
    bugs: `${address}/issues`,
});
writeFileSync(join(here, "package.json"), `${JSON.stringify(manifest, null, 2)}\n`);

rmSync(dist, { recursive: true, force: true });
mkdirSync(dist);
// Bundlers inline the enums of TypeScript, but not the objects that wasm-bindgen makes of them.
const types = readFileSync(join(made, "core.d.ts"), "utf8");
const enums = types.match(/^export enum .*?^}\n/gms);
writeFileSync(join(here, "src/base/constants.ts"), readFileSync(join(made, "constants.ts"), "utf8") + enums.join(""));
copyFileSync(join(made, "core.wasm"), join(dist, "core.wasm"));
await writeGlue();
run(bin("tsc"), "--project", here);

// Declarations that users do not import would make them need libraries of a browser.
const kept = new Set();
const queue = ["index.d.ts", "web.d.ts", "redlock.d.ts", "testing.d.ts", "connect.d.ts"];
for (let name = queue.pop(); name !== undefined; name = queue.pop()) {
    if (kept.has(name) || !existsSync(join(dist, name))) continue;
    kept.add(name);
    for (const [, other] of readFileSync(join(dist, name), "utf8").matchAll(/from "(\.[^"]+)\.js"/g)) {
        queue.push(join(dirname(name), `${other}.d.ts`));
    }
}
for (const name of readdirSync(dist, { recursive: true })) {
    if (name.endsWith(".d.ts") && !kept.has(name)) rmSync(join(dist, name));
}

// The declarations hide these members of `Client`, so an application's subclass could replace one
// by accident. They get a prefix, as does every other property with one of these names.
const hiddenMembers = ["platform", "ready", "withDefaults", "acquireLock", "acquireHold", "adoptHold"];

// Zopfli deflates better than Node does. It has a process of its own, because loading it changes
// how errors are printed.
const iterations = process.env.REDLATCH_QUICK ? 1 : 60;
const zopfli = `require("@gfx/zopfli").deflate(require("fs").readFileSync("dist/core.wasm"), { numiterations: ${iterations} }, (_, out) => console.log(Buffer.from(out).toString("base64")))`;
const deflated = execFileSync(process.execPath, ["-e", zopfli], { cwd: here, encoding: "utf8" }).trim();
writeFileSync(join(dist, "core_deflated.js"), `export default "${deflated}";\n`);

/**
 * Makes src/base/glue.js of what wasm-bindgen wrote, without what is not used of it. All of it
 * is in one function, so that nothing runs when the package is loaded, and programs that do not
 * lock get none of it.
 */
async function writeGlue() {
    // Replaces `initSync`, which rejects a module from another realm, such as Next.js passes.
    const start = `export function start(module) {
        __wbg_finalize_init(new WebAssembly.Instance(module, __wbg_get_imports()));
        return Core;
    }`;
    writeFileSync(join(made, "start.js"), readFileSync(join(made, "core.js"), "utf8") + start);
    const outfile = join(here, "src/base/glue.js");
    await build({
        stdin: { contents: 'import { start } from "./start.js"; started = start(compiled);', resolveDir: made },
        banner: { js: "export function load(compiled) { let started;" }, footer: { js: "return started; }" },
        outfile, bundle: true, format: "esm", target: "es2022", minifyWhitespace: true, 
        // Drops the objects for enums, and the hook for `using`.
        pure: ["Object.freeze"], define: { "Symbol.dispose": "undefined" },
    });
    // Fails the build if wasm-bindgen has renamed the functions that `start` calls.
    (await import(pathToFileURL(outfile))).load(new WebAssembly.Module(readFileSync(join(dist, "core.wasm"))));
    writeFileSync(join(here, "src/base/glue.d.ts"), `${types}\nexport function load(module: WebAssembly.Module): typeof Core;\n`);
}

/** Bundled here, and not only by users, for each kind of runtime. */
function bundle(runtime, options) {
    const suffix = runtime === "inlined" ? "" : `.${runtime}`;
    const loader = {
        name: "module",
        setup({ onResolve }) {
            // Node's is one file; the others have the module beside them.
            onResolve({ filter: /\/core(.*\.wasm|_deflated\.js)/ }, ({ path }) =>
                path.endsWith("?bytes") ? { path: join(dist, "core.wasm") } : { path: path.replace("../", "./"), external: true });
        },
    };
    return build({
        absWorkingDir: here, outdir: "dist", entryNames: `[name]${suffix}`, bundle: true, splitting: true, chunkNames: "[name]-[hash]", format: "esm",
        target: "es2022", charset: "utf8", sourcemap: true, external: ["events", "cloudflare:*"], plugins: [loader], logLevel: "warning",
        // Chooses `#module`, `#batch` and `#sockets` in src/package.json.
        conditions: [runtime],
        // The minifier of an application cannot inline constants: in a bundle they are variables.
        minifySyntax: true,
        mangleProps: new RegExp(`^(${hiddenMembers.join("|")})$`),
        mangleCache: Object.fromEntries(hiddenMembers.map((name) => [name, `$$${name}`])),
        ...options,
    });
}
const entryPoints = ["src/index.ts", "src/connect.ts", "src/redlock.ts", "src/testing.ts", "src/web.ts"];
copyFileSync(join(dist, "core.wasm"), join(dist, "core.set-nitro.experimental.wasm-to-true.wasm"));
for (const runtime of ["inlined", "workerd", "edge-light", "nitro"]) {
    await bundle(runtime, { entryPoints });
}

// Node: one CommonJS file for `require` and for `import`, so that a program that uses both has each
// class once.
const entries = ["index", "redlock", "testing", "web"];
await bundle("node", {
    stdin: { contents: entries.map((name) => `export * as ${name} from "./src/${name}.js";`).join("\n"), resolveDir: here, sourcefile: "all.ts" },
    outdir: undefined, entryNames: undefined, outfile: "dist/node/all.cjs", splitting: false, format: "cjs", platform: "node", loader: { ".wasm": "binary" },
    external: [], alias: { events: "./src/module/builtins.ts" }, inject: ["src/module/builtins.ts"],
});
// Next.js bundles this file once for pages and once for route handlers, which share clients. All
// copies export the first one. Other builds stay apart: their internals may differ.
const code = readFileSync(join(dist, "node/all.cjs"), "utf8");
const shared = `var firstCopy = Symbol.for("redlatch@${createHash("sha256").update(code).digest("hex").slice(0, 16)}");
module.exports = globalThis[firstCopy] ?? module.exports;
Reflect.defineProperty(globalThis, firstCopy, { value: module.exports, configurable: true });\n`;
writeFileSync(join(dist, "node/all.cjs"), code.replace(/^(?=\/\/# sourceMappingURL)/m, shared));
const all = createRequire(import.meta.url)(join(dist, "node/all.cjs"));
for (const name of entries) {
    const keys = Object.keys(all[name]);
    const lines = keys.map((key) => `exports.${key} = all.${key};`);
    writeFileSync(join(dist, `node/${name}.cjs`), `"use strict";\nObject.defineProperty(exports, "__esModule", { value: true });\nconst { ${name}: all } = require("./all.cjs");\n${lines.join("\n")}\n`);
    const named = keys.filter((key) => key !== "default");
    const standard = keys.includes("default") ? `export default all.${name}.default;\n` : "";
    writeFileSync(join(dist, `node/${name}.mjs`), `import all from "./all.cjs";\nexport const { ${named.join(", ")} } = all.${name};\n${standard}`);
}
// `connect` is a file of its own, which only its users load. It takes the classes from the others.
const sharedClasses = {
    name: "classes",
    setup: ({ onResolve }) => onResolve({ filter: /\/(index|error)\.js$/ }, () => ({ path: "./index.cjs", external: true })),
};
await bundle("node", {
    entryPoints: ["src/connect.ts"], plugins: [sharedClasses], inject: ["src/module/builtins.ts"],
    outdir: undefined, entryNames: undefined, outfile: "dist/node/connect.cjs", splitting: false, format: "cjs", platform: "node",
});
writeFileSync(join(dist, "node/connect.mjs"), 'export { connect } from "./connect.cjs";\n');

// CommonJS wants declarations of its own, which are the same.
for (const name of kept) {
    const text = readFileSync(join(dist, name), "utf8").replaceAll(/(from "\.[^"]+)\.js"/g, '$1.cjs"');
    mkdirSync(dirname(join(dist, "node", name)), { recursive: true });
    writeFileSync(join(dist, "node", name.replace(/\.ts$/, ".cts")), text);
}

for (const name of ["LICENSE-MIT", "LICENSE-APACHE"]) copyFileSync(join(root, name), join(here, name));
copyFileSync(join(root, "docs/migrating-from-node-redlock.md"), join(here, "MIGRATING.md"));
