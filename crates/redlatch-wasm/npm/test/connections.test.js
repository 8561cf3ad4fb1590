// Connections that die silently or lead to a former primary, and the application that shares them.
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { inspect } from "node:util";
import { describe, test } from "node:test";
import { GlideClient } from "@valkey/valkey-glide";
import { Redis } from "ioredis";
import Redis4 from "ioredis-4";
import { Redis as Redis5 } from "ioredis-5";
import { createClient } from "redis";
import { Redlatch, adopt, announce, glide, handOver, ioredis, nodeRedis } from "redlatch";
import Redlock from "redlatch/redlock";
import { useServers } from "../../../../tests/kit/fleet.js";
import { serve, startRelay } from "../../../../tests/kit/network.js";
import { start, stop, until } from "../../../../tests/kit/processes.js";
import { block, useVirtualTime } from "../../../../tests/kit/time.js";
import { bun } from "../../../../tests/kit/tools.js";
import { stored } from "./installed.js";

useVirtualTime();

const DAY = 86_400_000;
/** Longer than an idle connection may stay silent. */
const LATE_MS = 2200;
const IDLE_MS = 30_001;
const patience = { nodeTimeout: 30_000, wait: 60_000 };
const sleep = (ms) => new Promise((wake) => setTimeout(wake, ms));

const [primary] = await useServers(1);
const [replica] = await useServers(1, ["--replicaof", "127.0.0.1", `${primary.port}`]);

/** A load balancer. New connections lead to its `target`, and `forget` silences the others. */
async function startBalancer(t, target = primary) {
    const relay = await startRelay(t, target.port);
    const { routes } = relay;
    return Object.assign(relay, {
        accepted: () => routes.length,
        open: () => routes.filter(({ client }) => !client.destroyed).length,
        /** Holds back one direction of the first connection, as a lost packet does. */
        delay: (way) => routes[0].hold(way, sleep(LATE_MS)),
        /** Tells the first client to change its connection, as a managed service does. */
        announceMaintenance() {
            const address = `127.0.0.1:${relay.port}`;
            routes[0].client.write(`>4\r\n$6\r\nMOVING\r\n:1\r\n:15\r\n$${address.length}\r\n${address}\r\n`);
        },
        loseAnswers() {
            routes.at(-1).losesAnswers = true;
        },
    });
}

async function connect(t, { port }, options = {}, Kind = Redis) {
    const redis = new Kind({ host: "127.0.0.1", port, ...options });
    t.after(() => redis.disconnect());
    await once(redis, "ready");
    return redis;
}

/** The adapter reads private fields of ioredis, which differ between its versions. */
const versions = [
    ["4", Redis4, {}],
    ["5", Redis5, {}],
    ["6", Redis, {}],
    ["6 and automatic pipelines", Redis, { enableAutoPipelining: true }],
];

