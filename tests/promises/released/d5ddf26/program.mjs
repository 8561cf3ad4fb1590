import assert from "node:assert/strict";
import { Redis } from "ioredis";
import { Redlatch, adopt, handOver, ioredis, runOnce, upstashFromEnv } from "redlatch";

const clients = process.env.REDLATCH_NODES.split(",").map((url) => new Redis(url));
const redlatch = new Redlatch(clients.map((client) => ({ ...ioredis(client), allowsBatches: false })));

// Another process could take the lock over.
const lease = JSON.stringify(handOver(await redlatch.acquire("deploy", 30_000)));
const lock = await adopt(redlatch, lease);
console.log("deploying with fence", lock.fence);
await lock.extend();
await lock.release();

const book = () => runOnce(redlatch, "payment", "evt_1", 86_400_000, () => 200);
assert.deepEqual([(await book()).state, (await book()).state], ["ran", "done"]);
assert.ok((await redlatch.inspect("payment@evt_1")).done);

const background = [];
const options = { releaseInBackground: true, waitUntil: (work) => background.push(work) };
await redlatch.using("report", 30_000, options, () => {});
await Promise.all(background);

assert.throws(() => upstashFromEnv({}));
for (const client of clients) client.disconnect();
