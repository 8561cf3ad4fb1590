// The promises of docs/limits.md and docs/edge.md, each in one fixed situation in virtual time.
import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { createRequire } from "node:module";
import { FRESH } from "../kit/paths.js";
import { createNodes } from "./node.js";
import { simulated } from "./simulated.js";
import { all, at, createInvocation, imitate, sleep, world } from "./world.js";

const require = createRequire(`${FRESH}/`);
const { Redlatch, Semaphore, handOver, ioredis, isDone, lead, nodeRedis, once, runOnce, upstash } = require("redlatch");
const Redlock = require("redlatch/redlock").default;
const [TTL, HOUR] = [60_000, 3_600_000];

const hanging = (nodes, to = HOUR) => ({ fault: { kind: "hang", nodes, from: 0, to } });
const nodesOf = (plan) => createNodes({ nodes: 3, trip: 10, cost: 0.02, ...hanging(0), ...plan });
const outcomes = async (count, call) => new Set(await all(count, (id) => call(`job${id}`).then(() => "ok", (error) => error.name ?? error)));

function service(nodes, wrap = (node) => node) {
    imitate("node");
    return new Redlatch(nodes.map((node) => ioredis(node.connect())).map(wrap));
}

function worker(nodes, options) {
    imitate("workerd");
    world.invocation = createInvocation();
    return new Redlatch(nodes.map(({ index, fetch }) => upstash({ url: `https://n${index}.test`, token: "secret", fetch, ...options })));
}

for (const hung of [0, 1]) {
    simulated(`50 jobs take a second and 24 requests at most while ${hung} of 3 nodes hang`, async () => {
        const client = worker(nodesOf({ trip: 100, ...hanging(hung) }));
        assert.deepEqual(await outcomes(50, (job) => runOnce(client, job, 1, HOUR, () => sleep(10))), new Set(["ok"]));
        assert.ok(world.now <= 1000 && world.invocation.requests <= 24, `${world.now} ms, ${world.invocation.requests} requests`);
    });
}

simulated("on Supabase, the waiters of a client line up as in Node.js", async (t) => {
    const commands = async (runtime) => {
        imitate(runtime);
        const [node] = nodesOf({ nodes: 1 });
        const { mock } = t.mock.method(node, "execute");
        const client = new Redlatch([ioredis(node.connect())]);

        await all(100, async (id) => {
            await sleep(3 * id);
            await client.using("report", TTL, { wait: TTL }, () => sleep(30));
        });
        return mock.callCount();
    };

    const [inNode, onSupabase] = [await commands("node"), await commands("supabase")];
    assert.ok(onSupabase < 1.2 * inNode, `${onSupabase} commands instead of ${inNode}`);
});

simulated("work keeps its lock for hours, and is reported once unless it has a limit", async (t) => {
    const { mock } = t.mock.method(process, "emitWarning", () => {});
    const reported = () => mock.calls.flatMap(({ arguments: [text] }) => /`(.*)` has been held for an hour/.exec(text)?.[1] ?? []).sort();
    const client = service(nodesOf({ nodes: 1 }));
    const work = () => sleep(2.2 * HOUR);

    const limited = assert.rejects(client.using("limited", TTL, { renewUpTo: 1.5 * HOUR }, work), { loss: "maxHold" });
    const calls = Promise.all([
        client.using("report", TTL, work),
        client.using("daily", 24 * HOUR, work),
        new Semaphore(client, "pool", 1).using(TTL, work),
        runOnce(client, "job", 1, TTL, work),
        lead(client, "leader", TTL, work),
        client.using("endless", TTL, { renewUpTo: Infinity }, work),
    ]);

    await sleep(HOUR - 1000);
    assert.deepEqual(reported(), []);
    await sleep(2000);
    assert.equal(reported().length, 4);
    await Promise.all([calls, limited]);
    assert.deepEqual(reported(), ["daily", "job@1", "pool#1", "report"]);
});

simulated("a free permit takes one round trip and one request to each node", async () => {
    await new Semaphore(worker(nodesOf({ trip: 100 })), "exports", 2).acquire(TTL);
    assert.deepEqual([world.now < 150, world.invocation.requests], [true, 3]);
});

