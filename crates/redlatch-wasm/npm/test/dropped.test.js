// Locks that the program leaves to expire.
import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { test } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Redlatch, Semaphore, adopt, handOver, ioredis } from "redlatch";
import Redlock, { Lock } from "redlatch/redlock";
import { useServers } from "../../../../tests/kit/fleet.js";
import { until } from "../../../../tests/kit/processes.js";
import { block, useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime();
setFlagsFromString("--expose-gc");
const gc = runInNewContext("gc");

const HOUR = 3_600_000;
const [server] = await useServers(1);
const redis = server.connect();
const patience = { nodeTimeout: 20_000 };
const redlatch = new Redlatch([ioredis(redis)], patience);
const dropIn = new Redlock([redis], patience);

const events = [];
for (const event of ["acquired", "released", "lost"]) {
    subscribe(`redlatch:${event}`, ({ resources }) => events.push([resources[0], event]));
}
const eventsOf = (name) => events.filter(([resource]) => resource === name).map(([, event]) => event);

/** Returns a weak reference to the client's state of a lock, or else to its statistics. */
const stateOf = (lock) => new WeakRef(lock.hold ?? lock.attempts);

/** Collects garbage until a lock that was dropped just now has been freed. */
async function collect() {
    await untilFreed(await redlatch.acquire(`canary ${events.length}`, HOUR).then(stateOf));
}

function untilFreed(state, step = () => {}) {
    return until("the lock is freed", async () => {
        await step();
        gc();
        return state.deref() === undefined;
    });
}

const kinds = {
    acquire: (name) => redlatch.acquire(name, HOUR),
    "tryAcquire with a short ttl": (name) => redlatch.tryAcquire(name, 50_000),
    "a permit": (name) => new Semaphore(redlatch, name, 1).acquire(HOUR),
    "an adopted lock": async (name) => adopt(redlatch, handOver(await redlatch.acquire(name, HOUR))),
    "the drop-in": (name) => dropIn.acquire([name], HOUR),
    "the drop-in after an extension": async (name) => (await dropIn.acquire([name], HOUR)).extend(2 * HOUR),
};

for (const [kind, acquire] of Object.entries(kinds)) {
    test(`a dropped lock is freed and counts as released, and its key stays: ${kind}`, async () => {
        const [state, key] = await acquire(kind).then((lock) => [stateOf(lock), lock.resources[0]]);
        await untilFreed(state);

        assert.ok((await redis.pttl(key)) > 0);
        const count = (event) => eventsOf(key).filter((it) => it === event).length;
        assert.deepEqual([count("released"), count("lost")], [count("acquired"), 0]);
    });
}

test("a lock that the program can reach is not freed", async () => {
    const lock = await redlatch.acquire("kept", HOUR);
    const extended = await dropIn.acquire(["extended"], HOUR).then((first) => first.extend(HOUR));
    await collect();

    assert.deepEqual([eventsOf("kept"), eventsOf("extended")], [["acquired"], ["acquired"]]);
    await Promise.all([lock.release(), extended.release()]);
    assert.equal(await redis.exists("kept", "extended"), 0);
});

test("the drop-in releases a rebuilt lock after the original was freed", async () => {
    const [state, value] = await dropIn.acquire(["rebuilt"], HOUR).then((lock) => [stateOf(lock), lock.value]);
    await untilFreed(state);

    await new Lock(dropIn, ["rebuilt"], value, [], 0).release();
    assert.equal(await redis.exists("rebuilt"), 0);
});

for (const call of ["check", "extend"]) {
    test(`${call} succeeds as the last use of a lock, which is freed afterwards`, async () => {
        let gate;
        const send = async (args) => (await gate, redis.call(...args));
        const { promise, resolve } = withResolvers();
        const [state, result] = await new Redlatch([{ send }], patience).acquire(call, HOUR).then((lock) => {
            gate = promise;
            return [stateOf(lock), lock[call]()];
        });
        await collect();

        resolve();
        assert.notEqual(await result, 0);
        await untilFreed(state);
    });
}

test("a dropped lock is still renewed, and still reports its loss", async () => {
    const lost = await redlatch.acquire("watched", 60_000).then((lock) => [lock.lost]);
    await redlatch.acquire("renewed", 90_000, { renewUpTo: 100_000 }).then(() => {});
    await collect();

    block(61_000);
    assert.equal((await lost[0]).loss, "expired");
    await until("the lock is renewed", async () => (await redis.pttl("renewed")) > 30_000);

    block(HOUR);
    await until("the lock has ended", () => eventsOf("renewed").includes("lost"));
});

test("in a Worker, a later call frees a dropped lock", async (t) => {
    const { setTimeout } = globalThis;
    globalThis.WebSocketPair = undefined;
    t.after(() => delete globalThis.WebSocketPair);
    const client = new Redlatch([{ send: (args) => redis.call(...args) }], patience);

    // Cloudflare cancels the lock's timer when its request ends.
    globalThis.setTimeout = () => undefined;
    const state = await client.acquire("in a Worker", HOUR).then(stateOf);
    globalThis.setTimeout = setTimeout;

    await untilFreed(state, () => client.using("later", HOUR, () => {}));
    assert.deepEqual(eventsOf("in a Worker"), ["acquired", "released"]);
    assert.equal(await redis.exists("in a Worker"), 1);
});

function withResolvers() {
    let resolve;
    return { promise: new Promise((done) => (resolve = done)), resolve };
}
