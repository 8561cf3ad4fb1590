// What a lock costs a Worker in workerd, beside @upstash/lock. Printed and not asserted:
// `just bench-npm edge`.
import { writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { startProvider } from "example-worker/provider.js";
import { startFleet } from "../../../../tests/kit/fleet.js";
import { fromRoot } from "../../../../tests/kit/paths.js";
import { limitConnections } from "../../../../tests/kit/stub.js";
import { startRustWorker, startWorkerd } from "../../../../tests/kit/worker.js";
import "./installed.js";

const [DELAY_MS, WORK_MS, ROUNDS, CROWD] = [30, 20, 11, 50];
const fleet = await startFleet(["stub", "stub", "stub"]);
const provider = await startProvider({ seconds: 3600 });
const stubs = fleet.nodes.map(({ stub }) => stub);
for (const { link } of stubs) link.delay = DELAY_MS;

writeFileSync("bench-worker.js", `
    import { Lock } from "@upstash/lock";
    import { Redis } from "@upstash/redis/cloudflare";
    import { Redlatch, once, upstash } from "redlatch";
    import { storeOf } from "./example-worker/store.js";
    import { validAccount } from "./example-worker/token.js";
    const access = ${JSON.stringify(fleet.config.nodes)}.map(({ url, token }) => ({ url, token, insecure: true }));
    const client = () => new Redlatch(access.map((node) => upstash(node)));
    const ways = {
        redlatch: (name, waitUntil, work) => client().using(name, 30_000, { waitUntil, releaseInBackground: true }, work),
        async peer(id, _, work) {
            const lock = new Lock({ id, redis: new Redis({ ...access[0], enableTelemetry: false }), retry: { attempts: 40 } });
            if (!(await lock.acquire())) throw new Error("busy");
            await work();
            await lock.release();
        },
        async jobs(name, waitUntil, work) {
            const redlatch = client();
            const job = (id) => once(redlatch, name, id, 3_600_000, { waitUntil }, () => work().then(() => true)).catch(() => {});
            return { ran: (await Promise.all(Array.from({ length: ${CROWD} }, (_, id) => job(id)))).filter(Boolean).length };
        },
        call: (_, waitUntil) => validAccount({ redlatch: client(), store: storeOf(upstash(access[0]), "account:demo"), tokenUrl: "${provider.url}", waitUntil }),
    };
    export default {
        async fetch(request, env, ctx) {
            const [[, way, name], times] = [new URL(request.url).pathname.split("/"), { asked: Date.now() }];
            const result = await ways[way]?.(name, (work) => ctx.waitUntil(work), async () => {
                times.began = Date.now();
                await scheduler.wait(${WORK_MS});
                times.ended = Date.now();
            }).catch(() => {});
            return Response.json({ ...times, version: result?.version, ran: result?.ran, answered: Date.now() });
        },
    };`);
const worker = await startWorkerd("bench-worker.js");
const rust = await startRustWorker(fromRoot("target/worker-rs/module"), fleet.config.nodes, { tokenUrl: provider.url });

const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];
let locks = 0;

/** So many requests at once for one new lock, and the HTTP requests that they have caused. */
async function measure(url, count) {
    for (const { seen } of stubs) seen.requests.length = 0;
    const name = `job${locks++}`;
    const ask = () => fetch(url.replace("NAME", name), { method: "POST" }).then((response) => response.json()).catch(() => ({}));
    const results = await Promise.all(Array.from({ length: count }, ask));
    await sleep(300);
    return { results, bodies: stubs.flatMap(({ seen }) => seen.requests.map(({ body }) => body)) };
}

async function repeat(rounds, step) {
    // The first round loads the scripts and opens the connections.
    const rows = [];
    for (let round = 0; round <= rounds; round += 1) rows.push(await step());
    return Object.fromEntries(Object.keys(rows[0]).map((key) => [key, Math.round(median(rows.slice(1).map((row) => row[key])))]));
}

async function single(way) {
    const { results: [{ asked, began, ended, answered }], bodies } = await measure(`${worker.url}/${way}/NAME`, 1);
    return { "ms before the work": began - asked, "ms after it": answered - ended, requests: bodies.length, bytes: bodies.join("").length };
}

async function crowd(way) {
    const { results, bodies } = await measure(`${worker.url}/${way}/NAME`, CROWD);
    const served = results.filter(({ ended }) => ended).sort((a, b) => a.began - b.began);
    const gaps = served.slice(1).map(({ began }, index) => began - served[index].ended);
    return { served: served.length, "mean hand-over, ms": gaps.reduce((a, b) => a + b, 0) / gaps.length, "requests of each": bodies.length / CROWD };
}

async function jobs() {
    const lift = limitConnections(stubs);
    const { results: [{ asked, answered, ran }], bodies } = await measure(`${worker.url}/jobs/NAME`, 1);
    lift();
    // Requests to a node that hangs must not count for the next invocation.
    if (stubs[2].link.before) await sleep(5000);
    return { ran, ms: answered - asked, requests: bodies.length };
}

async function refresh(url) {
    await fleet.actions.redis({ node: 0, args: ["HSET", "account:demo", "json", JSON.stringify(provider.logIn())] });
    const { results, bodies } = await measure(url, CROWD);
    const times = results.filter(({ version }) => version).map(({ answered }) => answered - provider.refreshedAt);
    return { refreshes: provider.refreshes, served: times.length, "last one after the refresh, ms": Math.max(...times), "requests of each": bodies.length / CROWD };
}

const compare = async (rounds, step) => console.table({ Redlatch: await repeat(rounds, () => step("redlatch")), "@upstash/lock": await repeat(rounds, () => step("peer")) });
console.log(`A new client for each request, nodes ${DELAY_MS} ms away, ${WORK_MS} ms of work. Medians.`);
await compare(ROUNDS, single);
console.log(`${CROWD} requests at once for one lock:`);
await compare(3, crowd);
console.log(`${CROWD} requests at once with an expired token:`);
console.table({ JavaScript: await repeat(3, () => refresh(`${worker.url}/call`)), Rust: await repeat(3, () => refresh(`${rust.url}/call`)) });
for (const { link } of stubs) link.delay = 100;
const healthy = await repeat(5, jobs);
stubs[2].link.before = () => new Promise(() => {});
console.log(`${CROWD} jobs of \`once\` in one invocation, nodes 100 ms away, six connections:`);
console.table({ healthy, "one node hangs": await repeat(3, jobs) });
for (const { link } of stubs) link.delay = DELAY_MS;
console.log("One of three nodes hangs:");
console.table({ Redlatch: await repeat(ROUNDS, () => single("redlatch")) });
await rust.close();
process.exit(0);