simulated("a wait that ends during an attempt is no outage, although timers fire early as in Node", async (t) => {
    const client = worker(nodesOf({ cost: 0, fault: { kind: "hang", nodes: 3, from: 100, to: HOUR } }), { batch: false });
    await client.acquire("job", TTL);
    t.mock.method(globalThis, "setTimeout", (wake, ms) => at(world.now + Math.max(Math.floor(ms) - 0.99, 1), wake, world.invocation));
    await assert.rejects(client.acquire("job", TTL, { wait: 500, maxAttempts: 2, retryDelay: [200, 200] }), { name: "ContendedError" });
});

simulated("over HTTP, a wait that ends during an attempt has released its keys", async () => {
    const nodes = nodesOf({ trip: 100 });
    let refusals = 0;
    for (let wait = 250; wait < 600; wait += 10) {
        for (const node of nodes) node.execute(["SET", `job${wait}`, `${"a".repeat(32)}00000001`, "NX", "PX", "200"]);
        await worker(nodes).acquire(`job${wait}`, TTL, { wait, maxAttempts: 2, retryDelay: [200, 200] }).catch(() => {
            refusals += 1;
            assert.ok(!nodes.some((node) => node.execute(["MGET", `job${wait}`])[0]?.endsWith("00000002")), `${wait} ms`);
        });
    }
    assert.ok(refusals > 0);
});

for (const [batch, wait] of [[true, 10_000], [false, 10_000], [true, 30_000], [false, 30_000]]) {
    simulated(`a wait of ${wait} ms for a permit takes 40 requests at most with batch: ${batch}`, async () => {
        const semaphore = () => new Semaphore(client, "exports", 1);
        const client = worker(nodesOf(), { batch });
        await semaphore().acquire(TTL);
        world.invocation.requests = 0;
        await assert.rejects(semaphore().acquire(TTL, { wait }), { name: "ContendedError" });
        assert.ok(world.now >= wait && world.invocation.requests <= 40, `${world.invocation.requests}`);
    });
}

simulated("`tryAcquire` waits for a slot, and releases that take long to read are confirmed", async () => {
    const client = service(nodesOf({ cost: 0.5 }));
    const locks = await all(1000, (id) => client.tryAcquire(`job${id}`, TTL));
    await Promise.all(locks.map((lock) => lock.release()));
});

simulated("bursts on one distant node fill the window, although its answers scatter", async () => {
    const BURSTS = 20;
    for (let burst = 0; burst < BURSTS; burst += 1) {
        const client = service(nodesOf({ nodes: 1, trip: 340 }));
        await all(300, (id) => client.using(`job${id}`, TTL, () => {}));
    }
    const trips = world.now / BURSTS / 340;
    assert.ok(trips < 7, `a burst takes ${trips} round trips`);
});

simulated("a process that stands still reads its replies, and fails no attempt", async () => {
    const client = service(nodesOf());
    setTimeout(() => (world.now += 2000), 2);
    const failed = await all(500, (id) => client.tryAcquire(`job${id}`, TTL).then(() => false, () => true));
    assert.ok(!failed.includes(true));
});

simulated("an outage ends the calls without a slot with their wait, and a signal at once", async () => {
    const [client, controller] = [service(nodesOf(hanging(2))), new AbortController()];
    const calls = outcomes(1000, (job) => client.acquire(job, TTL, { wait: 3000 }));
    setTimeout(() => controller.abort(), 100);
    await assert.rejects(client.acquire("last", TTL, { signal: controller.signal }), /aborted/);
    assert.equal(world.now, 100);
    assert.ok((await calls).has("NoQuorumError") && world.now >= 3000 && world.now < 3700, `${world.now}`);
});

simulated("calls that wait for taken locks hold up no call for a free one", async () => {
    const nodes = nodesOf();
    const [holder, client] = [service(nodes), service(nodes)];
    await outcomes(300, (job) => holder.acquire(job, TTL));
    void outcomes(300, (job) => client.acquire(job, TTL));
    await sleep(1500);
    const before = world.now;
    await client.acquire("free", TTL);
    assert.ok(world.now - before < 30);
});

simulated("a job that cannot begin while its run is remembered says that the client is overloaded", async () => {
    const client = service(nodesOf({ cost: 0.5 }));
    assert.deepEqual(await outcomes(1000, (job) => runOnce(client, job, 1, 5000, () => {})), new Set(["ok", "OverloadedError"]));
});