for (const [version, Kind, options] of versions) {
    for (const step of Kind === Redis ? ["acquire", "extend", "release"] : ["acquire"]) {
        test(`${step} succeeds on an idle connection of ioredis ${version} that was dropped`, async (t) => {
            const balancer = await startBalancer(t);
            const redis = await connect(t, balancer, options, Kind);
            // The registration of its list of nodes would keep the connection in use.
            const redlatch = new Redlatch([ioredis(redis)], { acceptOtherNodes: true });
            const forgetBefore = (name) => name === step && (block(IDLE_MS), balancer.forget());
            forgetBefore("acquire");
            const lock = await redlatch.tryAcquire(t.name, DAY, { nodeTimeout: 30_000 });
            forgetBefore("extend");
            await lock.extend();
            forgetBefore("release");
            await lock.release();
            assert.equal(await primary.client.exists(t.name), 0);
            assert.deepEqual([await redis.ping(), balancer.accepted()], ["PONG", 2]);
        });
    }

    test(`ioredis ${version} leaves a former primary`, async (t) => {
        const balancer = await startBalancer(t, replica);
        const redlatch = new Redlatch([ioredis(await connect(t, balancer, options, Kind))]);
        balancer.target = primary.port;
        await (await redlatch.acquire(t.name, DAY, patience)).release();
    });

    test(`ioredis ${version} repeats no command when it leaves a former primary`, async (t) => {
        const redis = await connect(t, replica, options, Kind);
        const node = ioredis(redis);
        const id = await redis.client("ID");
        // This leaves as the refusal arrives. If it is repeated, it names the next connection.
        const asked = new Promise((resolve) => redis.stream.prependOnceListener("data", () => resolve(redis.pipeline().client("ID").exec())));
        const reconnected = once(redis, "ready");
        await assert.rejects(node.send(["SET", "key", "value"]), /READONLY/);
        assert.deepEqual(await asked, [[null, id]]);
        await reconnected;
    });

    test(`a lock stays in the selected database while ioredis ${version} reconnects`, async (t) => {
        const redis = await connect(t, primary, { ...options, retryStrategy: () => DAY }, Kind);
        await redis.select(3);
        await redis.set(t.name, "other");
        const node = ioredis(redis);
        const take = () => node.send(["SET", t.name, "token", "NX"]).catch((error) => assert.match(error.message, /restore `select\(\)`/));
        redis.stream.destroy();
        await once(redis, "reconnecting");
        const attempts = [take()];
        for (const event of ["connecting", "connect", "ready"]) redis.once(event, () => attempts.push(take()));
        await redis.connect();
        assert.deepEqual((await Promise.all(attempts)).map(Boolean), [false, false, false, false]);
        await assert.rejects(new Redlatch([node], patience).tryAcquire(t.name, DAY), { name: "ContendedError" });
    });
}

test("a release that waits for the next connection still reports a loss", async (t) => {
    const redis = await connect(t, primary);
    const used = new Redlatch([ioredis(redis)], patience).using(t.name, DAY, async () => {
        await redis.del(t.name);
        redis.disconnect(true);
    });
    await assert.rejects(used, { name: "LostError" });
});

test("a connection that ioredis has moved is kept while it answers, and replaced once it is dead", async (t) => {
    const balancer = await startBalancer(t);
    const redis = await connect(t, balancer);
    const [node, first] = [ioredis(redis), redis.stream];
    balancer.announceMaintenance();
    await until("it has moved", () => redis.stream !== first);
    const id = await redis.client("ID");
    block(IDLE_MS);
    await node.send(["GET", "key"]);
    block(LATE_MS);
    await sleep(50);
    assert.equal(await redis.client("ID"), id);

    block(IDLE_MS);
    balancer.forget();
    const answer = node.send(["GET", "key"]);
    block(LATE_MS);
    assert.equal(await Promise.race([answer, sleep(10_000)]), null);
});

test("an idle connection on which no command has left is kept", async (t) => {
    // With RESP 2, ioredis rejects the commands of a subscriber without sending them.
    const redis = await connect(t, primary, { protocol: 2 });
    const [node, stream] = [ioredis(redis), redis.stream];
    await redis.subscribe("news");
    block(IDLE_MS);
    await assert.rejects(node.send(["GET", "key"]), /subscriber mode/);
    block(LATE_MS);
    await sleep(50);
    assert.ok(!stream.destroyed);
});

test("the drop-in recovers from an idle connection that was dropped", async (t) => {
    const balancer = await startBalancer(t);
    const redis = await connect(t, balancer);
    const redlock = new Redlock([redis], { retryCount: -1 });
    block(IDLE_MS);
    balancer.forget();
    await (await redlock.acquire([t.name], DAY)).release();
});

