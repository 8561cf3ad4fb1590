// What people use locks for, on real servers.
import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { getEventListeners } from "node:events";
import { after, before, test } from "node:test";
import { Redis } from "ioredis";
import { ContendedError, InvalidRequestError, LostError, Redlatch, Semaphore, announce, holder, ioredis, isDone, lead, once, revoke } from "redlatch";
import { FakeRedlatch } from "redlatch/testing";
import { startRedis } from "./lib/fleet.js";
import { port, stop, until } from "./lib/processes.js";
import { useVirtualTime } from "./lib/time.js";

useVirtualTime();

const TTL = 60_000;
const patience = { nodeTimeout: 20_000 };
const servers = [];
const clients = [];

function client() {
    const redis = servers.map((server) => new Redis({ host: "127.0.0.1", port: server.port }));
    clients.push(...redis);
    return new Redlatch(redis.map((one) => ioredis(one)));
}

before(async () => {
    for (let index = 0; index < 3; index += 1) servers.push(await startRedis(await port()));
});

after(async () => {
    for (const redis of clients) redis.disconnect();
    for (const server of servers) {
        server.client.disconnect();
        await stop(server.process);
    }
});

test("one of many replicas runs a job, and another one after an error", async () => {
    const replicas = Array.from({ length: 5 }, client);
    let runs = 0;
    await assert.rejects(once(replicas[0], "job", "monday", TTL, patience, () => Promise.reject(new Error("out of paper"))), /out of paper/);
    const outputs = await Promise.all(replicas.map((redlatch) => once(redlatch, "job", "monday", TTL, patience, () => (runs += 1))));
    assert.deepEqual(outputs.filter((output) => output !== null), [1]);
    assert.equal(await once(client(), "job", "monday", TTL, patience, () => "again"), null);
    assert.equal(await once(client(), "job", "tuesday", TTL, patience, () => "next"), "next");
    await assert.rejects(once(client(), "job", 3, TTL, { wait: TTL }, () => {}), InvalidRequestError);
});

test("a run is the same on all replicas when a date or a number names it", async () => {
    const date = new Date(1_800_000_000_000);
    assert.equal(await once(client(), "report", date, TTL, patience, () => "done"), "done");
    // What another replica makes of the same time, whatever its time zone.
    assert.equal(await once(client(), "report", date.toISOString(), TTL, patience, () => "again"), null);
    for (const run of [undefined, null, NaN, new Date(NaN), {}]) {
        await assert.rejects(once(client(), "report", run, TTL, patience, () => {}), InvalidRequestError);
    }
});

test("no listener stays on a signal after a wait", async () => {
    const { signal } = new AbortController();
    const permits = new Semaphore(client(), "printers", 1);
    const taken = await permits.acquire(TTL, patience);
    let warning;
    process.once("warning", (each) => (warning = each));
    const waiting = Promise.allSettled(Array.from({ length: 12 }, () => permits.acquire(TTL, { ...patience, wait: 300, signal })));
    assert.ok(getEventListeners(signal, "abort").length <= 1);
    for (const { status } of await waiting) assert.equal(status, "rejected");
    assert.equal(getEventListeners(signal, "abort").length, 0);
    assert.equal(warning, undefined);
    await taken.release();
});

test("the next candidate leads when the leader stops or loses its lock", async () => {
    const terms = [];
    const candidate = (name) => {
        const controller = new AbortController();
        const work = (signal, lock) => {
            terms.push([name, lock.fence]);
            return new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
        };
        // Extensions come soon enough to notice a loss.
        const done = lead(client(), "role", 3000, { ...patience, signal: controller.signal }, work);
        return { controller, done };
    };
    const first = candidate("first");
    await until("the first leads", () => terms.length === 1);
    const second = candidate("second");
    assert.equal(await revoke(client(), "role", { now: true }), true);
    await until("somebody leads again", () => terms.length === 2);
    const [leader, other] = terms[1][0] === "first" ? [first, second] : [second, first];
    leader.controller.abort();
    assert.equal(await leader.done, undefined);
    await until("the other one leads", () => terms.length === 3);
    other.controller.abort();
    assert.equal(await other.done, undefined);
    assert.ok(terms[0][1] < terms[1][1] && terms[1][1] < terms[2][1], `${terms}`);
    assert.equal(await lead(client(), "role", TTL, patience, () => "done"), "done");
    await assert.rejects(lead(client(), "role", TTL, patience, () => Promise.reject(new Error("its own"))), /its own/);
});