simulated("a busy client reports its window and its queue, until the queue is empty", async () => {
    const events = [];
    subscribe("redlatch:window", (event) => events.push(event));
    const client = service(nodesOf({ cost: 0.5 }));
    await client.using("alone", TTL, () => {});
    assert.deepEqual(events, []);

    await outcomes(1000, (job) => client.using(job, TTL, () => {}));
    assert.ok(events[0].queued > 500 && events.every(({ size }) => size >= 32 && size <= 512), JSON.stringify(events));
    assert.equal(events.at(-1).queued, 0);
});

simulated("a node that hangs collects few commands, and keeps no key when it is back", async () => {
    const nodes = nodesOf(hanging(1, 10_000));
    let commands = 0;
    const counted = (node) => ({ ...node, send: (...args) => ((commands += 1), node.send(...args)) });
    const client = service(nodes, (node, index) => (index === 0 ? counted(node) : node));
    assert.deepEqual(await outcomes(2500, (job) => client.using(job, TTL, () => {})), new Set(["ok"]));
    assert.ok(commands < 2200, `${commands}`);
    await sleep(12_000);
    await client.acquire("job0", TTL);
    assert.equal(nodes[0].execute(["MGET", ...(await all(2500, (id) => `job${id}`))]).filter(Boolean).length, 1);
});

simulated("calls for one lock keep their wait behind a burst", async () => {
    const client = service(nodesOf({ cost: 0.5 }));
    void outcomes(1000, (job) => client.acquire(job, TTL));
    assert.deepEqual(await outcomes(5, () => client.using("same", TTL, { wait: 1000 }, () => sleep(20))), new Set(["ok"]));
});

simulated("keys of another type fail no other call", async () => {
    const refuse = () => sleep(100).then(() => Promise.reject(new Error("WRONGTYPE")));
    const client = service(nodesOf(), (node) => ({ send: (args) => (args[3].startsWith("job") ? refuse() : node.send(args)), prefersHashes: true }));
    void outcomes(200, (job) => client.tryAcquire(job, TTL));
    await client.tryAcquire("free", TTL);
});

simulated("a service renews more locks over HTTP than two requests can carry", async () => {
    const client = worker(nodesOf({ nodes: 1, trip: 100 }));
    imitate("node");
    world.invocation.connections = Infinity;
    assert.deepEqual(await outcomes(2000, (job) => client.using(job, 3000, () => sleep(10_000))), new Set(["ok"]));
});

simulated("a command with a short timeout waits for no open request", async () => {
    const client = worker(nodesOf({ nodes: 1, trip: 200 }));
    await all(6, (id) => sleep(10 * id).then(() => client.tryAcquire(`job${id}`, 1000)));
});

simulated("nor does it after the network has become slower", async () => {
    const plan = { nodes: 1, trip: 2, cost: 0.02, ...hanging(0) };
    const client = worker(createNodes(plan));
    await client.tryAcquire("near", 1000);
    plan.trip = 200;
    await client.tryAcquire("far", 1000);
    await all(6, (id) => sleep(10 * id).then(() => client.tryAcquire(`job${id}`, 1000)));
});

simulated("after a burst, calls over HTTP get free permits at once again", async () => {
    const semaphore = new Semaphore(worker(nodesOf({ nodes: 1, trip: 30 })), "exports", 4);
    const timed = (since) => semaphore.using(TTL, () => sleep(200)).then(() => world.now - since);
    const times = await all(40, (id) => sleep(Math.max(id - 7, 0) * 150).then(() => timed(world.now)));
    assert.ok(Math.max(...times.slice(20)) < 400, `${times}`);
});

simulated("600 calls for 8 permits keep them busy, and are served in about their order", async () => {
    const [semaphore, order] = [new Semaphore(service(nodesOf({ trip: 2 })), "exports", 8), []];
    await all(600, (id) => sleep(id).then(() => semaphore.using(TTL, { wait: HOUR }, () => sleep(100, order.push(id)))));
    assert.ok(world.now < 1.2 * 7500 && order.every((id, place) => place - id < 100), `${world.now} ms, ${order}`);
});

for (const [wait, ends] of [[undefined, "ran"], [0, "NoQuorumError"]]) {
    simulated(`a job with the wait ${wait} ends as ${ends} after a stall of 2 s, within 40 requests`, async () => {
        const client = worker(nodesOf(hanging(3, 2000)), { batch: false });
        assert.equal(await runOnce(client, "job", 1, HOUR, { wait }, () => {}).then(({ state }) => state, ({ name }) => name), ends);
        assert.ok(world.invocation.requests <= 40, `${world.invocation.requests}`);
    });
}