test("a connection that dies in use needs `socketTimeout`, and the error says so", async (t) => {
    const balancer = await startBalancer(t);
    const [plain, watchful] = [await connect(t, balancer), await connect(t, balancer, { socketTimeout: 2000 })];
    balancer.forget();
    await assert.rejects(new Redlatch([ioredis(plain)]).acquire(t.name, DAY, { wait: 3000 }), /`socketTimeout`/);
    await new Redlatch([ioredis(watchful.on("error", () => {}))], patience).using(t.name, DAY, () => {});
    assert.equal(balancer.accepted(), 3);
});

test("a server that hangs, or pauses writes, keeps a connection that is in use", async (t) => {
    const holdups = [
        [() => primary.process.kill("SIGSTOP"), () => primary.process.kill("SIGCONT")],
        [() => primary.client.client("PAUSE", DAY, "WRITE"), () => primary.client.client("UNPAUSE")],
    ];
    for (const [begin, end] of holdups) {
        const redis = await connect(t, primary);
        const redlatch = new Redlatch([ioredis(redis)], { ...patience, nodeTimeout: 600_000 });
        // Only the application has used it lately.
        block(IDLE_MS);
        const id = await redis.client("ID");
        await begin();
        const lock = redlatch.acquire(t.name, DAY);
        await sleep(100).then(() => block(2 * IDLE_MS)).then(() => sleep(100)).finally(end);
        await (await lock).release();
        assert.equal(await redis.client("ID"), id);
    }
});

test("a blocking command of the application keeps its idle connection", async (t) => {
    const redis = await connect(t, primary);
    const [redlatch, id] = [new Redlatch([ioredis(redis)], patience), await redis.client("ID")];
    const job = redis.blpop("jobs", 0);
    block(IDLE_MS);
    const locked = redlatch.using(t.name, DAY, () => {});
    await sleep(LATE_MS);
    await primary.client.rpush("jobs", "one");
    await locked;
    assert.deepEqual([await job, await redis.client("ID"), await redis.exists(t.name)], [["jobs", "one"], id, 0]);
});

test("so does a command of the application that shares an automatic pipeline with a lock", async (t) => {
    const balancer = await startBalancer(t);
    const redis = await connect(t, balancer, { enableAutoPipelining: true });
    const redlatch = new Redlatch([ioredis(redis)], patience);
    await redis.ping();
    block(IDLE_MS);
    balancer.delay("answer");
    const lock = (ms) => sleep(ms).then(() => redlatch.using(t.name + ms, DAY, () => {}));
    await Promise.all([ioredis(redis).send(["GET", "key"]), redis.incr(t.name), lock(20), lock(40)]);
    assert.deepEqual([await redis.get(t.name), balancer.accepted()], ["1", 1]);
});

test("a client that was idle before its first lock recovers too", async (t) => {
    const balancer = await startBalancer(t);
    const redis = await connect(t, balancer);
    balancer.forget();
    const locked = new Redlatch([ioredis(redis)], { ...patience, nodeTimeout: 600_000 }).using(t.name, DAY, () => {});
    await sleep(100).then(() => block(IDLE_MS));
    await locked;
});

test("a client of a replica reconnects once in 5 s, and never if it would stay closed", async (t) => {
    for (const [options, connections] of [[{}, 2], [{ retryStrategy: () => null }, 1]]) {
        const balancer = await startBalancer(t, replica);
        const redis = await connect(t, balancer, options);
        await assert.rejects(new Redlatch([ioredis(redis)]).acquire(t.name, DAY, { wait: 1000 }), /READONLY.*primary/);
        assert.deepEqual([await redis.ping(), balancer.accepted()], ["PONG", connections]);
    }
});

