// Many commands at one moment, and a process that is too busy to read the answers in time.
import assert from "node:assert/strict";
import crypto from "node:crypto";
import { test } from "node:test";
import { Redlatch, UnconfirmedError, ioredis } from "redlatch";
import Redlock from "redlatch/redlock";
import { useServers } from "../../../../tests/kit/fleet.js";
import { run, until } from "../../../../tests/kit/processes.js";
import "./installed.js";

const DAY = 86_400_000;

const [server] = await useServers(1);

const endings = {
    "`process.exit`": "releaseAll(); process.exit(0);",
    "the end of a listener for `exit`": 'process.on("exit", releaseAll); process.exit(0);',
    "a signal that the process sends itself": 'releaseAll(); process.kill(process.pid, "SIGTERM");',
    "`process.exit`, in a batch of `using`,": "open(); while (locks.at(-1).isValid) await undefined; process.exit(0);",
};

for (const [ending, code] of Object.entries(endings)) {
    // A signal gives the process no chance to send what it has held back.
    const count = ending.includes("signal") ? 8 : 100;
    test(`${count} releases just before ${ending} are each written`, async () => {
        await server.client.flushall();
        const { log } = await run(process.execPath, ["--input-type=module", "-e", `
            import { Redis } from "ioredis";
            import { Redlatch, ioredis } from "redlatch";
            const redis = new Redis(${server.port}, "127.0.0.1");
            const redlatch = new Redlatch([ioredis(redis)], { acceptOtherNodes: true });
            let open;
            const gate = new Promise((resolve) => (open = resolve));
            const acquire = (name) => redlatch.acquire(name, ${DAY}, { nodeTimeout: 30_000 });
            const use = (name) => new Promise((held) => redlatch.using(name, ${DAY}, { nodeTimeout: 30_000 }, (_, lock) => (held(lock), gate)));
            const take = ${ending.includes("using") ? "use" : "acquire"};
            // The node gets to know the scripts.
            await (await acquire("first")).release();
            const locks = await Promise.all(Array.from({ length: ${count} }, (_, index) => take("exit:" + index)));
            // Redis drops what it has not read yet if it cannot answer a client that is gone.
            await new Promise((resolve) => redis.stream.write("CLIENT REPLY OFF\\r\\n", resolve));
            const releaseAll = () => locks.forEach((lock) => lock.release());
            ${code}
        `]);
        assert.equal(log, "");
        await until("all keys are gone", async () => (await server.client.keys("exit:*")).length === 0);
    });
}

test("tokens differ, and use no random bytes from before a pause", async (t) => {
    t.mock.timers.enable({ apis: ["Date"], now: DAY });
    const { mock } = t.mock.method(crypto, "randomFillSync");
    const redlatch = new Redlatch([ioredis(server.connect())], { nodeTimeout: 30_000 });
    const token = (_, name) => redlatch.using(`${name}`, DAY, () => server.client.get(name));
    const tokens = new Set(await Promise.all(Array.from({ length: 100 }, token)));
    assert.deepEqual([tokens.size, mock.callCount()], [100, 2]);
    t.mock.timers.tick(10);
    assert.deepEqual([tokens.add(await token(0, "later")).size, mock.callCount()], [101, 3]);
});

test("a node may spread its options, throw, or answer without a promise", async () => {
    const node = ioredis(server.connect());
    const spread = (args, options) => ({ ...options }).signal.aborted || node.send(args, options);
    const nodes = [{ send: () => assert.fail() }, { send: ([name]) => (name === "SET" ? "OK" : [1]) }, { ...node, send: Object.assign(spread, node.send) }];
    const lock = await new Redlatch(nodes, { plain: true }).tryAcquire("own", DAY, { nodeTimeout: 30_000 });
    await lock.release();
    assert.equal(await server.client.exists("own"), 0);
});

const TIMEOUT = 400;
const turn = () => new Promise(setImmediate);

/**
 * Takes a lock on fake nodes and releases it, with fake timers. `answer` lets the process read the
 * answer of a node to the release.
 */
async function startRelease(t, count, acquire) {
    t.mock.timers.enable({ apis: ["setTimeout", "Date"], now: Date.now() });
    t.mock.method(performance, "now", () => Date.now());
    let isReleasing = false;
    const unread = Array.from({ length: count }, () => []);
    const sends = unread.map((list) => async (command) => {
        if (isReleasing) return new Promise((resolve) => list.push(resolve));
        return /^set$/i.test(command) ? "OK" : [1, 0];
    });
    const lock = await acquire(sends);
    await turn();
    isReleasing = true;
    const release = {
        outcome: "pending",
        answer: (node, reply = [1]) => (unread[node][0](reply), turn()),
    };
    lock.release().then(() => (release.outcome = "confirmed"), (error) => (release.outcome = error));
    return release;
}

function acquirePlain(sends) {
    const nodes = sends.map((send) => ({ send: ([command]) => send(command) }));
    return new Redlatch(nodes, { plain: true }).acquire("a", DAY, { nodeTimeout: TIMEOUT });
}

for (const count of [1, 3]) {
    test(`a release on ${count} nodes is confirmed if the timers of a busy process fire before it reads`, async (t) => {
        const release = await startRelease(t, count, acquirePlain);
        t.mock.timers.tick(10 * TIMEOUT);
        await turn();
        for (let node = 0; node < count / 2; node += 1) await release.answer(node);
        assert.equal(release.outcome, "confirmed");
    });

    test(`a release on ${count} nodes is confirmed if a busy process reads before its timers fire`, async (t) => {
        const release = await startRelease(t, count, acquirePlain);
        const later = Date.now() + 10 * TIMEOUT;
        t.mock.method(performance, "now", () => later);
        for (let node = 0; node < count / 2; node += 1) await release.answer(node);
        assert.equal(release.outcome, "confirmed");
    });
}

test("the drop-in of a busy process confirms a release, and blames no client", async (t) => {
    const errors = [];
    const release = await startRelease(t, 1, ([call]) =>
        new Redlock([{ call }]).on("error", (error) => errors.push(error)).acquire(["a"], DAY));
    t.mock.timers.tick(60_000);
    await turn();
    await release.answer(0);
    assert.deepEqual([release.outcome, errors], ["confirmed", []]);
});

test("late answers that a majority had no key confirm no release", async (t) => {
    const release = await startRelease(t, 3, acquirePlain);
    t.mock.timers.tick(10 * TIMEOUT);
    for (const [node, deleted] of [1, 0, 0].entries()) await release.answer(node, [deleted]);
    assert.ok(release.outcome instanceof UnconfirmedError, `${release.outcome}`);
});

test("a process that is not busy gives a release up after the node timeout", async (t) => {
    const release = await startRelease(t, 3, acquirePlain);
    await release.answer(0);
    for (let ms = 0; ms < TIMEOUT; ms += 1) {
        assert.equal(release.outcome, "pending");
        t.mock.timers.tick(1);
        await turn();
    }
    assert.ok(release.outcome instanceof UnconfirmedError, `${release.outcome}`);
});
