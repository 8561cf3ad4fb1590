// What is in the tarball: types, sizes, and nothing else.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { test } from "node:test";
import { gzipSync, inflateRawSync } from "node:zlib";
import { checkPackage, createPackageFromTarballData } from "@arethetypeswrong/core";
import { build, transformSync } from "esbuild";
import { publint } from "publint";
import { startRedis } from "../../../../tests/kit/fleet.js";
import { FRESH } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { folder, run } from "../../../../tests/kit/processes.js";
import { stored } from "./installed.js";

const root = "node_modules/redlatch";
const require = createRequire(import.meta.url);
const sources = readdirSync(join(root, "dist"), { recursive: true }).filter((name) => /\.[cm]?js$/.test(name));
const source = (name) => readFileSync(join(root, "dist", name), "utf8");

async function bundle(contents, options = {}) {
    const { outputFiles } = await build({
        absWorkingDir: FRESH, stdin: { contents, resolveDir: FRESH }, bundle: true, minify: true, format: "esm", write: false, logLevel: "error",
        ...options,
    });
    return outputFiles[0].text;
}

test("each test file makes sure that the package is current", () => {
    const files = readdirSync(import.meta.dirname).filter((name) => name.endsWith(".test.js"));
    const unsure = files.filter((name) => !readFileSync(join(import.meta.dirname, name), "utf8").includes('"./installed.js";'));
    assert.deepEqual([files.length > 30, unsure], [true, []]);
});

test("publint has nothing to say", async () => {
    const { messages } = await publint({ pkgDir: root, strict: true });
    assert.deepEqual(messages, []);
});

test("its types are found by every way to resolve modules", async () => {
    const { version } = JSON.parse(readFileSync(join(root, "package.json")));
    const tarball = new Uint8Array(readFileSync(`../redlatch-${version}.tgz`));
    const { problems } = await checkPackage(createPackageFromTarballData(tarball), { entrypoints: [".", "./connect", "./redlock", "./web"] });
    assert.deepEqual(problems, []);
});

test("Jest can require it", async () => {
    mkdirSync("jest", { recursive: true });
    writeFileSync("jest/package.json", JSON.stringify({ private: true, jest: { testEnvironment: "node" } }));
    writeFileSync("jest/lock.test.js", `
        const { LostError, Redlatch } = require("redlatch");
        const { default: Redlock } = require("redlatch/redlock");
        test("a lock", async () => {
            const send = async ([command]) => (command === "SET" ? "OK" : [1]);
            const lock = await new Redlatch([{ send }], { plain: true }).acquire("a", 1000);
            await lock.release();
            expect(new Redlock([{ call() {} }]).clients.size).toBe(1);
        });
        test("a copy that is loaded after a reset follows fake timers", async () => {
            jest.resetModules();
            jest.useFakeTimers();
            const lock = await new (require("redlatch/testing").FakeRedlatch)().acquire("a", 1000);
            jest.advanceTimersByTime(5000);
            expect(await lock.lost).toBeInstanceOf(LostError);
        });
    `);
    const jest = join(require.resolve("jest/package.json"), "../bin/jest.js");
    const { code, log } = await run(process.execPath, [jest], { cwd: "jest" });
    assert.equal(code, 0, log);
});

test("the test double and the drop-in work in Jest's environment jsdom", async () => {
    mkdirSync("jsdom", { recursive: true });
    writeFileSync("jsdom/package.json", JSON.stringify({ private: true, jest: { testEnvironment: "jsdom" } }));
    writeFileSync("jsdom/lock.test.js", `
        const { Redlatch, once } = require("redlatch");
        const { default: Redlock } = require("redlatch/redlock");
        const { FakeRedlatch } = require("redlatch/testing");
        const options = { nodeTimeout: 20000 };
        test("the double", async () => {
            const redlatch = new FakeRedlatch();
            expect(await redlatch.using("bücher", 60000, options, () => 1)).toBe(1);
            expect(await once(redlatch, "job", 1, 60000, options, () => 2)).toBe(2);
            await expect(redlatch.using("a", 60000, options, () => redlatch.lose("a"))).rejects.toThrow(/was lost/);
            expect(new Redlock([{ call() {} }]).clients.size).toBe(1);
        });
        test("a node that answers with bytes, and whose scripts have other hashes", async () => {
            const send = async ([command]) => (command === "SET" ? Buffer.from("OK") : [1]);
            const node = { send, prefersHashes: true, scriptHeader: "#!lua" };
            await (await new Redlatch([node], { plain: true }).acquire("a", 60000, options)).release();
        });
    `);
    const jest = join(require.resolve("jest/package.json"), "../bin/jest.js");
    const { code, log } = await run(process.execPath, [jest], { cwd: "jsdom" });
    assert.equal(code, 0, log);
});

