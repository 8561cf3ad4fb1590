// Queues on the nodes, and the line of one client's calls.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { GlideClient } from "@valkey/valkey-glide";
import { ContendedError, Redlatch, Semaphore, glide, ioredis, isDone, once, runOnce } from "redlatch";
import Redlock from "redlatch/redlock";
import { FakeRedlatch } from "redlatch/testing";
import NodeRedlock from "redlock";
import { taken, untilAll, useServers } from "../../../../tests/kit/fleet.js";
import { run, until } from "../../../../tests/kit/processes.js";
import { block, useVirtualTime } from "../../../../tests/kit/time.js";
import { bun } from "../../../../tests/kit/tools.js";
import { stored } from "./installed.js";

useVirtualTime();

const DAY = 86_400_000;
const patience = { nodeTimeout: 20_000, wait: 120_000 };

const client = (redis = connect()) => new Redlatch(redis.map((one) => ioredis(one)));
const queued = (nodes, name) => untilAll(nodes, ["ZCOUNT", `redlatch:queue:{${name}}`, 0, "(inf"], 1);

const servers = await useServers(3, ["--user", "deaf", "on", ">secret", "~*", "+@all", "-subscribe"]);
const connect = (options) => servers.map((server) => server.connect(options));

/** Runs a program that waits for a lock with this kind of client. Returns its output. */
async function runWaiter(kind, { breaksConnection }) {
    const [{ client: redis, port }] = servers;
    const lock = await client([servers[0].connect()]).acquire(kind, DAY, patience);
    await redis.script("FLUSH");
    const runtime = kind === "bun" ? bun() : process.execPath;
    const waiter = run(runtime, [stored("waiter.js"), kind, `${port}`]);

    const listens = async () => (await redis.pubsub("CHANNELS")).length === 1;
    await queued([servers[0]], kind);
    await until("it listens", listens);
    if (breaksConnection) {
        assert.equal(await redis.client("KILL", "TYPE", "pubsub"), 1);
        await until("it listens again", listens);
    }

    await lock.release();
    const { code, log } = await waiter;
    assert.equal(code, 0, log);
    return log;
}

for (const kind of ["ioredis-4", "ioredis-5", "ioredis", "redis-4", "redis-5", "redis", "glide-1", "@valkey/valkey-glide", "bun", "resp"]) {
    test(`a waiter with ${kind} is notified, also after its connection broke, and its process ends quietly`, async () => {
        let log = await runWaiter(kind, { breaksConnection: true });
        // GLIDE logs the broken connection if it tries to resubscribe before it has reconnected.
        if (kind.includes("glide")) {
            assert.match(log, /^held$/m);
            log = await runWaiter(kind, { breaksConnection: false });
        }
        assert.equal(log, "held\n");
    });
}

test("a user who may not subscribe polls", async () => {
    const lock = await client().acquire("deaf", DAY, patience);
    const waiting = client(connect({ username: "deaf", password: "secret" })).acquire("deaf", DAY, patience);
    await until("it has tried", async () => (await servers[0].client.acl("LOG")).length > 0);
    await lock.release();
    await (await waiting).release();
});

test("a user of GLIDE who may not subscribe polls, and does not flood the server", async (t) => {
    const [{ client: redis, port }] = servers;
    const credentials = { username: "deaf", password: "secret" };
    const configuration = { addresses: [{ host: "127.0.0.1", port }], credentials, requestTimeout: 20_000 };
    const valkey = await GlideClient.createClient(configuration);
    t.after(() => valkey.close());
    const count = async (pattern) => Number(pattern.exec(await redis.info("commandstats"))?.[1] ?? 0);
    const rejected = () => count(/cmdstat_subscribe:.*rejected_calls=(\d+)/);
    const scripts = () => count(/cmdstat_evalsha:calls=(\d+)/);
    const lock = await client([servers[0].connect()]).acquire("flood", DAY, patience);
    const earlier = await rejected();
    const waiting = new Redlatch([glide(valkey, configuration)]).acquire("flood", DAY, patience);
    await until("it has tried", async () => (await rejected()) > earlier);
    const polls = await scripts();
    await until("it has polled", async () => (await scripts()) >= polls + 3);
    await lock.release();
    await (await waiting).release();
    const sent = (await rejected()) - earlier;
    assert.ok(sent < 100, `${sent} commands`);
});

for (const queues of [true, false]) {
    test(`a thousand calls get a lock in their order, for a few commands each (queues: ${queues})`, async () => {
        let commands = 0;
        const nodes = connect().map((redis) => {
            const { send, subscribe } = ioredis(redis);
            return { send: (args) => ((commands += 1), send(args)), ...(queues && { subscribe }) };
        });
        const [redlatch, order] = [new Redlatch(nodes), []];
        const numbers = [...Array(1000).keys()];
        await Promise.all(numbers.map((number) => redlatch.using("crowd", DAY, patience, async () => order.push(await sleep(1, number)))));
        assert.deepEqual(order, numbers);
        assert.ok(commands < 1000 * 3 * 10, `${commands} commands`);
    });
}

