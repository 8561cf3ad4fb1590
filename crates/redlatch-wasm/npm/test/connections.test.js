// Connections that die silently or lead to a former primary, and the application that shares them.
import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { after, before, test } from "node:test";
import { Redis } from "ioredis";
import Redis4 from "ioredis-4";
import { Redis as Redis6 } from "ioredis-6";
import { createClient } from "redis";
import { Redlatch, ioredis, nodeRedis } from "redlatch";
import Redlock from "redlatch/redlock";
import { startRedis } from "./lib/fleet.js";
import { port, stop, until } from "./lib/processes.js";
import { useVirtualTime } from "./lib/time.js";

useVirtualTime();

const DAY = 86_400_000;
const patience = { nodeTimeout: 30_000, wait: 60_000 };
let [primary, replica] = [];

before(async () => {
    primary = await startRedis(await port());
    replica = await startRedis(await port(), ["--replicaof", "127.0.0.1", `${primary.port}`]);
});

after(async () => {
    for (const server of [primary, replica]) {
        server.client.disconnect();
        await stop(server.process);
    }
});

/** A load balancer. New connections lead to its `target`, and `forget` silences the others. */
async function startBalancer(t, target = primary) {
    const links = [];
    const server = net.createServer((near) => {
        const far = net.connect(balancer.target.port, "127.0.0.1");
        const link = { near, isForgotten: false };
        links.push(link);
        for (const [from, to] of [[near, far], [far, near]]) {
            from.on("data", (bytes) => link.isForgotten || to.write(bytes));
            from.on("error", () => {}).on("close", () => to.destroy());
        }
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => {
        server.close();
        for (const { near } of links) near.destroy();
    });
    const balancer = {
        target,
        port: server.address().port,
        accepted: () => links.length,
        open: () => links.filter(({ near }) => !near.destroyed).length,
        forget() {
            for (const link of links) link.isForgotten = true;
        },
    };
    return balancer;
}

async function connect(t, { port }, options = {}, Kind = Redis) {
    const redis = new Kind({ host: "127.0.0.1", port, ...options });
    t.after(() => redis.disconnect());
    await once(redis, "ready");
    return redis;
}

const versions = [
    ["4", Redis4, {}],
    ["5", Redis, {}],
    ["5 and automatic pipelines", Redis, { enableAutoPipelining: true }],
    ["6", Redis6, {}],
];

for (const [version, Kind, options] of versions) {
    for (const step of ["acquire", "extend", "release"]) {
        test(`${step} succeeds on a forgotten connection of ioredis ${version}`, async (t) => {
            const balancer = await startBalancer(t);
            const redlatch = new Redlatch([ioredis(await connect(t, balancer, options, Kind))]);
            const forgetBefore = (name) => name === step && balancer.forget();
            forgetBefore("acquire");
            const lock = await redlatch.tryAcquire(t.name, DAY, { nodeTimeout: 30_000 });
            forgetBefore("extend");
            await lock.extend();
            forgetBefore("release");
            await lock.release();
            assert.equal(await primary.client.exists(t.name), 0);
            await until("the probe is closed", () => balancer.open() === 1);
        });
    }

    test(`ioredis ${version} leaves a former primary`, async (t) => {
        const balancer = await startBalancer(t, replica);
        const redlatch = new Redlatch([ioredis(await connect(t, balancer, options, Kind))]);
        balancer.target = primary;
        await (await redlatch.acquire(t.name, DAY, patience)).release();
    });
}

test("the drop-in replaces a forgotten connection, also behind a command of the application", async (t) => {
    const balancer = await startBalancer(t);
    const redis = await connect(t, balancer);
    balancer.forget();
    const count = redis.incr("visits");
    await (await new Redlock([redis], { retryCount: -1 }).acquire([t.name], DAY)).release();
    assert.equal(await count, 1);
});

test("a server that hangs, or pauses writes, keeps its connection", async (t) => {
    const holdups = [
        [() => primary.process.kill("SIGSTOP"), () => primary.process.kill("SIGCONT")],
        [() => primary.client.client("PAUSE", DAY, "WRITE"), () => primary.client.client("UNPAUSE")],
    ];
    for (const [begin, end] of holdups) {
        const balancer = await startBalancer(t);
        const redis = await connect(t, balancer);
        const id = await redis.client("ID");
        await begin();
        const lock = new Redlatch([ioredis(redis)]).acquire(t.name, DAY, patience);
        try {
            await until("a probe has given up", () => balancer.accepted() > balancer.open());
        } finally {
            await end();
        }
        await (await lock).release();
        assert.equal(await redis.client("ID"), id);
    }
});

test("a blocking command of the application keeps its connection", async (t) => {
    const [blocked, forgotten] = [await startBalancer(t), await startBalancer(t)];
    const [redis, canary] = [await connect(t, blocked), await connect(t, forgotten)];
    const job = redis.blpop("jobs", 0);
    const lock = new Redlatch([ioredis(redis)]).acquire(t.name, DAY, patience);
    // When this one has been replaced, the other one has been silent for long enough, too.
    forgotten.forget();
    await Promise.all([canary.get("a"), new Redlatch([ioredis(canary)]).using("canary", DAY, patience, () => {})]);
    assert.equal(blocked.accepted(), 1);
    await primary.client.rpush("jobs", "one");
    assert.deepEqual(await job, ["jobs", "one"]);
    await (await lock).release();
});

test("a client keeps its replica if it would get the same one, or none", async (t) => {
    for (const [target, options] of [[replica, {}], [primary, { retryStrategy: () => null }]]) {
        const balancer = await startBalancer(t, replica);
        const redis = await connect(t, balancer, options);
        const id = await redis.client("ID");
        balancer.target = target;
        const redlatch = new Redlatch([ioredis(redis)]);
        const fails = (maxAttempts) =>
            assert.rejects(redlatch.acquire(t.name, DAY, { ...patience, maxAttempts, retryDelay: [50, 50] }), /READONLY.*`reconnectOnError`/);
        await fails(1);
        await until("the probe has ended", () => balancer.accepted() > balancer.open());
        await fails(3);
        assert.equal(await redis.client("ID"), id);
    }
});

test("the errors of node-redis say what to do", async (t) => {
    const balancer = await startBalancer(t, replica);
    const redis = await createClient({ url: `redis://127.0.0.1:${balancer.port}` }).on("error", () => {}).connect();
    t.after(() => redis.destroy());
    const redlatch = new Redlatch([nodeRedis(redis)]);
    await assert.rejects(redlatch.tryAcquire("a", DAY, { nodeTimeout: 30_000 }), /READONLY.*reconnect/);
    balancer.forget();
    await assert.rejects(redlatch.tryAcquire("b", DAY, { nodeTimeout: 50 }), /no answer in time.*`pingInterval`/);
    await assert.rejects(redlatch.acquire("c", DAY, { nodeTimeout: 300, wait: 550, retryDelay: [1, 1] }), /`pingInterval`/);
});
