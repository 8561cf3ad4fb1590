import assert from "node:assert/strict";
import { GlideClient } from "@valkey/valkey-glide";
import { Redis } from "ioredis";
import { AcquireError, ContendedError, OtherNodesError, Redlatch, bunRedis, glide, ioredis, isDone, once } from "redlatch";
import Redlock from "redlatch/redlock";

const urls = process.env.REDLATCH_NODES.split(",");
const clients = urls.map((url) => new Redis(url));
const redlatch = new Redlatch(clients.map((client) => ioredis(client)));

// Readers share the lock, and keep a writer out.
await redlatch.using("database", 30_000, { shared: true }, async (signal, lock) => {
    console.log("backing up with fence", lock.fence);
    await redlatch.using("database", 30_000, { shared: true }, () => {});
    await assert.rejects(redlatch.tryAcquire("database", 30_000), ContendedError);
});

assert.equal(await once(redlatch, "payment", "evt_1", 86_400_000, () => 200), 200);
assert(await isDone(redlatch, "payment", "evt_1"));

// These clients share a node with the first one, and never a lock.
const { hostname, port } = new URL(urls[0]);
const configuration = { addresses: [{ host: hostname, port: Number(port) }] };
const valkey = await GlideClient.createClient(configuration);
await new Redlatch([glide(valkey, configuration)], { acceptOtherNodes: true }).using("cache", 30_000, () => {});
await new Redlock([clients[1]], { acceptOtherNodes: true }).using(["session"], 30_000, async () => {});

assert(OtherNodesError.prototype instanceof AcquireError);
assert.equal(typeof bunRedis, "function");

valkey.close();
for (const client of clients) client.disconnect();