test("a call behind another one keeps its own wait and its signal", async () => {
    const redlatch = client();
    const lock = await redlatch.acquire("line", DAY, patience);
    const first = redlatch.acquire("line", DAY, patience);
    await assert.rejects(redlatch.acquire("line", DAY, { ...patience, wait: 20 }), ContendedError);
    await assert.rejects(redlatch.acquire("line", DAY, { ...patience, signal: AbortSignal.timeout(20) }), { name: "TimeoutError" });
    await lock.release();
    await (await first).release();
});

test("no command follows `using`, so that clients can quit", async () => {
    const redis = connect();
    const redlatch = client(redis);
    await Promise.all(redis.map((one) => one.ping()));
    // Its yes comes after the release.
    servers[2].process.kill("SIGSTOP");
    const locks = await Promise.all(Array.from({ length: 500 }, (_, number) => redlatch.using(`quit ${number}`, DAY, patience, (_, lock) => lock)));
    let late = 0;
    for (const one of redis) one.call = async () => [Math.min((late += 1), 1)];
    const quit = Promise.all(redis.map((one) => one.quit()));
    servers[2].process.kill("SIGCONT");
    assert.deepEqual(await quit, ["OK", "OK", "OK"]);
    await Promise.all(locks.map((lock) => lock.settled));
    assert.deepEqual([late, await servers[2].client.keys("quit *")], [0, []]);
});

test("nor does one follow if a slow node confirms a place in its queue only then", async () => {
    const redis = connect();
    const redlatch = client(redis);
    await (await redlatch.using("slow", DAY, patience, (_, lock) => lock)).settled;
    const holder = await client().acquire("slow", DAY, patience);
    await taken(servers, "slow");
    // The slow node must reject each attempt, also if it runs the holder's release first.
    await servers[2].client.set("slow", "of another program", "PX", DAY);
    servers[2].process.kill("SIGSTOP");
    const waiting = redlatch.using("slow", DAY, patience, (_, lock) => lock);
    await queued(servers.slice(0, 2), "slow");
    await holder.release();
    const lock = await waiting;
    const late = [];
    redis[2].call = async (...args) => (late.push(args), [1]);
    servers[2].process.kill("SIGCONT");
    await lock.settled;
    assert.deepEqual(late, []);
});

for (const Library of [NodeRedlock, Redlock]) {
    const name = Library === Redlock ? "the drop-in" : "node-redlock";
    test(`${name} makes retryCount + 1 attempts when the votes are split`, async () => {
        for (const { client } of servers.slice(1)) await client.set(name, "another");
        const error = await new Library(connect(), { retryCount: 10, retryDelay: 5, retryJitter: 0 }).acquire([name], DAY).catch((error) => error);
        assert.equal(error.attempts.length, 11);
    });

    test(`${name} counts an attempt that begins together with the release of a late yes`, async () => {
        for (const { client } of servers.slice(1)) await client.set(`late ${name}`, "another");
        const redis = connect();
        // Its answers come after those of the others, and when the next attempt is due.
        for (const method of ["call", "evalsha"]) {
            const send = redis[0][method].bind(redis[0]);
            redis[0][method] = (...args) => send(...args).finally(async () => (await new Promise((resolve) => setTimeout(resolve, 10)), block(40)));
        }
        const error = await new Library(redis, { retryCount: 5, retryDelay: 30, retryJitter: 0 }).acquire([`late ${name}`], DAY).catch((error) => error);
        assert.equal(error.attempts.length, 6);
    });

    test(`${name} locks for a week, a year and for ever`, async () => {
        for (const duration of [7 * DAY, 365 * DAY, Number.MAX_SAFE_INTEGER]) {
            const lock = await new Library([servers[0].connect()]).acquire(["long"], duration);
            assert.ok((await servers[0].client.pttl("long")) > Math.min(duration, 36_500 * DAY) - DAY);
            await (await lock.extend(duration)).release();
        }
    });
}

test("the test double runs jobs and semaphores, and its locks expire by fake timers", async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
    const redlatch = new FakeRedlatch();
    const job = () => once(redlatch, "job", 1, DAY, () => "ran");
    assert.deepEqual([await job(), await job(), await isDone(redlatch, "job", 1)], ["ran", null, true]);
    const permits = new Semaphore(redlatch, "permits", 1);
    const first = await permits.acquire(1000);
    await assert.rejects(permits.tryAcquire(1000), ContendedError);
    t.mock.timers.tick(5000);
    assert.equal((await first.lost).loss, "expired");
    assert.ok((await permits.acquire(1000)).fence > first.fence);
});

