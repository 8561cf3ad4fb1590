// Locks a second in Node on one server and on three, beside node-redlock: `just bench-npm rate`.
import { Redlatch, ioredis } from "redlatch";
import Redlock from "redlock";
import { startRedis } from "./lib/fleet.js";
import { port } from "./lib/processes.js";

const servers = await Promise.all([0, 1, 2].map(async () => startRedis(await port())));
const ways = {
    acquire: async (client, name) => (await client.acquire([name], 10_000)).release(),
    using: (client, name) => client.using([name], 10_000, async () => {}),
};
for (const nodes of [1, 3]) {
    const redis = servers.slice(0, nodes).map(({ client }) => client);
    const clients = [new Redlatch(redis.map((it) => ioredis(it))), new Redlock(redis)];
    for (const [way, workers] of Object.keys(ways).flatMap((way) => [[way, 1], [way, 64]])) {
        const rates = [[], []];
        // The clients take short turns, so that both see the same machine.
        for (let round = 0; round < 202; round += 1) {
            let done = 0;
            const start = performance.now();
            await Promise.all(Array.from({ length: workers }, async (_, worker) => {
                for (; performance.now() < start + 50; done += 1) await ways[way](clients[round % 2], `${round}:${worker}`);
            }));
            rates[round % 2].push((1000 * done) / (performance.now() - start));
        }
        const [ours, theirs] = rates.map((all) => Math.round(all.sort((a, b) => a - b)[50]));
        console.log(`${nodes} nodes, ${workers} workers, ${way}: ${ours}, node-redlock ${theirs}, ratio ${(ours / theirs).toFixed(2)}`);
    }
}
process.exit(0);
