// The clock of a deployed Worker, and what a lock promises under it.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { FRESH } from "../kit/paths.js";
import { createNodes } from "./node.js";
import { simulated } from "./simulated.js";
import { at, compute, createInvocation, imitate, sleep, world } from "./world.js";

const require = createRequire(`${FRESH}/`);
const { Redlatch, adopt, handOver, once, revoke, upstash } = require("redlatch");
const SECOND = 1000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
/** As many as a lock can have. */
const RESOURCES = Array.from({ length: 8 }, (_, index) => `{order}:${index}`);

/** Enters an invocation, and returns a client of three nodes that are 80 ms away. */
function setUp({ runtime = "workerd", batch = true, nodes: count = 3 } = {}) {
    imitate(runtime);
    world.invocation = createInvocation();

    const fault = { kind: "hang", nodes: 0, from: 0, to: HOUR };
    const plan = { nodes: count, trip: 80, cost: 0, fault };
    const servers = createNodes(plan);
    const nodes = servers.map(({ index, fetch }) =>
        upstash({ url: `https://n${index}.test`, token: "secret", fetch, batch }),
    );
    const hang = (count) => Object.assign(fault, { nodes: count });
    return { client: new Redlatch(nodes), hang, plan, servers };
}

function inOtherInvocation(handler) {
    return new Promise((resolve) => at(world.now, () => resolve(handler()), createInvocation()));
}

simulated("the clock drops fractions, stands still, and passes no timer", async () => {
    setUp();
    const start = Date.now();

    await sleep(10.9);
    compute(SECOND);
    assert.equal(Date.now() - start, 10);

    await sleep(5);
    assert.equal(Date.now() - start, 15);
    assert.equal((await inOtherInvocation(Date.now)) - start, 1010);
});

simulated("a global client keeps time while the clocks of its requests differ", async () => {
    const { client } = setUp();
    const lock = await client.acquire("report", MINUTE);
    const { validUntil } = lock;

    const neighbour = inOtherInvocation(async () => {
        compute(5 * SECOND);
        await inOtherInvocation(() => client.acquire("other", MINUTE));
    });
    await Promise.all([neighbour, sleep(10 * SECOND)]);

    assert.ok(Math.abs(lock.validUntil - validUntil) <= 1, `${lock.validUntil - validUntil} ms`);
});

simulated("a lease that a lagging request adopts does not outlast its key", async () => {
    const { client } = setUp();
    const keyExpiresAt = Date.now() + 10 * SECOND;
    const lease = handOver(await client.acquire("order", 10 * SECOND));

    compute(5 * SECOND);
    void inOtherInvocation(() => client.acquire("other", MINUTE));
    await sleep(1);
    await sleep(1);
    const adopted = await adopt(client, lease);
    assert.ok(adopted.remaining() > 0);

    await sleep(keyExpiresAt - Date.now());
    assert.equal(adopted.remaining(), 0);
});

const computations = [
    { ttl: 10 * SECOND, ms: 4 * SECOND },
    { ttl: 10 * SECOND, ms: 13 * SECOND },
    { ttl: 4 * MINUTE, ms: 3 * MINUTE },
    { ttl: 4 * MINUTE, ms: 5 * MINUTE },
];
for (const { ttl, ms } of computations) {
    simulated(
        `check() knows whether a lock of ${ttl} ms outlasts computing for ${ms} ms`,
        async () => {
            for (const renewUpTo of [undefined, HOUR]) {
                const lock = await setUp().client.acquire("report", ttl, { renewUpTo });
                compute(ms);

                const since = world.now;
                assert.equal((await lock.check()) > 0, ms < ttl);
                assert.ok(world.now - since < SECOND);
                world.invocation.hasEnded = true;
            }
        },
    );
}

for (const batch of [true, false]) {
    simulated(`ten checks beside a hung node leave no request open (batch: ${batch})`, async () => {
        const { client, hang } = setUp({ batch });
        const lock = await client.acquire("report", 10 * MINUTE, { nodeTimeout: 300 });
        hang(1);

        for (let count = 0; count < 10; count += 1) assert.ok((await lock.check()) > 9 * MINUTE);
        await sleep(300);
        assert.equal(world.invocation.open.size, 0);
    });
}