for (const kind of ["outage", "hang", "lost answers"]) {
    /** Returns the job's result, and its requests until then. The fault follows its claim. */
    async function runJob(nodes, length, wait) {
        const from = world.now + 125;
        const client = worker(nodesOf({ nodes, trip: 100, fault: { kind, nodes, from, to: from + length } }), { batch: false });
        const result = await runOnce(client, "job", 1, HOUR, { wait }, () => {}).then(({ state }) => state, ({ name }) => name);
        return [result, world.invocation.requests];
    }

    simulated(`a job on one node outlasts 6 s of "${kind}" after its claim`, async () => {
        assert.equal((await runJob(1, 6000))[0], "ran");
    });

    simulated(`after any length of "${kind}" behind its claim, a job runs within a Worker's requests, or fails`, async () => {
        for (const nodes of [1, 3]) {
            for (let length = 500; length < 30_000; length += 500) {
                const [result, requests] = await runJob(nodes, length, 30_000);
                assert.match(result, /^(ran|NoQuorumError|LostError)$/);
                assert.ok(result !== "ran" || requests <= 45, `${nodes} nodes, ${length} ms: ${requests} requests`);
            }
        }
    });
}

simulated("a waiter that takes over a crashed job stays below the 50 requests of a Worker", async () => {
    const nodes = nodesOf({ trip: 30 });
    for (let ttl = 1000; ttl < 15_000; ttl += 1000) {
        for (const node of nodes) node.execute(["SET", `job@${ttl}`, `${"a".repeat(32)}00000001`, "NX", "PX", `${ttl}`]);
        const { state } = await runOnce(worker(nodes), "job", ttl, HOUR, { wait: 10_000, recoverAfter: 30_000 }, () => {});
        assert.ok(state === "ran" && world.invocation.requests <= 44, `${ttl}: ${state} after ${world.invocation.requests}`);
    }
});

simulated("a client's default limit on renewals does not apply to a job", async () => {
    imitate("node");
    const client = new Redlatch(nodesOf().map((node) => ioredis(node.connect())), { renewUpTo: 10_000 });
    assert.equal(await once(client, "job", 1, TTL, () => sleep(2 * TTL).then(() => "ran")), "ran");
});

for (const count of [1, 3, 5]) {
    simulated(`ten minutes of work on ${count} nodes cost a Worker 12 further requests at most, and fit into its 50`, async () => {
        const nodes = nodesOf({ nodes: count, trip: 100 });
        async function cost(run, ms) {
            assert.equal(await once(worker(nodes), "job", run, HOUR, () => sleep(ms).then(() => "ran")), "ran");
            return world.invocation.requests;
        }

        const [brief, long] = [await cost(1, 1000), await cost(2, 600_000)];
        assert.ok(long <= brief + 12 && long <= 50, `${brief} and ${long} requests`);
        assert.ok(await isDone(worker(nodes), "job", 2));
    });

    simulated(`a Worker skips the job of a living Worker on ${count} nodes`, async () => {
        const nodes = nodesOf({ nodes: count, trip: 100 });
        const invoke = (delay, work) => new Promise((resolve) => at(delay, () => resolve(once(worker(nodes), "job", 1, HOUR, work))));
        const calls = [invoke(0, () => sleep(TTL).then(() => "ran")), invoke(1000, assert.fail), invoke(11_000, assert.fail)];
        assert.deepEqual(await Promise.all(calls), ["ran", null, null]);
    });

    for (const wait of [undefined, 10_000, 30_000]) {
        simulated(`with the wait ${wait}, a dead winner on ${count} nodes is an error after 12 further requests at most`, async () => {
            const nodes = nodesOf({ nodes: count, trip: 100 });
            for (const node of nodes) node.execute(["SET", "job@1", `${"a".repeat(32)}00000001`, "NX", "PX", `${HOUR}`]);
            assert.equal((await runOnce(worker(nodes), "job", 1, HOUR, { wait }, assert.fail)).state, "running");
            const [unwatched, began] = [world.invocation.requests, world.now];

            const error = await once(worker(nodes), "job", 1, HOUR, { wait }, assert.fail).catch((error) => error);
            assert.match(`${error}`, /^BlockedError.*may still be working.*`revoke`.*may run again in \d+ min/);
            assert.ok(Math.abs(HOUR - world.now - error.retryAfter) < 1000, `${error.retryAfter} ms`);
            assert.ok(world.now - began < Math.max(wait ?? 0, 15_000) + 1000, `${world.now - began} ms`);
            assert.ok(world.invocation.requests <= Math.min(unwatched + 12, 50), `${unwatched} and ${world.invocation.requests} requests`);
        });
    }
}

