// What people use locks for, on real servers, as far as the conformance table cannot say it.
import assert from "node:assert/strict";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { ContendedError, InvalidRequestError, LostError, Redlatch, Semaphore, announce, holder, ioredis, lead, once, revoke } from "redlatch";
import { FakeRedlatch } from "redlatch/testing";
import { taken, useServers } from "../../../../tests/kit/fleet.js";
import { rejection, until } from "../../../../tests/kit/processes.js";
import { block, freezeTime, useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime();

const TTL = 60_000;
const patience = { nodeTimeout: 20_000 };

const servers = await useServers(3);
const client = () => new Redlatch(servers.map((server) => ioredis(server.connect())));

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

test("an impossible number of permits is refused, and another client's number is reported", async () => {
    for (const impossible of [0, 1.5, 101]) assert.throws(() => new Semaphore(client(), "imports", impossible), InvalidRequestError);
    const reported = [];
    subscribe("redlatch:other-permits", (message) => reported.push(message));
    await (await new Semaphore(client(), "imports", 3).acquire(TTL, patience)).release();
    await until("it is written", async () => (await servers[0].client.get("imports#permits")) === "3");
    await (await new Semaphore(client(), "imports", 4).acquire(TTL, patience)).release();
    await until("it is reported", () => reported.length > 0);
    assert.deepEqual(reported[0], { semaphore: "imports", ours: 4, theirs: 3 });
});

test("neither a check nor the mark of a job counts a node on probation", async () => {
    // The first renewal repairs the last node. The second node then loses the key.
    const loseTwo = async (key) => {
        await taken(servers, key);
        await servers[2].client.del(key);
        await taken(servers, key);
        await servers[1].client.del(key);
    };

    const lock = await client().acquire("checked", 15_000, { renewUpTo: 10 * TTL });
    await loseTwo("checked");
    assert.equal(await lock.check(), 0);

    await assert.rejects(once(client(), "marked", 1, TTL, () => loseTwo("marked@1")), LostError);
});

/** Collects the `degraded` events of one lock until the test ends. */
function degradedEvents(t, name) {
    const events = [];
    const note = ({ resources, nodes, locks }) => resources[0] === name && events.push({ nodes, locks });
    subscribe("redlatch:degraded", note);
    t.after(() => unsubscribe("redlatch:degraded", note));
    return events;
}

test("a lock is degraded until its node has passed its probation, which errors name", async (t) => {
    const events = degradedEvents(t, "leader");
    const connections = servers.map((server) => server.connect());
    const redlatch = new Redlatch(connections.map((connection) => ioredis(connection)));
    const lock = await redlatch.acquire("leader", 9000, { renewUpTo: 10 * TTL });
    await taken(servers, "leader");

    await servers[0].client.del("leader");
    await until("it votes again", () => events.length === 2);
    await servers[2].client.del("leader");
    await until("it is on probation", () => events.length === 3);
    connections[1].disconnect();
    const error = await rejection(lock.extend());
    await lock.release();

    assert.equal(error.name, "AtRiskError");
    assert.deepEqual(error.votes.slice(1).map(({ vote }) => vote), ["failed", "quarantined"]);
    assert.equal(error.votes[2].isOnProbation, true);
    assert.match(error.message, /is on probation/);
    const [first, , last] = error.votes.map(({ node }) => ({ nodes: [node], locks: 1 }));
    const none = { nodes: [], locks: 0 };
    assert.deepEqual(events, [first, none, last, none]);
});

test("a reply that waits for a blocked event loop does not degrade its lock", async (t) => {
    const events = degradedEvents(t, "busy");
    const fence = 1_790_000_000_000_000;
    const slow = Promise.withResolvers();
    const nodeThatReplies = (...replies) => ({ send: async () => replies.shift() ?? [1] });
    const nodes = [[1, fence], [1, fence], slow.promise].map((reply) => nodeThatReplies(reply));
    const lock = await new Redlatch(nodes, { acceptOtherNodes: true }).acquire("busy", TTL);

    // The lock's timer fires before the reply is read.
    block(5000);
    await new Promise((resolve) => setTimeout(resolve, 10));
    slow.resolve([1, fence]);
    await new Promise((resolve) => setTimeout(resolve, 3000));
    await lock.release();
    assert.deepEqual(events, []);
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
    freezeTime(t);
    const [redlatch, controller] = [new FakeRedlatch(), new AbortController()];
    redlatch.contend("role");
    const done = lead(redlatch, "role", TTL, { wait: 0, signal: controller.signal }, assert.fail);
    // One that spins never lets this run.
    await new Promise(setImmediate);
    controller.abort();
    assert.equal(await done, undefined);
});
