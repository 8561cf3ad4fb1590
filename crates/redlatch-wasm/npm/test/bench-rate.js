// Locks a second in Node on one server and on three, beside node-redlock: `just bench-npm rate`.
// After `npm install --prefix target syncguard`, that is measured too.
import { Redlatch, ioredis } from "redlatch";
import { connect } from "redlatch/connect";
import Redlock from "redlock";
import { startRedis } from "../../../../tests/kit/fleet.js";
import { port } from "../../../../tests/kit/ports.js";
import "./installed.js";

const WARM_UP_LOCKS = 1500;

const servers = await Promise.all([0, 1, 2].map(async () => startRedis(await port())));
const ways = {
    acquire: async (client, name) => (await client.acquire([name], 10_000)).release(),
    using: (client, name) => client.using([name], 10_000, async () => {}),
};

/** It has fences, but knows only one server. */
async function syncguard(redis) {
    const library = await import("syncguard/redis").catch(() => undefined);
    if (!library) return {};

    const [backend, lock] = [library.createRedisBackend(redis), library.createLock(redis)];
    const acquire = ([key], ttlMs) => backend.acquire({ key, ttlMs });
    return { syncguard: { acquire, using: ([key], ttlMs, work) => lock(work, { key, ttlMs }) } };
}

for (const nodes of [1, 3]) {
    const redis = servers.slice(0, nodes).map((server) => server.connect());
    const urls = servers.slice(0, nodes).map(({ port }) => `redis://127.0.0.1:${port}`);
    const subjects = {
        "node-redlock": new Redlock(redis),
        connect: await connect(urls),
        ioredis: new Redlatch(redis.map((it) => ioredis(it))),
        ...(nodes === 1 && (await syncguard(redis[0]))),
    };
    const clients = Object.values(subjects);

    // Without a warm-up, the first row would measure code that V8 has not optimised yet.
    for (const client of clients) {
        for (const lock of Object.values(ways)) {
            for (let count = 0; count < WARM_UP_LOCKS; count += 1) await lock(client, "warm-up");
        }
    }

    for (const [way, workers] of Object.keys(ways).flatMap((way) => [[way, 1], [way, 64]])) {
        const rates = clients.map(() => []);
        // The clients take short turns, so that all see the same machine.
        for (let round = 0; round < 21 * clients.length; round += 1) {
            let done = 0;
            const start = performance.now();
            await Promise.all(Array.from({ length: workers }, async (_, worker) => {
                for (; performance.now() < start + 50; done += 1) await ways[way](clients[round % clients.length], `${round}:${worker}`);
            }));
            rates[round % clients.length].push((1000 * done) / (performance.now() - start));
        }
        const medians = rates.map((all) => Math.round(all.sort((a, b) => a - b)[all.length >> 1]));
        const shown = Object.keys(subjects).map((name, at) => `${name} ${medians[at]} (${(medians[at] / medians[0]).toFixed(2)})`);
        console.log(`${nodes} nodes, ${workers} workers, ${way}: ${shown.join(", ")}`);
    }
}
process.exit(0);
