// Clients with the settings that applications give them.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Decoder, GlideClient } from "@valkey/valkey-glide";
import { Cluster, Redis } from "ioredis";
import Redis4 from "ioredis-4";
import { Cluster as Cluster6, Redis as Redis6 } from "ioredis-6";
import Mock from "ioredis-mock";
import { RESP_TYPES, createClient, createCluster } from "redis";
import { ContendedError, Redlatch, Semaphore, glide, ioredis, nodeRedis, once, revoke } from "redlatch";
import Redlock, { ExecutionError } from "redlatch/redlock";
import { startCluster, startRedis } from "./lib/fleet.js";
import { port, stop } from "./lib/processes.js";
import { useVirtualTime } from "./lib/time.js";

useVirtualTime();

const HOUR = 3_600_000;
const patience = { nodeTimeout: 20_000 };
const host = "127.0.0.1";
let shards;
let server;

before(async () => {
    server = await startRedis(await port());
    shards = await startCluster(2);
});

after(async () => {
    for (const each of [server, ...shards]) {
        each.client.disconnect();
        await stop(each.process);
    }
});

const single = (Kind, options) => () => new Kind({ host, port: server.port, ...options });
const cluster = (Kind, options) => () => new Kind([{ host, port: shards[0].port }], options);
const pipelined = { enableAutoPipelining: true };
const ofIoredis = {
    "ioredis 4 with automatic pipelines": single(Redis4, pipelined),
    "ioredis 5 with automatic pipelines": single(Redis, pipelined),
    "ioredis 6 with automatic pipelines": single(Redis6, pipelined),
    "a cluster of ioredis 4 with automatic pipelines": cluster(Redis4.Cluster, pipelined),
    "a cluster of ioredis 5 with automatic pipelines": cluster(Cluster, pipelined),
    "a cluster of ioredis 6 with automatic pipelines": cluster(Cluster6, pipelined),
    "ioredis with numbers as strings": single(Redis, { stringNumbers: true }),
    "a cluster of ioredis with numbers as strings": cluster(Cluster, { redisOptions: { stringNumbers: true } }),
};

for (const [kind, create] of Object.entries({ ...ofIoredis, "ioredis-mock": () => new Mock() })) {
    test(`the drop-in locks with ${kind}`, async (t) => {
        const redis = create();
        t.after(() => redis.disconnect());
        const redlock = new Redlock([redis], { retryCount: 100 });
        // At once, and on both servers of a cluster.
        await Promise.all(["a", "b", "c", "d"].map(async (tag) => {
            const name = `{${tag}} ${t.name}`;
            const lock = await redlock.acquire([name], HOUR);
            assert.equal(await redis.get(name), lock.value);
            await assert.rejects(redlock.acquire([name], HOUR, { retryCount: 1, retryDelay: 1 }), ExecutionError);
            await (await lock.extend(2 * HOUR)).release();
            assert.equal(await redis.get(name), null);
        }));
    });
}

const typeMapping = { [RESP_TYPES.NUMBER]: String, [RESP_TYPES.BLOB_STRING]: Buffer, [RESP_TYPES.SIMPLE_STRING]: Buffer };
const url = ({ port }) => `redis://${host}:${port}`;
const nodes = {
    async "node-redis with other types"(t) {
        const redis = await createClient({ url: url(server), commandOptions: { typeMapping } }).connect();
        t.after(() => redis.destroy());
        return nodeRedis(redis);
    },
    async "node-redis with RESP 3 and `withTypeMapping`"(t) {
        const redis = await createClient({ url: url(server), RESP: 3 }).connect();
        t.after(() => redis.destroy());
        return nodeRedis(redis.withTypeMapping(typeMapping));
    },
    async "a cluster of node-redis with other types"(t) {
        const redis = await createCluster({ rootNodes: [{ url: url(shards[0]) }], commandOptions: { typeMapping } }).connect();
        t.after(() => redis.destroy());
        return nodeRedis(redis);
    },
    async "GLIDE with bytes"(t) {
        const configuration = { addresses: [{ host, port: server.port }], defaultDecoder: Decoder.Bytes, requestTimeout: 20_000 };
        const valkey = await GlideClient.createClient(configuration);
        t.after(() => valkey.close());
        return glide(valkey, configuration);
    },
};
for (const [kind, create] of Object.entries(ofIoredis)) {
    nodes[kind] = (t) => {
        const redis = create();
        t.after(() => redis.disconnect());
        return ioredis(redis);
    };
}

for (const [kind, create] of Object.entries(nodes)) {
    test(`locks and recipes work with ${kind}`, async (t) => {
        const redlatch = new Redlatch([await create(t)]);
        const lock = await redlatch.acquire(kind, HOUR, patience);
        assert.equal((await redlatch.inspect(kind, patience)).state, "held");
        await assert.rejects(redlatch.tryAcquire(kind, HOUR, patience), ContendedError);
        await lock.extend();
        assert.equal(await revoke(redlatch, kind, { now: true }), true);
        const job = () => once(redlatch, kind, 1, HOUR, patience, () => "ran");
        assert.deepEqual([await job(), await job()], ["ran", null]);
        await new Semaphore(redlatch, `permits of ${kind}`, 2).using(HOUR, patience, () => {});
    });
}

test("a lock with a fence works with ioredis-mock", async () => {
    const redlatch = new Redlatch([ioredis(new Mock())]);
    const fence = () => redlatch.using("mock", HOUR, patience, (_, lock) => lock.fence);
    const first = await fence();
    assert.ok(first < (await fence()));
});
