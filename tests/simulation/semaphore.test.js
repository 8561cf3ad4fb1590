// Waiters for a permit on nodes that refuse `MGET`, in virtual time.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { FRESH } from "../kit/paths.js";
import { createNodes } from "./node.js";
import { simulated } from "./simulated.js";
import { all, createInvocation, imitate, sleep, world } from "./world.js";

const require = createRequire(`${FRESH}/`);
const { Redlatch, Semaphore, ioredis, upstash } = require("redlatch");
const HOUR = 3_600_000;

/** Returns a semaphore, and the locks of all its permits. */
async function fullSemaphore(runtime, permits, outage = { from: 0, to: 0 }) {
    const count = runtime === "node" ? 1 : 3;
    const fault = { kind: "outage", nodes: count, ...outage };
    const nodes = createNodes({ nodes: count, trip: 10, cost: 0.02, fault });
    for (const node of nodes) {
        const execute = node.execute.bind(node);
        node.execute = (args) => (args[0] === "MGET" ? { error: "CROSSSLOT" } : execute(args));
    }

    imitate(runtime);
    if (runtime !== "node") world.invocation = createInvocation();
    const overHttp = ({ index, fetch }) =>
        upstash({ url: `https://n${index}.test`, token: "secret", fetch });
    const client = new Redlatch(
        nodes.map(runtime === "node" ? (node) => ioredis(node.connect()) : overHttp),
    );
    const held = await all(permits, (index) => client.acquire(`exports#${index + 1}`, HOUR));
    return { semaphore: new Semaphore(client, "exports", permits), held };
}

for (const [permits, freed, within] of [
    [20, 20, 6000],
    [3, 1, 26_000],
]) {
    for (const outage of [undefined, { from: 1000, to: 25_000 }]) {
        simulated(
            `over HTTP, it finds ${freed} of ${permits} permits ${outage ? "after" : "without"} an outage`,
            async () => {
                const { semaphore, held } = await fullSemaphore("workerd", permits, outage);
                const waiting = semaphore.acquire(HOUR, { wait: 120_000 });
                await sleep(60_000);
                await all(freed, (index) => held[index].release());

                await waiting;
                assert.ok(world.now < 60_000 + within, `${world.now}`);
                assert.ok(world.invocation.requests < 350, `${world.invocation.requests}`);
            },
        );
    }
}

for (const wait of [25_000, 120_000]) {
    simulated(`a wait of ${wait} ms does not report an outage that has ended`, async () => {
        const { semaphore } = await fullSemaphore("workerd", 3, { from: 500, to: 15_000 });
        await sleep(500);
        await assert.rejects(semaphore.acquire(HOUR, { wait }), { name: "ContendedError" });
    });
}

simulated("a waiter does not keep the errors of its attempts", async () => {
    setFlagsFromString("--expose-gc");
    const heapAfter = async (ms) => {
        await sleep(ms);
        runInNewContext("gc")();
        return process.memoryUsage().heapUsed;
    };
    const { semaphore, held } = await fullSemaphore("node", 50);
    const waiting = semaphore.acquire(HOUR, { wait: HOUR });

    const before = await heapAfter(60_000);
    const growth = (await heapAfter(300_000)) - before;
    await held[0].release();
    await waiting;
    // It has made about 10,000 attempts meanwhile.
    assert.ok(growth < 2_000_000, `${growth}`);
});

const usesOfTwentyMinutes = {
    "one long hold": (semaphore) => semaphore.using(30_000, () => sleep(HOUR / 3)),
    "one hold without renewals": (semaphore) => semaphore.using(2 * HOUR, () => sleep(HOUR / 3)),
    "many short holds": async (semaphore) => {
        while (world.now < HOUR / 3) await semaphore.using(30_000, () => sleep(900));
    },
};

for (const [name, use] of Object.entries(usesOfTwentyMinutes)) {
    simulated(
        `the nodes have the number of permits during ${name}, and not for long afterwards`,
        async () => {
            const [node] = createNodes({
                nodes: 1,
                trip: 10,
                cost: 0.02,
                fault: { kind: "outage", nodes: 0, from: 0, to: 0 },
            });
            const execute = node.execute.bind(node);
            const writes = [];
            node.execute = (args) => {
                if (args[1] === "exports#permits")
                    writes.push([Math.round(world.now / 60_000), args[4]]);
                return execute(args);
            };

            imitate("node");
            await use(new Semaphore(new Redlatch([ioredis(node.connect())]), "exports", 2));
            await sleep(HOUR);
            assert.deepEqual(
                writes.slice(0, 5),
                [0, 4, 8, 12, 16].map((minute) => [minute, "300"]),
            );
            assert.ok(writes.at(-1)[0] <= 20, `${writes}`);
        },
    );
}
