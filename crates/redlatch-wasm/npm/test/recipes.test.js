// The recipes of the docs, in processes that crash at each of their requests.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { ContendedError, Redlatch, once, runOnce, upstash } from "redlatch";
import { startProvider } from "example-worker/provider.js";
import { storeOf } from "example-worker/store.js";
import { validAccount } from "example-worker/token.js";
import { startFleet } from "../../../../tests/kit/fleet.js";
import { fromRoot } from "../../../../tests/kit/paths.js";
import { until } from "../../../../tests/kit/processes.js";
import { block, dropTimers, freezeTime, useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime();

const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000];
const realFetch = fetch;
let [fleet, provider, redis] = [];

before(async () => {
    [fleet, provider] = await Promise.all([startFleet(["stub"]), startProvider({ seconds: 3600 })]);
    redis = fleet.nodes[0].redis.client;
});

after(() => (provider?.close(), fleet?.close().then(dropTimers)));

/** Does to the locks what 30 s without a renewal would do. */
const age = () => redis.eval(`for _, key in ipairs(redis.call('KEYS', '*')) do
    if redis.call('PTTL', key) > 0 and redis.call('PTTL', key) <= 30000 then redis.call('DEL', key) end
end`, 0);

/** Returns a process that crashes when it wants to take more than so many steps. */
function spawn(maxSteps = Infinity) {
    const process = { steps: 0 };
    process.crashed = new Promise((crash) => {
        process.step = (take) => (...args) => (process.steps++ < maxSteps ? take(...args) : new Promise(() => crash()));
    });
    const node = upstash({ ...fleet.config.nodes[0], insecure: true, fetch: process.step(realFetch) });
    return Object.assign(process, { node, redlatch: new Redlatch([node]) });
}

/** Calls `check` after a crash at each step of `run`, and after a run without a crash. */
async function crashAtEachStep(run, check) {
    for (let steps = 0, isCut = true; isCut; steps += 1) {
        await redis.flushall();
        const process = spawn(steps);
        isCut = await Promise.race([process.crashed.then(() => true), run(process).then(() => false)]);
        await check(isCut);
    }
}