simulated("a job whose key is lost is stopped within 10 s", async () => {
    const nodes = nodesOf();
    const job = once(service(nodes), "job", 1, HOUR, async (signal) => {
        await sleep(TTL);
        for (const node of nodes) node.flush();
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
    });
    await assert.rejects(job, { name: "LostError" });
    assert.ok(world.now < TTL + 10_000, `${world.now}`);
});

simulated("a job whose work gives up its lock is marked, or says that it is not", async () => {
    const [client, events] = [service(nodesOf()), []];
    subscribe("redlatch:not-marked", ({ resources }) => events.push(...resources));
    await runOnce(client, "released", 1, HOUR, (_, lock) => lock.release());
    await runOnce(client, "handed over", 1, HOUR, (_, lock) => handOver(lock));
    assert.deepEqual([await isDone(client, "released", 1), events], [true, ["handed over@1"]]);
});

simulated("a mark that fails for 5 s is reported, and repeated in the background", async () => {
    const [client, events] = [worker(nodesOf({ fault: { kind: "outage", nodes: 3, from: 500, to: 20_000 } })), []];
    subscribe("redlatch:not-marked", ({ resources }) => events.push(...resources));
    const { state } = await runOnce(client, "job", 1, HOUR, () => sleep(1000));
    assert.deepEqual([state, events, Math.round(world.now / 1000)], ["ran", ["job@1"], 6]);
    await sleep(25_000);
    assert.ok(world.invocation.requests <= 30 && (await isDone(client, "job", 1)));
});

simulated("a waiter whose requests an outage has spent still takes a permit that its last read shows free", async () => {
    const client = worker(nodesOf({ nodes: 5, fault: { kind: "outage", nodes: 5, from: 0, to: 1000 } }));
    assert.equal(await new Semaphore(client, "exports", 3).using(TTL, () => "ran"), "ran");
});

simulated("an acquire whose connection breaks after its release is not repeated", async () => {
    const [node] = nodesOf({ nodes: 1, trip: 100, fault: { kind: "lost answers", nodes: 1, from: 0, to: HOUR } });
    const caller = new AbortController();
    const call = worker([node]).acquire("job", TTL, { signal: caller.signal });

    await sleep(30);
    caller.abort();
    await assert.rejects(call);
    await sleep(1000);
    assert.deepEqual([...node.overtakenTokens], []);
});

for (const way of ["ioredis", "REST"]) {
    for (const [kind, length, gap] of [["hang", 3000, 2], ["outage", 3000, 2], ["lost answers", 1000, 2], ["hang", 800, 0]]) {
        const load = gap > 0 ? "calls keep arriving" : "a burst is under way";
        simulated(`over ${way}, a client comes back from ${length} ms of "${kind}" while ${load}`, async () => {
            const nodes = nodesOf({ cost: 0.05, fault: { kind, nodes: 3, from: 200, to: 200 + length } });
            const client = way === "REST" ? worker(nodes) : service(nodes);
            const held = await client.acquire("leader", 10_000, { renewUpTo: HOUR });

            const call = async (id) => (gap > 0 && (await sleep(id * gap)), client.using(`job${id}`, HOUR, () => {}));
            const errors = await all(2500, (id) => call(id).catch((error) => error.message));
            assert.deepEqual(new Set(errors), new Set([undefined]));
            assert.ok(world.now < 6000, `the backlog was gone after ${world.now} ms`);

            await sleep(10_000);
            assert.ok(held.isValid);
            const keys = nodes.map((node) => node.execute(["MGET", ...errors.map((_, id) => `job${id}`)]));
            assert.deepEqual([...errors.keys()].filter((id) => keys.filter((it) => it[id]).length >= 2), []);
        });
    }
}

