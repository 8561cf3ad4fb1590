import assert from "node:assert/strict";
import { Redis } from "ioredis";
import { ContendedError, Redlatch, Semaphore, ioredis, once } from "redlatch";
import { FakeRedlatch } from "redlatch/testing";

const clients = process.env.REDLATCH_NODES.split(",").map((url) => new Redis(url, { socketTimeout: 20_000 }));
const options = { keyPrefix: "lock:" };
const redlatch = new Redlatch(clients.map((client) => ioredis(client)), options);

await new Semaphore(redlatch, "exports", 3).using(30_000, async (signal, lock) => {
    console.log("exporting with fence", lock.fence);
});

const cleanUp = () => once(redlatch, "cleanup", 1, 600_000, { wait: 300_000, recoverAfter: 30_000 }, () => "done");
assert.equal(await cleanUp(), "done");
assert.equal(await cleanUp(), null);

const fake = new FakeRedlatch(options);
fake.contend("report");
await assert.rejects(fake.using("report", 30_000, () => {}), ContendedError);
for (const client of clients) client.disconnect();
