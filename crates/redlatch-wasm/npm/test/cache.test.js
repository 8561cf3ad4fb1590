// The recipe that rebuilds a cache entry, taken from its page and run in Node.js and in workerd.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { describe, test } from "node:test";
import { useServers } from "../../../../tests/kit/fleet.js";
import { fromRoot } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { start, stop, until } from "../../../../tests/kit/processes.js";
import { close, listen, send, startUpstash, text } from "../../../../tests/kit/stub.js";
import { ask, startWorkerd } from "../../../../tests/kit/worker.js";
import { sample } from "../../../../tests/simulation/seed.js";
import "./installed.js";

const WAITERS = 200;
const RECOVER_AFTER = 200_000;

const page = readFileSync(fromRoot("docs/recipes.md"), "utf8");
// Twenty times the page's durations, which only a hang can reach.
const recipe = /^async function cached[^]*?^}/m
    .exec(page)[0]
    .replaceAll(/\d+_000/g, (ms) => 20 * ms.replace("_", ""));

const [{ client: redis, port: redisPort }] = await useServers(1);

const setups = [
    ["Node.js", startNode, "tcp"],
    ["a Worker over TCP", startWorker, "tcp"],
    ["a Worker over REST", startWorker, "rest"],
];

for (const [index, [name, startReplica, transport]] of setups.entries()) {
    /** Starts a rebuild in one replica, and lets the waiters miss the cache in another. */
    async function stampede(t) {
        await redis.flushall();
        const backend = await startBackend(t);
        const program = programOf(await addressOf(t, transport), backend.url);
        const [first, second] = [await startReplica(t, program), await startReplica(t, program)];

        const rebuilder = get(first).catch(() => "died");
        await until("the rebuild has begun", () => backend.builds.length === 1);
        const waiters = await miss(backend, second, WAITERS);
        return { backend, first, second, rebuilder, waiters };
    }

    const cases = {
        async "waiters read one rebuild concurrently, also after each invalidation"(t) {
            const { backend, second, rebuilder, waiters } = await stampede(t);
            // Waiters that read the cache under the lock would block each other here.
            backend.holdHitsUntil = WAITERS;
            await finishBuild(backend, 1, "first");
            assert.equal(await rebuilder, "first");
            assert.deepEqual(await tally(waiters), { first: WAITERS });
            assert.deepEqual(await lastFences(), [backend.builds[0].fence]);

            for (const count of [2, 3]) {
                backend.value = null;
                const requests = await miss(backend, second, 20);
                await finishBuild(backend, count, "fresh");
                assert.deepEqual(await tally(requests), { fresh: 20 });
                assert.equal(backend.builds.length, count);
            }
        },

        async "one waiter takes over from a rebuilder that fails"(t) {
            const { backend, rebuilder, waiters } = await stampede(t);
            send(backend.builds[0].response, 500, null);
            assert.equal(await rebuilder, "Error: the build has failed");

            await finishBuild(backend, 2, "second");
            assert.deepEqual(await tally(waiters), { second: WAITERS });
            assert.equal(backend.builds.length, 2);
        },

        async "one waiter takes over from a rebuilder that dies"(t) {
            const { backend, first, rebuilder, waiters } = await stampede(t);
            await first.close();
            assert.equal(await rebuilder, "died");

            // Let the dead rebuilder's lock expire early.
            assert.ok((await redis.pttl("prices@0")) <= RECOVER_AFTER);
            assert.equal(await redis.pexpire("prices@0", 1), 1);

            await finishBuild(backend, 2, "second");
            assert.deepEqual(await tally(waiters), { second: WAITERS });
            assert.equal(backend.builds.length, 2);
        },
    };

    describe(name, () => {
        for (const [title, check] of sample(Object.entries(cases), 1, index)) test(title, check);
    });
}

/** Starts a cache of one entry, and the source of its data. A build lasts until a test ends it. */
async function startBackend(t) {
    const backend = { value: null, builds: [], missed: new Set(), holdHitsUntil: 0 };
    const hits = [];

    function read(id, response) {
        if (backend.value === null) {
            backend.missed.add(id);
            return send(response, 200, null);
        }

        hits.push(response);
        if (hits.length < backend.holdHitsUntil) return;
        backend.holdHitsUntil = 0;
        for (const hit of hits.splice(0)) send(hit, 200, backend.value);
    }

    const server = await listen(async (request, response) => {
        const body = JSON.parse(await text(request));
        if (request.url === "/get") return read(body, response);
        if (request.url === "/build") return backend.builds.push({ fence: `${body}`, response });

        backend.value = body;
        send(response, 200, null);
    });
    t.after(() => close(server));
    return Object.assign(backend, { url: `http://127.0.0.1:${server.address().port}` });
}

async function addressOf(t, transport) {
    if (transport === "tcp") return `redis://127.0.0.1:${redisPort}`;

    const database = await startUpstash(redisPort, "token");
    t.after(() => database.close());
    return database.url.replace("//", "//:token@");
}

function programOf(address, backend) {
    return `
        import { runOnce } from "redlatch";
        import { connect } from "redlatch/connect";

        const redlatch = await connect("${address}", { nodeTimeout: 60_000 });
        ${recipe}

        async function call(path, body) {
            const init = { method: "POST", body: JSON.stringify(body), headers: { connection: "close" } };
            const response = await fetch("${backend}/" + path, init);
            if (!response.ok) throw new Error("the build has failed");
            return response.json();
        }

        async function handle(method) {
            if (method !== "GET") return "ready";
            const id = crypto.randomUUID();
            const cache = { get: () => call("get", id), set: (_key, value) => call("set", value) };
            return cached(cache, "prices", (_signal, lock) => call("build", lock.fence)).catch(String);
        }`;
}

async function startNode(t, program) {
    const httpPort = await port();
    const server = `import { createServer } from "node:http";
        createServer(async ({ method }, response) => response.end(await handle(method)))
            .listen(${httpPort}, "127.0.0.1");`;
    writeFileSync("cache-node.js", `${program}\n${server}`);
    const child = start(process.execPath, ["cache-node.js"]);
    t.after(() => stop(child));

    const url = `http://127.0.0.1:${httpPort}`;
    await until("the replica listens", () => ask(url, { method: "POST" }));
    return { url, close: () => stop(child) };
}

async function startWorker(t, program) {
    const handler = "export default { fetch: async ({ method }) => new Response(await handle(method)) };";
    writeFileSync("cache-worker.js", `${program}\n${handler}`);
    const worker = await startWorkerd("cache-worker.js");
    t.after(worker.close);
    return worker;
}

async function get({ url }) {
    return (await ask(url)).text();
}

/** Starts requests, and returns their pending responses once each has missed the cache. */
async function miss(backend, replica, count) {
    backend.missed.clear();
    const requests = Array.from({ length: count }, () => get(replica));
    await until("all requests have missed the cache", () => backend.missed.size === count);
    return requests;
}

async function finishBuild(backend, number, value) {
    const build = await until(`build ${number} has begun`, () => backend.builds[number - 1]);
    send(build.response, 200, value);
}

async function tally(requests) {
    const counts = {};
    for (const body of await Promise.all(requests)) counts[body] = (counts[body] ?? 0) + 1;
    return counts;
}

/** Returns the fence of the last grant of each lock. */
async function lastFences() {
    return redis.mget(await redis.keys("redlatch:fence:*"));
}