/** A client of a cluster, of whose slots only that of `{zähler}` is on a primary that hangs. */
function cluster(library, keyPrefix = "") {
    imitate("node");
    const { call } = nodesOf({ nodes: 1 })[0].connect();
    const send = (args) => (args.some((arg) => `${keyPrefix}${arg}`.includes("{zähler}")) ? new Promise(() => {}) : call(...args));
    const slots = Array.from({ length: 16_384 }, (_, slot) => (slot === 15500 ? "db:7002" : "db:7001"));
    if (library === "ioredis") return { options: { keyPrefix }, slots: slots.map((address) => [address]), call: (...args) => send(args) };
    return { masters: [], slots: slots.map((address) => ({ master: { address } })), sendCommand: (_key, _isReadOnly, args) => send(args) };
}

const clusterCalls = {
    ioredis: (client = new Redlatch([ioredis(cluster("ioredis"))])) => (tag, id) => client.acquire(`{${tag}}${id}`, TTL),
    "node-redis": (client = new Redlatch([nodeRedis(cluster("node-redis"))])) => (tag, id) => client.acquire(`{${tag}}${id}`, TTL),
    "a key prefix": (client = new Redlatch([ioredis(cluster("ioredis"))], { keyPrefix: "{z" })) => (tag, id) => client.acquire(`${tag.slice(1)}}${id}`, TTL),
    "the drop-in": (client = new Redlock([cluster("ioredis")])) => (tag, id) => client.acquire([`{${tag}}${id}`, `{${tag}}other${id}`], TTL),
    "the key prefix of ioredis": (client = new Redlock([cluster("ioredis", "{z")])) => (tag, id) => client.acquire([`${tag.slice(1)}}${id}`], TTL),
};
for (const [name, create] of Object.entries(clusterCalls)) {
    simulated(`a burst for a hung shard holds up no call for another, with ${name}`, async () => {
        const acquire = create();
        const stalled = outcomes(2000, (id) => acquire("zähler", id));
        await sleep(100);

        while (world.now < 8000) {
            const began = world.now;
            await (await acquire("zahl", 0)).release();
            assert.ok(world.now - began < 100, `${world.now - began} ms, after ${began} ms`);
        }
        assert.ok(!(await stalled).has("ok"));
    });
}

/** Returns the errors of 20 callers with their own clients, who each work for a second. */
async function crowd(runtime, count, call, { options, ofNode } = {}) {
    imitate(runtime);
    const nodes = nodesOf({ nodes: count });
    const node = ({ index, fetch }) => ({ ...upstash({ url: `https://n${index}.test`, token: "secret", fetch }), ...ofNode });
    const run = () => call(new Redlatch(nodes.map(node)), { wait: 30_000, ...options }, () => sleep(1000));

    const errors = [];
    await all(20, (index) => new Promise((resolve) => at(world.now + 20 * index, () => run().catch((error) => errors.push(error)).then(resolve), createInvocation())));
    return errors;
}

const waits = {
    lock: (client, options, work) => client.using("report", TTL, options, work),
    permit: (client, options, work) => new Semaphore(client, "exports", 2).using(TTL, options, work),
    job: (client, options, work) => runOnce(client, "report", 1, HOUR, options, work),
};

