// Time and peak memory of many different locks at once in Node, beside node-redlock. Printed and
// not asserted: `just bench-npm burst`.
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { Redlatch, ioredis } from "redlatch";
import DropIn from "redlatch/redlock";
import { startRedis } from "../../../../tests/kit/fleet.js";
import { port } from "../../../../tests/kit/ports.js";
import { run } from "../../../../tests/kit/processes.js";
import "./installed.js";

const [TTL, WORK_MS] = [30_000, 10];
const subjects = {
    "node-redlock": (clients) => new (createRequire(import.meta.url)("redlock").default)(clients),
    Redlatch: (clients) => new Redlatch(clients.map((client) => ioredis(client))),
    "the drop-in": (clients) => new DropIn(clients),
};
const ways = {
    using: (client, name) => client.using([name], TTL, () => sleep(WORK_MS)),
    acquire: (client, name) => client.acquire([name], TTL).then((lock) => sleep(WORK_MS).then(() => lock.release())),
};

/** Runs in a process of its own, which has its own peak of memory. */
async function measure(subject, way, count, ...ports) {
    const client = subjects[subject](ports.map((port) => new Redis(Number(port), "127.0.0.1")));
    await ways[way](client, "warm");
    let granted = 0;
    const begun = performance.now();
    await Promise.all(Array.from({ length: count }, (_, id) => ways[way](client, `order:${id}`).then(() => granted++, () => {})));
    console.log(JSON.stringify({ granted, ms: Math.round(performance.now() - begun), MB: process.resourceUsage().maxRSS >> 10 }));
}

async function compare() {
    const servers = await Promise.all([0, 1, 2].map(async () => startRedis(await port())));
    for (const count of [10_000, 100_000]) {
        for (const way of Object.keys(ways)) {
            const rows = {};
            for (const subject of Object.keys(subjects)) {
                for (const { client } of servers) await client.flushall();
                const { out } = await run(process.execPath, [import.meta.filename, subject, way, count, ...servers.map((it) => it.port)]);
                const row = (rows[subject] = JSON.parse(out));
                for (const key of ["ms", "MB"]) row[`${key} ÷ node-redlock`] = Number((row[key] / rows["node-redlock"][key]).toFixed(2));
            }
            console.log(`${count} locks at once with \`${way}\`:`);
            console.table(rows);
        }
    }
}

await (process.argv.length > 2 ? measure(...process.argv.slice(2)) : compare());
process.exit(0);