for (const plain of [false, true]) {
    test(`commands that a reconnect repeats are understood with plain: ${plain}`, async (t) => {
        const balancer = await startBalancer(t);
        const redis = await connect(t, balancer);
        const redlatch = new Redlatch([ioredis(redis)], { plain, nodeTimeout: 30_000 });
        // The node runs the commands, but their answers are lost with the connection.
        const repeat = async (call, keys) => {
            balancer.loseAnswers();
            const result = call();
            await until("the node has run them", async () => (await primary.client.exists(names)) === keys);
            redis.stream.destroy();
            return result;
        };
        const names = Array.from({ length: 20 }, (_, index) => `${t.name} ${index}`);
        const useAll = (work) => Promise.all(names.map((name) => redlatch.using(name, DAY, work)));
        // A node gets batches after a few bursts.
        for (const _ of [1, 2, 3, 4]) await useAll(() => {});
        const lock = await repeat(() => redlatch.tryAcquire(names[0], DAY), 1);
        await repeat(() => lock.release(), 0);
        const work = new EventEmitter().setMaxListeners(0);
        const used = useAll(() => once(work, "end"));
        await until("all work has begun", () => work.listenerCount("end") === names.length);
        await repeat(() => (work.emit("end"), used), 0);
    });
}

test("a call's wait outlasts the client's attempts, and a long extension outlasts a hand-over", async () => {
    const redlatch = new Redlatch([ioredis(primary.connect())], { nodeTimeout: 30_000, maxAttempts: 1 });
    await primary.client.set("brief", "other", "PX", 200);
    const lock = await redlatch.acquire("brief", DAY / 24, { wait: DAY });
    await lock.extend(DAY);
    assert.ok((await adopt(redlatch, handOver(lock))).remaining() > 0.9 * DAY);
});

/** Each resolves to a node, and to the way in which the application sends its commands. */
const adapters = {
    async ioredis(t, balancer) {
        const redis = await connect(t, balancer);
        return [ioredis(redis), (...args) => redis.call(...args)];
    },
    async "node-redis"(t, { port }) {
        const redis = await createClient({ url: `redis://127.0.0.1:${port}` }).on("error", () => {}).connect();
        t.after(() => redis.destroy());
        return [nodeRedis(redis), (...args) => redis.sendCommand(args)];
    },
    async GLIDE(t, { port }) {
        const configuration = { addresses: [{ host: "127.0.0.1", port }], requestTimeout: 600_000, advancedConfiguration: { connectionTimeout: 600_000 } };
        const redis = await GlideClient.createClient(configuration);
        t.after(() => redis.close());
        return [glide(redis, configuration), (...args) => redis.customCommand(args)];
    },
    async Bun(t, { port }) {
        const child = start(bun(), [stored("bun-client.js"), `redis://127.0.0.1:${port}`], { stdio: ["ignore", "pipe", "inherit", "ipc"] });
        t.after(() => stop(child));
        const [[{ node }], calls] = [await once(child, "message"), []];
        child.on("message", ({ id, reply, error }) => (error ? calls[id].reject(new Error(error)) : calls[id].resolve(reply)));
        const call = (sender, args) => new Promise((resolve, reject) => child.send({ id: calls.push({ resolve, reject }) - 1, sender, args }, () => {}));
        return [{ ...node, send: (args) => call("lock", args) }, (...args) => call("application", args)];
    },
};

async function checkLatePacket(t, adapter, way, step, isBusy) {
    const balancer = await startBalancer(t);
    const [[node, send], other] = [await adapter(t, balancer), await connect(t, primary, { db: 2 })];
    const [name, visits, balance] = ["lock", "visits", "balance"].map((key) => `${key} of ${t.name}`);
    await send("select", "2");
    await send("watch", balance);
    await other.incr(balance);
    let late;
    const delayBefore = (it) => it === step && (late = Promise.all([balancer.delay(way), isBusy && send("incr", visits)]));
    delayBefore("acquire");
    const lock = await new Redlatch([node], { nodeTimeout: 600_000, acceptOtherNodes: true }).tryAcquire(name, DAY);
    assert.equal(await other.exists(name), 1);
    delayBefore("extend");
    await lock.extend();
    delayBefore("release");
    await lock.release();
    await late;
    await send("multi");
    assert.equal(await send("exec"), null, "the WATCH has ended");
    assert.deepEqual(await other.mget(name, visits), [null, isBusy ? "1" : null]);
    assert.equal(balancer.accepted(), 1);
}