for (const [kind, call] of Object.entries(waits)) {
    for (const count of [1, 3, 5]) {
        for (const [where, runtime, settings] of [
            ["outside of Workers", "node"],
            ["on a Worker's connection", "workerd", { ofNode: { keepsConnection: true } }],
            ["with `retryDelay` in a Worker", "workerd", { options: { retryDelay: [250, 250] } }],
        ]) {
            simulated(`none of 20 waiters for a ${kind} on ${count} nodes fails ${where}`, async () => {
                assert.deepEqual(await crowd(runtime, count, call, settings), []);
            });
        }

        simulated(`a Worker's wait for a ${kind} on ${count} nodes covers an outage to its end`, async () => {
            const client = worker(nodesOf({ nodes: count, fault: { kind: "outage", nodes: count, from: 0, to: 9400 } }));
            await call(client, { wait: 10_000 }, () => {});
            assert.ok(world.invocation.requests <= 50, `${world.invocation.requests}`);
        });
    }

    // The survivors accept each attempt after it has failed, and so get a second release.
    for (const [count, down] of [[3, 2], [5, 3], [5, 4]]) {
        for (const [runtime, wait] of [["workerd", 10_000], ["node", 30_000]]) {
            simulated(`in ${runtime}, a wait for a ${kind} covers an outage of ${down} of ${count} nodes to its end`, async () => {
                const failing = nodesOf({ nodes: down, fault: { kind: "outage", nodes: down, from: 0, to: wait - 800 } });
                const client = worker([...failing, ...nodesOf({ nodes: count, trip: 40 }).slice(down)]);
                imitate(runtime);
                await call(client, { wait }, () => {});
                assert.ok(runtime === "node" || world.invocation.requests <= 50, `${world.invocation.requests}`);
            });
        }
    }

    if (kind !== "lock") {
        simulated(`a wait for a ${kind} ends a Worker's reconnect backoff before it fails`, async () => {
            // Like a connection in its backoff, this node fails until a command has a timeout below
            // a second.
            const inBackoff = (node, isDown = true) => ({
                ...node,
                keepsConnection: true,
                send: (args, options) => ((isDown &&= options.timeout >= 1000) ? Promise.reject(new Error("refused")) : node.send(args, options)),
            });
            imitate("workerd");
            world.invocation = createInvocation();
            const nodes = nodesOf().map(({ index, fetch }) => upstash({ url: `https://n${index}.test`, token: "secret", fetch }));
            await call(new Redlatch(nodes.map((node, index) => inBackoff(node, index > 0))), { wait: 30_000 }, () => {});
            assert.ok(world.now >= 29_000, `${world.now}`);
        });
    }

    simulated(`only over REST in a Worker does a wait for a ${kind} name its spent budget`, async () => {
        const nodes = nodesOf({ fault: { kind: "outage", nodes: 3, from: 0, to: HOUR } });
        const failure = (options) => call(worker(nodes), { wait: 30_000, ...options }, () => {}).catch((error) => error.message);

        assert.match(await failure({}), /limited by its request budget.*`retryDelay`/);
        assert.doesNotMatch(await failure({ retryDelay: [250, 250] }), /budget/);
        assert.doesNotMatch(await failure({ wait: 0 }), /budget/);
    });
}

for (const kind of ["lock", "permit"]) {
    simulated(`without a meter, a wait for a ${kind} is prompt for two minutes, and cheap afterwards`, async () => {
        const nodes = nodesOf();
        const holder = worker(nodes);
        imitate("node");
        const hold = () => Promise.all(["report", "exports#1", "exports#2"].map((name) => holder.acquire(name, 2 * HOUR)));
        const wait = () => waits[kind](holder, { wait: HOUR }, () => world.now);

        const locks = await hold();
        const granted = wait();
        await sleep(110_000);
        const releasedAt = world.now;
        await Promise.all(locks.map((lock) => lock.release()));
        assert.ok((await granted) - releasedAt < 500);

        await hold();
        const failure = assert.rejects(wait(), { name: "ContendedError" });
        await sleep(120_000);
        const [since, before] = [world.now, world.invocation.requests];
        await failure;
        const [seconds, requests] = [(world.now - since) / 1000, world.invocation.requests - before];
        assert.ok(seconds > 3470 && requests <= 1.2 * seconds + 45, `${requests} requests in ${seconds} s`);
    });
}

simulated("work that ignores its loss is reported after 10 s, which ends `lead`", async (t) => {
    const { mock } = t.mock.method(process, "emitWarning", () => {});
    const client = service(nodesOf({ nodes: 1 }));
    const limited = { renewUpTo: 20_000 };
    let lostAt;
    const work = (ms) => (signal) => {
        signal.addEventListener("abort", () => (lostAt = world.now));
        return sleep(ms);
    };

    await assert.rejects(lead(client, "leader", 10_000, limited, work(50_000)), { name: "RedlatchError", message: /10 s later its work still runs/ });
    assert.ok(world.now - lostAt >= 10_000 && world.now - lostAt < 10_100, `${world.now - lostAt} ms`);
    await assert.rejects(client.using("brief", 10_000, limited, work(25_000)), { name: "LostError" });
    assert.equal(mock.callCount(), 0);

    await assert.rejects(client.using("report", 10_000, limited, work(HOUR / 2)), { name: "LostError" });
    await assert.rejects(once(client, "job", 1, 10_000, limited, work(HOUR / 2)), { name: "LostError" });
    assert.deepEqual(mock.calls.map((call) => /work still runs/.test(call.arguments[0])), [true, true]);
});