test("with frozen timers, the test double claims a job, and ends the calls that would wait", async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
    const warning = t.mock.method(process, "emitWarning", () => {});
    const [redlatch, wait] = [new FakeRedlatch(), { wait: 60_000 }];
    // Only the lock of a winner outlasts its `keep`, by the time of its claim.
    assert.equal(await once(redlatch, "job", 1, DAY, async () => (await redlatch.inspect("job@1")).remaining), DAY + 5000);
    const [failing, rival] = [() => Promise.reject(new Error("failed")), assert.fail].map((work) => runOnce(redlatch, "job", 4, DAY, work));
    await assert.rejects(failing, /failed/);
    assert.equal((await rival).state, "running");
    await redlatch.acquire("job@5", 1000);
    assert.equal((await runOnce(redlatch, "job", 5, DAY, assert.fail)).state, "running");
    redlatch.contend("permits#1");
    await assert.rejects(new Semaphore(redlatch, "permits", 1).acquire(DAY, wait), ContendedError);
    for (const ticks of [3, 6, 9]) {
        const begun = once(redlatch, "ticks", ticks, DAY, () => "ran");
        for (let tick = 0; tick < ticks; tick += 1) await null;
        redlatch.fail();
        assert.equal(await begun, "ran");
        redlatch.reset();
    }
    assert.equal(await once(redlatch, "job", 2, DAY, () => (redlatch.fail(), "ran")), "ran");
    assert.match(warning.mock.calls.at(-1).arguments[0], /too few nodes have confirmed.* expires; [^;]+: \S/);
    for (const options of [{}, wait]) await assert.rejects(once(redlatch, "job", 3, DAY, options, assert.fail), { name: "NoQuorumError" });
});

for (const options of [{}, { keyPrefix: "lock:", restartGuard: DAY, recoverAfter: 30_000 }, { keyPrefix: "lock:", plain: true }]) {
    test(`the test double obeys its test with the options ${JSON.stringify(options)}`, async () => {
        const redlatch = new FakeRedlatch(options);
        redlatch.contend("a");
        await assert.rejects(redlatch.acquire("a", DAY, { wait: DAY }), ContendedError);
        redlatch.free("a");
        await assert.rejects(redlatch.using("a", DAY, () => redlatch.lose("a")), { name: "LostError" });
        assert.equal(await new Semaphore(redlatch, "a", 2).using(DAY, () => "held"), "held");
        const states = [];
        for (const step of ["startJob", "finishJob", "forgetJob"]) {
            redlatch[step]("job", 1);
            states.push((await runOnce(redlatch, "job", 1, DAY, () => {})).state);
        }
        assert.deepEqual(states, ["running", "done", "ran"]);
        assert.equal(await isDone(redlatch, "job", 1), true);
    });
}

test("a subclass of the client may have fields of one letter", () => {
    const client = new FakeRedlatch();
    assert.deepEqual([..."abcdefghijklmnopqrstuvwxyz"].filter((name) => name in client || name.toUpperCase() in client), []);
});

test("the test double checks its options, and follows their clock", async () => {
    assert.throws(() => new FakeRedlatch({ prefix: "lock:" }), /no option `prefix`/);
    let now = Date.now();
    const redlatch = new FakeRedlatch({ keyPrefix: "{app}:", restartGuard: DAY, clock: { date: () => now, performance: () => now } });
    await assert.rejects(redlatch.acquire("a", 2 * DAY), { name: "InvalidRequestError" });
    await redlatch.acquire(["a", "b"], DAY);
    now += 2 * DAY;
    await redlatch.tryAcquire("a", DAY);
});

for (const [kind, create] of Object.entries({ "real nodes": client, "the fake": () => new FakeRedlatch() })) {
    test(`readers share a lock on ${kind}, between the fences of two writers`, async () => {
        const [redlatch, shared] = [create(), { ...patience, shared: true }];
        const write = () => redlatch.using("db", DAY, patience, (_, lock) => lock.fence);
        const before = await write();
        const readers = await Promise.all([1, 2].map(() => redlatch.acquire("db", DAY, shared)));
        for (const reader of readers) {
            assert.ok((await reader.check()) > 0);
            assert.equal((await redlatch.inspect("db")).shared, true);
            await assert.rejects(redlatch.tryAcquire("db", DAY, patience), ContendedError);
            await reader.extend();
            await reader.release();
        }
        const after = await write();
        assert.ok(readers.every(({ fence }) => before <= fence && fence < after));
        await assert.rejects(redlatch.acquire(["{a}1", "{a}2"], DAY, shared), /one resource/);
        await assert.rejects(new Semaphore(redlatch, "db", 2).acquire(DAY, shared), /cannot be shared/);
        await assert.rejects(once(redlatch, "db", 1, DAY, shared, () => {}), /cannot be shared/);
    });
}