describe("a late packet harms neither the lock nor the application", { concurrency: 12 }, () => {
    for (const [client, adapter] of Object.entries(adapters))
        for (const way of ["request", "answer"])
            for (const step of ["acquire", "extend", "release"])
                for (const isBusy of [false, true])
                    test(`the ${way} of ${step} with ${client}${isBusy ? ", behind a command" : ""}`, (t) => checkLatePacket(t, adapter, way, step, isBusy));
});

test("a subscription of node-redis that ends while it connects leaves no connection", async (t) => {
    const balancer = await startBalancer(t);
    const [[node], subscription] = [await adapters["node-redis"](t, balancer), new AbortController()];
    node.subscribe("channel", () => {}, subscription).catch(() => {});
    subscription.abort();
    await until("it has been opened and closed", () => balancer.accepted() === 2 && balancer.open() === 1);
});

test("a client finds the scripts that are loaded while it runs", async () => {
    let isLoaded = false;
    const send = async ([command, , , ...rest]) => {
        if (command === "EVAL") throw new Error("NOPERM no right to the 'eval' command");
        if (!isLoaded) throw new Error("NOSCRIPT");
        return rest.length > 5 ? [1, 1] : [1];
    };
    const redlatch = new Redlatch([{ send, prefersHashes: true }], { acceptOtherNodes: true });
    await assert.rejects(redlatch.using("job", DAY, assert.fail), /run `redlatch load-scripts`/);
    isLoaded = true;
    assert.equal(await redlatch.using("job", DAY, () => "ran"), "ran");
});

test("errors name the node, the holder and a refused login, and show no password", async (t) => {
    const [node] = await adapters["node-redis"](t, primary);
    const holder = new Redlatch([node], patience);
    await announce(holder, "worker-7");
    await holder.acquire("named", DAY);
    await assert.rejects(new Redlatch([node], patience).acquire("named", DAY, { wait: 100 }), /locked by worker-7 .*127\.0\.0\.1:\d+ rejected/);
    const redis = new Redis({ port: primary.port, username: "nobody", password: "sesame" }).on("error", () => {});
    t.after(() => redis.disconnect());
    await assert.rejects(new Redlatch([ioredis(redis)]).acquire("a", DAY, { wait: DAY }), { isDenied: true, message: /WRONGPASS/ });
    const refused = createClient({ url: `redis://nobody:sesame@127.0.0.1:${primary.port}` }).on("error", () => {});
    refused.connect().catch(() => {});
    t.after(() => refused.destroy());
    const refusing = nodeRedis(refused);
    await once(refused, "error");
    await assert.rejects(new Redlatch([refusing]).acquire("a", DAY, { wait: DAY }), { isDenied: true });
    const error = await new Redlock([redis], { retryCount: 0 }).acquire(["a"], DAY).catch((error) => error);
    await Promise.all(error.attempts);
    assert.doesNotMatch(inspect(error, { depth: null, showHidden: true }), /sesame/);
});

test("the last words of a server are quoted, and are no refused login", async (t) => {
    const port = await serve(t, (socket) => socket.resume().end("-ERR max number of clients reached\r\n"));
    for (const password of [undefined, "sesame"]) {
        const redis = new Redis({ port, host: "127.0.0.1", password, retryStrategy: () => DAY }).on("error", () => {});
        t.after(() => redis.disconnect());
        const redlatch = new Redlatch([ioredis(redis)], patience);
        await new Promise((resolve) => redis.once("close", resolve));
        await assert.rejects(redlatch.tryAcquire("a", DAY), (error) => /raise `maxclients`/.test(error.message) && !error.isDenied);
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
