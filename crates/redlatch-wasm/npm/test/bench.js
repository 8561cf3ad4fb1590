// Numbers of the package, printed and not asserted: `just bench-npm`.
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { build } from "esbuild";
import { Redlatch, upstash, webdis } from "redlatch";
import { startFleet } from "../../../../tests/kit/fleet.js";
import { FRESH } from "../../../../tests/kit/paths.js";
import "./installed.js";

/** On a busy machine a node may need longer to answer than nodes usually get. */
const patient = { nodeTimeout: 1000 };
const require = createRequire(import.meta.url);
const gzip = (bytes) => execFileSync("gzip", ["-9c"], { input: bytes }).length;
const print = (what, value) => console.log(`${what.padEnd(72)} ${value}`);

async function bundle(contents, options = {}) {
    const { outputFiles } = await build({
        absWorkingDir: FRESH, stdin: { contents, resolveDir: FRESH }, bundle: true, minify: true, format: "esm", write: false, ...options,
    });
    return gzip(outputFiles[0].contents);
}

async function sizes() {
    const wasm = gzip(readFileSync(require.resolve("redlatch/core.wasm")));
    const workerd = { conditions: ["workerd"], external: ["*.wasm"] };
    print("wasm, gzip", `${wasm} B`);
    const client = 'export { Redlatch, upstash } from "redlatch"';
    print("default bundle: `Redlatch` and `upstash`, gzip", `${await bundle(client)} B`);
    print("  JavaScript alone, as on workers, gzip", `${await bundle(client, workerd)} B`);
    print("all of `redlatch`, gzip", `${await bundle('export * from "redlatch"')} B`);
    print("`redlatch/redlock`, gzip", `${await bundle('export { default } from "redlatch/redlock"', { external: ["events"] })} B`);
    const peers = { platform: "node", format: "cjs" };
    print("beside it: `@upstash/redis`, gzip", `${await bundle('export { Redis } from "@upstash/redis"', { platform: "node" })} B`);
    print("beside it: `redlock` and `ioredis`, gzip", `${await bundle('export { default } from "redlock"; export { Redis } from "ioredis"', peers)} B`);
}

function median(values) {
    return [...values].sort((one, other) => one - other)[Math.floor(values.length / 2)];
}

/** The time of both halves. The pauses let the last node answer, and are not counted. */
async function time(acquire, release) {
    await sleep(4);
    const started = performance.now();
    const lock = await acquire();
    const acquired = performance.now();
    await sleep(4);
    const resumed = performance.now();
    await release(lock);
    return acquired - started + (performance.now() - resumed);
}

async function http(kind) {
    const fleet = await startFleet([kind, kind, kind]);
    const make = { webdis, upstash };
    const open = (options = {}) => new Redlatch(
        fleet.config.nodes.map(({ kind, ...access }, index) => make[kind]({ ...access, insecure: true, name: `n${index}`, ...options })),
    );
    const requests = [];
    const record = (url, { method, headers, body }) => {
        requests.push([url, { method, headers, body }]);
        return fetch(...requests.at(-1));
    };
    const recorder = open({ fetch: record });
    // The first lock finds out how to call the scripts, which takes further requests.
    for (const name of ["first", "bench"]) {
        requests.length = 0;
        await (await recorder.using(name, 10_000, patient, (_, lock) => sleep(100, lock))).settled;
    }
    const ask = (some) => Promise.all(some.map(async ([url, init]) => (await fetch(url, init)).text()));
    const redlatch = open();
    const ours = () => time(() => redlatch.acquire("bench", 10_000, patient), (lock) => lock.release());
    const times = { bare: [], ours: [], hung: [] };
    for (let round = 0; round < 400; round += 1) {
        times.bare.push(await time(() => ask(requests.slice(0, 3)), () => ask(requests.slice(3, 6))));
        times.ours.push(await ours());
    }
    await fleet.actions.hang({ node: 2 });
    for (let round = 0; round < 400; round += 1) times.hung.push(await ours());
    await fleet.actions.resume({ node: 2 });
    const [bare, own, hung] = Object.values(times).map((list) => median(list.slice(50)));
    print(`acquire + release behind three ${kind}, median`, `${own.toFixed(2)} ms`);
    print("  the same six requests with `fetch`, three by three, median", `${bare.toFixed(2)} ms`);
    print("  ratio (aim: 1.10)", (own / bare).toFixed(2));
    print("  with one node hung, median", `${hung.toFixed(2)} ms`);
    print("  ratio to healthy (aim: 1.15)", (hung / own).toFixed(2));
    await fleet.close();
}

await sizes();
await http("webdis");
await http("peer");
process.exit(0);