const situations = [
    { runtime: "node", ms: 0, hung: 0 },
    { runtime: "workerd", ms: 0, hung: 0 },
    { runtime: "workerd", ms: 0, hung: 1 },
    { runtime: "workerd", ms: 5 * MINUTE, hung: 0 },
    { runtime: "workerd", ms: 5 * MINUTE, hung: 1 },
];
for (const { runtime, ms, hung } of situations) {
    for (const batch of [true, false]) {
        const situation = `${runtime}, ${ms} ms of computing, ${hung} hung, batch: ${batch}`;

        simulated(`check() notices the loss of any one resource (${situation})`, async () => {
            for (const lost of [undefined, ...RESOURCES]) {
                const { client, hang } = setUp({ runtime, batch });
                const lock = await client.acquire(RESOURCES, HOUR);
                // The first key disappears, and the others get another token.
                if (lost) await revoke(client, lost, { now: lost === RESOURCES[0] });
                await sleep(SECOND);

                hang(hung);
                compute(ms);
                assert.equal((await lock.check()) > 0, !lost, lost);
                world.invocation.hasEnded = true;
            }
        });
    }
}

for (const [batch, more] of [
    [true, 0],
    [false, 3 * 7],
]) {
    simulated(`seven more resources cost a check ${more} requests (batch: ${batch})`, async () => {
        const requests = async (resources, ms, hung) => {
            const { client, hang } = setUp({ batch });
            const lock = await client.acquire(resources, HOUR);
            await sleep(SECOND);

            hang(hung);
            compute(ms);
            world.invocation.requests = 0;
            assert.ok((await lock.check()) > 0);
            world.invocation.hasEnded = true;
            return world.invocation.requests;
        };

        for (const [ms, hung] of [
            [0, 0],
            [5 * MINUTE, 0],
            [0, 2],
        ]) {
            const forOne = await requests("report", ms, hung);
            assert.ok(forOne <= 30, `${forOne} requests`);
            assert.equal(await requests(RESOURCES, ms, hung), forOne + more);
        }
    });
}

simulated("a check gives a slow node the whole node timeout", async () => {
    const { client, plan } = setUp();
    const lock = await client.acquire("report", 2500, { nodeTimeout: 2000 });
    plan.trip = 1500;
    assert.ok((await lock.check()) > 0);
});

simulated("a refusal that follows a timeout does not confirm a lost lock", async () => {
    const { client, plan, servers } = setUp();
    const lock = await client.acquire("report", MINUTE);
    await sleep(SECOND);
    for (const server of servers) {
        server.flush();
        server.losesRequest = true;
    }

    Object.assign(plan.fault, { kind: "outage", nodes: 3, to: 10 * SECOND });
    assert.equal(await lock.check(), 0);
    assert.ok(world.now < 20 * SECOND && world.invocation.requests < 20);
});

const waits = [
    { runtime: "node", ttl: MINUTE, seconds: 1, isHeld: true },
    { runtime: "supabase", ttl: MINUTE, seconds: 1, isHeld: true },
    { runtime: "other edge", ttl: 10 * SECOND, seconds: 10, isHeld: false },
    { runtime: "workerd", ttl: 10 * SECOND, seconds: 10, isHeld: false },
    { runtime: "workerd", ttl: HOUR, seconds: 301.5, isHeld: true },
];
for (const { runtime, ttl, seconds, isHeld } of waits) {
    simulated(`in ${runtime}, check() waits ${seconds} s for a hung majority`, async () => {
        const { client, hang } = setUp({ runtime });
        const lock = await client.acquire("report", ttl);
        hang(2);

        assert.equal((await lock.check()) > 0, isHeld);
        assert.equal(Math.round((2 * world.now) / SECOND) / 2, seconds);
        assert.ok(world.invocation.requests <= 33, `${world.invocation.requests} requests`);
    });
}

for (const runtime of ["workerd", "local workerd"]) {
    simulated(`ten calls that watch their jobs share their requests in ${runtime}`, async () => {
        const { client, servers } = setUp({ runtime, nodes: 1 });
        const jobs = Array.from({ length: 10 }, (_, id) => `job${id}`);
        for (const job of jobs)
            servers[0].execute([
                "SET",
                `${job}@1`,
                `${"a".repeat(32)}00000001`,
                "NX",
                "PX",
                `${HOUR}`,
            ]);

        const errors = await Promise.all(
            jobs.map((job) => once(client, job, 1, HOUR, () => {}).catch((error) => error)),
        );
        assert.ok(
            errors.every((error) => /no sign of life/.test(error?.message)),
            `${errors[0]}`,
        );
        assert.ok(world.invocation.requests <= 15, `${world.invocation.requests} requests`);
    });

    simulated(`ten jobs of 23 s on three nodes share their heartbeats in ${runtime}`, async () => {
        const { client } = setUp({ runtime });
        const run = (id) =>
            once(client, `job${id}`, 1, HOUR, () => sleep(23 * SECOND + 100 * id).then(() => id));

        const ids = Array.from({ length: 10 }, (_, id) => id);
        assert.deepEqual(await Promise.all(ids.map(run)), ids);
        assert.ok(world.invocation.requests <= 45, `${world.invocation.requests} requests`);
    });
}