/** Runs the code under a heading of the docs, with these variables in place of its imports. */
function runRecipe(page, heading, scope, end = "") {
    const [, section] = readFileSync(fromRoot(page), "utf8").split(`## ${heading}\n`);
    const code = section.split(/```(?:js)?\n/)[1].replace(/^import .*/gm, "").replace("export default", "return");
    return new Function(...Object.keys(scope), `return (async () => { ${code}${end} })()`)(...Object.values(scope));
}

const accountIn = ({ node }) => storeOf(node, "account");
const refresh = (process, store = accountIn(process)) => validAccount({ redlatch: process.redlatch, store, tokenUrl: provider.url });
const logIn = () => redis.hset("account", "json", JSON.stringify(provider.logIn()));

test("a crash in a refresh costs 30 s, or a login if the token may have been used", async () => {
    const results = new Set();
    await crashAtEachStep(async (process) => (await logIn(), refresh(process)), async () => {
        const { refreshToken } = await accountIn(spawn()).read();
        await age();
        const isValid = (await refresh(spawn()))?.expiresAt > Date.now();
        assert.deepEqual([isValid, provider.isRevoked], [refreshToken !== null, false]);
        results.add(isValid);
    });
    assert.equal(results.size, 2);
});

test("a request that wakes up after another has taken over does not use the token", async () => {
    await logIn();
    const [paused, next] = [spawn(), spawn()];
    let takeover;
    // The paused request writes between the read and the write of the next one.
    const write = (...late) => new Promise((wake) => {
        const afterIt = async (...own) => {
            const written = accountIn(paused).write(...late);
            wake(written);
            await written.catch(() => {});
            return accountIn(next).write(...own);
        };
        takeover ??= age().then(() => refresh(next, { ...accountIn(next), write: afterIt }));
    });
    await assert.rejects(refresh(paused, { ...accountIn(paused), write }), /another request was faster/);
    assert.ok(await takeover);
    assert.deepEqual([provider.refreshes, provider.isRevoked], [1, false]);
});

test("a later trigger of a Worker makes up for a crash, and skips a job that is done", async () => {
    let runs = 0;
    async function trigger(scheduledTime, { node, step } = spawn()) {
        const connect = (_address, options) => new Redlatch([node], { ...options, waitUntil() {} });
        const scope = { connect, once, console: { log: step(() => (runs += 1)) } };
        const worker = await runRecipe("examples/worker-recipes/README.md", "Run a cron job", scope);
        await worker.scheduled({ scheduledTime }, {});
    }
    await crashAtEachStep((process) => ((runs = 0), trigger(3 * HOUR, process)), async (isCut) => {
        await age();
        await trigger(3 * HOUR + 10 * MINUTE);
        assert.ok(isCut ? runs > 0 : runs === 1, `${runs} runs`);
    });
    await trigger(3 * HOUR + DAY);
    assert.equal(runs, 2);
});

test("an inner lock with a fixed name skips a run while the one before is running", async () => {
    await redis.flushall();
    function trigger(run, work) {
        const { redlatch } = spawn();
        return once(redlatch, "sync", run, HOUR, () => redlatch.using("sync", HOUR, { wait: 0 }, work).catch((error) => {
            if (!(error instanceof ContendedError)) throw error;
            return "skipped";
        }));
    }
    assert.equal(await trigger(1, () => trigger(2, () => "overlapped")), "skipped");
    assert.equal(await trigger(3, () => "ran"), "ran");
});

/** Fires the scheduler of a replica whose clock shows `now`. */
const fire = (now, log, { redlatch, step } = spawn()) =>
    runRecipe("examples/frameworks/README.md", "Use a scheduler that does not say which run is due", { redlatch, once, Date: { now: () => now }, console: { log: step(log) } });

test("replicas whose clocks straddle the scheduled time run the job once", async () => {
    // Half past is where rounding to the hour would split them.
    for (const due of [DAY, DAY + MINUTE, DAY + 30 * MINUTE]) {
        let runs = 0;
        await Promise.all([-29_000, -1, 0, 29_000].map((offset) => fire(due + offset, () => (runs += 1))));
        assert.equal(runs, 1);
    }
});

test("a replica that the scheduler fired too takes over after a crash", async () => {
    let runs = 0;
    await crashAtEachStep((process) => ((runs = 0), fire(DAY, () => (runs += 1), process)), async (isCut) => {
        const [other, isHeld] = [spawn(), isCut && (await redis.exists(`cleanup@${DAY / MINUTE}`))];
        const fired = fire(DAY, () => (runs += 1), other);
        // A replica that does not wait ends before so many requests.
        if (isHeld) await until("it waits", () => other.steps > 4).then(age);
        await fired;
        assert.ok(isCut ? runs > 0 : runs === 1, `${runs} runs`);
    });
});

/** Returns `answerOnce` of the recipe for duplicate requests, as this process runs it. */
function answerOnceIn({ redlatch, step } = spawn()) {
    const db = { get: step((key) => redis.get(key)), set: step((...args) => redis.set(...args)) };
    const scope = { redlatch, runOnce, Redis: class { get = db.get; set = db.set; }, console: { log() {} } };
    return runRecipe("examples/frameworks/README.md", "Give a duplicate request the first answer", scope, "return answerOnce");
}

/** Lets time pass about ten times as fast until the promise settles. */
async function hurry(promise) {
    const tick = () => new Promise((resolve) => setTimeout(resolve, 1, "tick"));
    while ((await Promise.race([promise, tick()])) === "tick") block(50);
    return promise;
}

/** Sends a request whose work goes on until the test calls `finish` with its answer. */
async function beginRequest(process = spawn()) {
    await redis.flushall();
    const answerOnce = await answerOnceIn(process);
    return new Promise((begun) => {
        const answer = answerOnce("key", () => new Promise((finish) => begun({ answer, finish })));
    });
}

test("duplicates of a request get the first answer that was stored", async () => {
    let orders = 0;
    async function request(process = spawn()) {
        // The listing's own call belongs to the steps that can crash.
        const answerOnce = await answerOnceIn(process);
        return answerOnce("key", process.step(async () => `order ${(orders += 1)}`));
    }
    await crashAtEachStep(request, async () => {
        const [stored, before] = [await redis.get("answer:key"), orders];
        await age();
        const answers = await Promise.all([request(), request(), request()]);
        assert.deepEqual(answers, Array(3).fill(stored ?? `order ${before + 1}`));
        assert.equal(orders, stored ? before : before + 1);
    });
});

test("duplicates wait for the first answer, and do not take the lock in turn", async () => {
    const first = await beginRequest();
    const fence = () => redis.get("redlatch:fence:{request@key}");
    const [before, process] = [await fence(), spawn()];
    const answerOnce = await answerOnceIn(process);
    assert.equal(await hurry(answerOnce("key", assert.fail)), null, "the work outlasts the wait");

    const { steps } = process;
    const answers = Promise.all([first.answer, answerOnce("key", assert.fail), answerOnce("key", assert.fail)]);
    await until("they wait", () => process.steps > steps + 6);
    first.finish("first");
    assert.deepEqual(await answers, ["first", "first", "first"]);
    assert.ok(before);
    assert.equal(await fence(), before);
});

test("one of the waiting duplicates takes over after a crash in the work", async () => {
    const process = spawn();
    await beginRequest(process);
    // It has used up its steps, so its renewals never leave.
    process.steps = Infinity;

    let orders = 0;
    const duplicate = async () => (await answerOnceIn())("key", () => `order ${(orders += 1)}`);
    const answers = await hurry(Promise.all([duplicate(), duplicate(), duplicate()]));
    assert.deepEqual([answers, orders], [Array(3).fill("order 1"), 1]);
});

test("a request that has lost its lock does not replace the answer of its duplicate", async () => {
    const first = await beginRequest();
    await age();
    const answerOnce = await answerOnceIn();
    assert.equal(await answerOnce("key", () => "second"), "second");

    first.finish("first");
    await assert.rejects(first.answer, { name: "LostError" });
    assert.equal(await answerOnce("key", assert.fail), "second");
});

test("jobs share the requests that start them, and each that ends alone takes one more", async () => {
    await once(spawn().redlatch, "loads the scripts", 0, HOUR, () => {});
    const process = spawn();
    let previous;
    for (let id = 0; id < 10; id += 1) {
        const ended = previous;
        previous = once(process.redlatch, "batch", id, HOUR, () => ended);
    }
    await previous;
    assert.equal(process.steps, 2 + 10);
});

test("once does not pause again if it is aborted while it reads the job", async (t) => {
    await redis.flushall();
    // The client then sends the text of each script, which tells a read from an attempt.
    await redis.script("FLUSH");
    const rival = await spawn().redlatch.acquire("job@1", MINUTE);
    const controller = new AbortController();
    const fetch = (url, init) => {
        if (init.body.includes("HPTTL")) {
            freezeTime(t);
            controller.abort(new Error("stopped"));
        }
        return realFetch(url, init);
    };
    const redlatch = new Redlatch([upstash({ ...fleet.config.nodes[0], insecure: true, fetch })]);

    const options = { wait: MINUTE, signal: controller.signal };
    await assert.rejects(once(redlatch, "job", 1, DAY, options, assert.fail), /stopped/);
    await rival.release();
});