for (const [format, file] of [["esm", "bundle.mjs"], ["cjs", "bundle.cjs"]]) {
    test(`a bundle for Node in the format ${format} locks`, async () => {
        writeFileSync(file, await bundle(`
            import Redlock from "redlatch/redlock";
            import { FakeRedlatch } from "redlatch/testing";
            import { connect } from "redlatch/connect";
            connect("redis+unix://${folder()}/absent").then((redlatch) => redlatch.close());
            new Redlock([{ call() {} }]);
            new FakeRedlatch().using("a", 60000, { nodeTimeout: 20000 }, () => console.log("held"));
        `, { platform: "node", format }));
        const { code, out, log } = await run(process.execPath, [file]);
        assert.deepEqual([code, out], [0, "held\n"], log);
    });
}

test("all entries have the same export conditions, in the same order", () => {
    const { exports } = JSON.parse(readFileSync(join(root, "package.json")));
    const { ".": main, "./core.wasm": _module, "./package.json": _manifest, ...others } = exports;
    assert.ok("./connect" in others);

    for (const [entry, conditions] of Object.entries(others)) {
        const expected = JSON.stringify(main, null, 1).replaceAll("/index.", `${entry.slice(1)}.`);
        assert.equal(JSON.stringify(conditions, null, 1), expected);
        for (const file of expected.match(/\.\/dist\/[^"]+/g)) assert.ok(existsSync(join(root, file)), file);
    }
});

test("a bundle without the condition `node` has one copy, and opens sockets", async (t) => {
    const server = await startRedis(await port());
    t.after(server.close);
    writeFileSync("neutral.mjs", await bundle(`
        import { ContendedError, Redlatch } from "redlatch";
        import { connect } from "redlatch/connect";
        const redlatch = await connect("redis://127.0.0.1:${server.port}", { nodeTimeout: 20000 });
        await redlatch.acquire("a", 600000);
        const error = await redlatch.tryAcquire("a", 600000).catch((error) => error);
        console.log(redlatch instanceof Redlatch, error instanceof ContendedError);
    `, { platform: "neutral" }));

    const { code, out, log } = await run(process.execPath, ["neutral.mjs"]);
    assert.deepEqual([code, out], [0, "true true\n"], log);
    assert.equal(await server.client.exists("a"), 1);
});

test("copies for Node work together, and a job refuses the client of any other copy", async () => {
    const copyOf = async (name, platform) => {
        writeFileSync(`${name}.mjs`, await bundle('export * from "redlatch"; export * from "redlatch/testing"', { platform }));
        return import(`${FRESH}/${name}.mjs`);
    };
    const [installed, bundled] = [await import("redlatch"), await copyOf("node-copy", "node")];
    assert.deepEqual(Object.keys(installed).filter((name) => installed[name] !== bundled[name]), []);
    const [one, other] = [await copyOf("one-copy", "browser"), await copyOf("other-copy", "browser")];
    const redlatch = new one.FakeRedlatch();
    const job = ({ runOnce }) => runOnce(redlatch, "job", 1, 600_000, { nodeTimeout: 20_000 }, () => {});
    await assert.rejects(job(other), /another copy of redlatch/);
    assert.equal((await job(one)).state, "ran");
});

test("it has what it needs and nothing more", () => {
    const files = JSON.parse(execFileSync("npm", ["pack", "--dry-run", "--json", "--silent", "--ignore-scripts"], { cwd: root }))[0].files;
    const odd = files.map(({ path }) => path).filter((path) => !/^(dist\/.*\.([cm]?js|map|d\.c?ts|wasm)|(connect|redlock|testing|web)\/package\.json|package\.json|proxy\.js|README\.md|MIGRATING\.md|LICENSE-.*)$/.test(path));
    assert.deepEqual(odd, []);
    const manifest = JSON.parse(readFileSync(join(root, "package.json")));
    assert.deepEqual(manifest.dependencies ?? {}, {});
    for (const name of ["README.md", "MIGRATING.md", "LICENSE-MIT", "LICENSE-APACHE"]) assert.ok(files.some(({ path }) => path === name), name);
});

test("it imports nothing but itself, and waits for nothing while it is loaded", () => {
    for (const name of sources.filter((name) => name.endsWith(".js"))) {
        // Without the comments.
        const text = transformSync(source(name), { minifyWhitespace: true, target: "esnext" }).code;
        for (const [, from] of text.matchAll(/\b(?:import|from)["']([^"']+)["']/g)) {
            if (from.startsWith("cloudflare:") && /^connect\.(workerd|nitro)\.js$/.test(name)) continue;
            // The clients of node-redlock's users need Node, too.
            assert.ok(/^\.\.?\//.test(from) || (from === "events" && name.startsWith("redlock.")), `${name} imports ${from}`);
        }
        // It asks `process` for these when it opens a socket.
        const rest = name === "connect.js" ? text.replaceAll(/"node:(net|tls)"/g, "") : text;
        assert.doesNotMatch(rest, /\brequire\(|\bBuffer\b|["']node:(?!diagnostics_channel)/, name);
    }
});

test("both forms of the module are the same", async () => {
    const hash = (bytes) => createHash("sha256").update(bytes).digest("hex");
    const { default: deflated } = await import(pathToFileURL(join(root, "dist/core_deflated.js")));
    assert.equal(hash(inflateRawSync(Buffer.from(deflated, "base64"))), hash(readFileSync(require.resolve("redlatch/core.wasm"))));
});

/** Alarms, in bytes with gzip: what there is, and about 5 % more. See CONTRIBUTING.md. */
const bundles = [
    ["a client of Upstash", 'export { Redlatch, upstash } from "redlatch"', {}, 105_900],
    ["its JavaScript, without the module", 'export { Redlatch, upstash } from "redlatch"', { conditions: ["workerd"], external: ["*.wasm"] }, 27_500],
    ["all that there is", 'export * from "redlatch"', {}, 121_900],
    ["the drop-in face", 'export { default } from "redlatch/redlock"', { external: ["events"] }, 112_600],
];

for (const [what, code, options, max] of bundles) {
    test(`a bundle of ${what} does not grow unnoticed`, async (t) => {
        const size = gzipSync(await bundle(code, options), { level: 9 }).length;
        t.diagnostic(`${size} bytes`);
        assert.ok(size <= max, `${size} bytes are more than ${max}: look for waste, or raise the limit and say why`);
    });
}

test("the README tells the size that a Worker gets, to within 5 %", async () => {
    const [, [, code, options]] = bundles;
    const files = [await bundle(code, options), readFileSync(require.resolve("redlatch/core.wasm"))];
    const size = files.reduce((sum, file) => sum + gzipSync(file).length, 0);
    const [, stated] = readFileSync(join(root, "README.md"), "utf8").match(/about (\d+) kB with gzip/);
    assert.ok(Math.abs(size - 1000 * stated) <= size / 20, `it says ${stated} kB for ${size} bytes`);
});

test("what is not used is not in a bundle", async () => {
    assert.equal(await bundle('import { Redlatch } from "redlatch"; import Redlock from "redlatch/redlock"; console.log(1)', { external: ["events"] }), "console.log(1);\n");
    const part = await bundle('import { upstash } from "redlatch"; console.log(upstash)');
    assert.ok(part.length < 8700 && !part.includes("WebAssembly"), `${part.length} bytes`);
    for (const code of ['export { Redlatch } from "redlatch"', 'export { default } from "redlatch/redlock"']) {
        const worker = await bundle(code, { conditions: ["workerd"], external: ["*.wasm", "events"] });
        assert.ok(worker.includes('core.wasm"') && !worker.includes("DecompressionStream"), "workers import the module");
    }
    assert.doesNotMatch(await bundle('export { Redlatch, upstash } from "redlatch"'), /commandQueue|pingInterval|subscribeLazy/);
});

test("only the entry `connect` has the code for sockets", () => {
    assert.deepEqual(sources.filter((name) => source(name).includes("node:tls")), ["connect.js", "node/connect.cjs"]);
});

test("Nitro's conditions lead to a file whose name has the setting, unless that is on", async () => {
    const ofNitro = (...more) => bundle('export { Redlatch } from "redlatch"', { conditions: ["workerd", "edge-routine", ...more], external: ["*.wasm"] });
    const [, file] = /"\.\/(core[^"]*experimental\.wasm[^"]*)"/.exec(await ofNitro());
    assert.deepEqual(readFileSync(join(root, "dist", file)), readFileSync(require.resolve("redlatch/core.wasm")));
    assert.match(await ofNitro("unwasm"), /"\.\/core\.wasm"/);
});

test("a program that imports and requires it has each class once", async () => {
    const { code, log } = await run(process.execPath, ["--input-type=module", "-e", `
        import assert from "node:assert";
        import { EventEmitter } from "node:events";
        import { createRequire } from "node:module";
        import * as imported from "redlatch";
        import Redlock, * as redlock from "redlatch/redlock";
        const require = createRequire(import.meta.url);
        assert.deepEqual({ ...require("redlatch") }, { ...imported });
        assert.deepEqual({ ...require("redlatch/redlock") }, { ...redlock });
        assert.ok(new Redlock([{ call() {} }]) instanceof EventEmitter);
    `]);
    assert.equal(code, 0, log);
});

for (const [resolution, module] of [["nodenext", "nodenext"], ["bundler", "esnext"]]) {
    for (const lib of [["es2022", "dom"], ["es2022"]]) {
        test(`the types hold under ${resolution} with ${lib}`, async () => {
            const name = `types.${resolution}.${lib.length}`;
            // Beside the package, so that it is found, and without the types of Node where there is
            // no DOM.
            writeFileSync(`${name}.json`, JSON.stringify({
                compilerOptions: {
                    strict: true, exactOptionalPropertyTypes: true, skipLibCheck: false, noEmit: true, target: "es2022",
                    module, moduleResolution: resolution, lib, types: [],
                },
                files: [lib.includes("dom") ? stored("types.ts") : stored("types-alone.ts")],
            }));
            const tsc = join(require.resolve("typescript/package.json"), "../bin/tsc");
            const { code, log } = await run(process.execPath, [tsc, "--project", `${name}.json`]);
            assert.equal(code, 0, log);
        });
    }
}

test("the types fit the oldest and the newest version of each Redis client, and node:net", async () => {
    writeFileSync("types.clients.json", JSON.stringify({
        compilerOptions: {
            // The clients' own declarations are not ours to check.
            strict: true, skipLibCheck: true, noEmit: true, target: "es2022", module: "nodenext", lib: ["es2023", "esnext.disposable"],
            types: ["node"], typeRoots: [join(require.resolve("@types/node/package.json"), "../..")],
        },
        files: [stored("types-clients.ts")],
    }));
    const tsc = join(require.resolve("typescript/package.json"), "../bin/tsc");
    const { code, log } = await run(process.execPath, [tsc, "--project", "types.clients.json"]);
    assert.equal(code, 0, log);
});

test("the types fit those of Cloudflare Workers", async () => {
    const tsc = join(require.resolve("typescript/package.json"), "../bin/tsc");
    const options = "--strict --noEmit --lib es2022 --target es2022 --module nodenext".split(" ");
    const types = ["--skipLibCheck", "--types", "@cloudflare/workers-types"];
    const { code, log } = await run(process.execPath, [tsc, ...options, ...types, stored("types.ts")]);
    assert.equal(code, 0, log);
});

test("the module can be brought by the caller", async () => {
    const { Redlatch } = await import("redlatch/web");
    const nodes = [{ send: async ([command]) => (command === "SET" ? "OK" : [1]) }];
    const bytes = readFileSync(require.resolve("redlatch/core.wasm"));
    for (const wasm of [bytes, new WebAssembly.Module(bytes)]) {
        const lock = await new Redlatch(wasm, nodes, { plain: true }).acquire("a", 1000);
        await lock.release();
    }
});
