// The CPU time of workerd for the locks of a new isolate: on one node and on three, over REST and
// TCP, beside @upstash/lock. All are without TLS. Linux only.
//
// It does not use miniflare, which starts further isolates afterwards. Each start makes V8 discard
// the compiled wasm code of all others.
import { build } from "esbuild";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { startFleet } from "../../../../tests/kit/fleet.js";
import { ask, startWorkerd } from "../../../../tests/kit/worker.js";
import { FRESH } from "../../../../tests/kit/paths.js";
import "./installed.js";

const ISOLATES = 15;
const LATER_LOCKS = 10;
const fleet = await startFleet(["stub", "stub", "stub"]);
const [{ url, token }] = fleet.config.nodes;
const connecting = (addresses) => ['import { connect } from "redlatch/connect"',
    `await (await connect(${JSON.stringify(addresses)})).using(id, 30_000, () => {})`];
const rest = fleet.config.nodes.map((node) => node.url.replace("//", `//:${node.token}@`));
const tcp = fleet.config.redis.map((port) => `redis://127.0.0.1:${port}`);
const programs = {
    "one node, REST": connecting(rest[0]),
    "one node, TCP": connecting(tcp[0]),
    "three nodes, REST": connecting(rest),
    "three nodes, TCP": connecting(tcp),
    "@upstash/lock": ['import { Lock } from "@upstash/lock"; import { Redis } from "@upstash/redis/cloudflare"',
        "const lock = new Lock({ id, redis: new Redis({ url, token, enableTelemetry: false }) }); await lock.acquire(); await lock.release()"],
};

async function measure([imports, body]) {
    const contents = `${imports}; const [url, token] = ${JSON.stringify([url, token])};
        export default { async fetch(request, env, ctx) { const id = new URL(request.url).search; if (id) { ${body} } return new Response(); } };`;
    // As wrangler bundles: `keepNames` adds a call to each named function that is created.
    await build({
        absWorkingDir: FRESH, stdin: { contents, resolveDir: FRESH }, outfile: "bench-worker.js", bundle: true, keepNames: true,
        format: "esm", conditions: ["workerd"], external: ["*.wasm", "cloudflare:*", "node:*"], logLevel: "error",
    });

    const worker = await startWorkerd("bench-worker.js");
    const cpu = () => sleep(30).then(() => readFileSync(`/proc/${worker.pid}/schedstat`, "utf8").split(" ")[0] / 1e6);
    const lock = async () => ((await ask(`${worker.url}?${Math.random()}`)).ok ? cpu() : Promise.reject(new Error(worker.log())));
    const [start, first, second] = [await cpu(), await lock(), await lock()];
    let last;
    for (let count = 0; count < LATER_LOCKS; count += 1) last = await lock();
    await worker.close();
    return { "start of workerd": start, "first lock": first - start, "second lock": second - first, "later locks": (last - second) / LATER_LOCKS };
}

const rows = {};
for (let round = 0; round < ISOLATES; round += 1)
    for (const [name, program] of Object.entries(programs)) (rows[name] ??= []).push(await measure(program));
const median = (numbers) => Number(numbers.toSorted((a, b) => a - b)[numbers.length >> 1].toFixed(2));
const medians = (all) => Object.fromEntries(Object.keys(all[0]).map((key) => [key, median(all.map((row) => row[key]))]));
console.log(`CPU time in ms. Medians of ${ISOLATES} isolates.`);
console.table(Object.fromEntries(Object.entries(rows).map(([name, all]) => [name, medians(all)])));

const ratios = (row, round) => Object.fromEntries(Object.entries(row).map(([key, ms]) => [key, ms / rows["@upstash/lock"][round][key]]));
console.log("The same, divided by that of @upstash/lock in each round.");
console.table(Object.fromEntries(Object.entries(rows).map(([name, all]) => [name, medians(all.map(ratios))])));
process.exit(0);