test("a semaphore lets so many in, and everybody in the end", async () => {
    let [inside, most] = [0, 0];
    const work = async () => {
        most = Math.max(most, (inside += 1));
        await new Promise((resolve) => setImmediate(resolve));
        inside -= 1;
    };
    const jobs = Array.from({ length: 8 }, () => new Semaphore(client(), "exports", 2).using(TTL, { ...patience, wait: TTL }, work));
    await Promise.all(jobs);
    assert.ok(most >= 1 && most <= 2, `${most}`);
    const semaphore = new Semaphore(client(), "exports", 2);
    const permits = [await semaphore.acquire(TTL, patience), await semaphore.acquire(TTL, patience)];
    await assert.rejects(semaphore.tryAcquire(TTL, patience), ContendedError);
    await Promise.all(permits.map((permit) => permit.release()));
    for (const impossible of [0, 1.5, 101]) assert.throws(() => new Semaphore(client(), "exports", impossible), InvalidRequestError);
});

test("another number of permits is reported", async () => {
    const reported = [];
    subscribe("redlatch:other-permits", (message) => reported.push(message));
    await (await new Semaphore(client(), "imports", 3).acquire(TTL, patience)).release();
    await until("it is written", async () => (await servers[0].client.get("imports#permits")) === "3");
    await (await new Semaphore(client(), "imports", 4).acquire(TTL, patience)).release();
    await until("it is reported", () => reported.length > 0);
    assert.deepEqual(reported[0], { semaphore: "imports", ours: 4, theirs: 3 });
});

test("a client that has told its name is known as the holder, until its lock is revoked", async () => {
    const [redlatch, operator] = [client(), client()];
    assert.equal(await holder(operator, "report"), undefined);
    assert.equal(await revoke(operator, "report"), false);
    const lock = await redlatch.acquire("report", TTL, patience);
    assert.equal(await holder(operator, "report"), undefined);
    await announce(redlatch, "worker-7");
    const { name, since } = await holder(operator, "report");
    assert.equal(name, "worker-7");
    assert.ok(Math.abs(since - Date.now()) < TTL);
    assert.equal(await revoke(operator, "report"), true);
    await assert.rejects(operator.tryAcquire("report", TTL, patience), ContendedError);
    await assert.rejects(lock.extend(), (error) => error instanceof LostError && error.loss === "gone");
    assert.equal(await revoke(operator, "report", { now: true }), true);
    const next = await operator.tryAcquire("report", TTL, patience);
    assert.ok(next.fence > lock.fence);
    await next.release();
});

test("a job that is done differs from one that runs, and ends the wait", async () => {
    const [redlatch, day] = [client(), 86_400_000];
    const ask = () => isDone(redlatch, "hook", 7);
    assert.equal(await once(redlatch, "hook", 7, day, patience, ask), false);
    assert.equal(await ask(), true);
    assert.equal(await once(client(), "hook", 7, day, { ...patience, wait: day / 2 }, ask), null);
});

test("a job that returns because its signal has aborted is not done", async () => {
    const controller = new AbortController();
    const stopped = once(client(), "stopped", 1, TTL, { ...patience, signal: controller.signal }, () => controller.abort(new Error("a deploy")));
    await assert.rejects(stopped, /a deploy/);
    assert.equal(await once(client(), "stopped", 1, TTL, patience, () => "ran"), "ran");
});

test("what `waitUntil` returns does not matter", async () => {
    const background = [];
    const options = { ...patience, releaseInBackground: true, waitUntil: (work) => background.push(work) };
    assert.equal(await once(client(), "pushed", 1, TTL, options, () => "ran"), "ran");
    await Promise.all(background);
});

test("a candidate whose attempts end at once pauses between them", async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const [redlatch, controller] = [new FakeRedlatch(), new AbortController()];
    redlatch.contend("role");
    const done = lead(redlatch, "role", TTL, { wait: 0, signal: controller.signal }, assert.fail);
    // One that spins never lets this run.
    await new Promise(setImmediate);
    controller.abort();
    assert.equal(await done, undefined);
});
