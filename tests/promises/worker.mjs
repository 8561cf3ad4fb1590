// As worker.rs, with the npm package. Workers whose names begin with `connect` have no ioredis.
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { Redlatch, ioredis } from "redlatch";

const urls = process.env.REDLATCH_NODES.split(",");
const redlatch = process.argv[2].startsWith("connect")
    ? await (await import("redlatch/connect")).connect(urls)
    : new Redlatch(urls.map((url) => ioredis(new Redis(url).on("error", () => {}))));

async function takeTurns(name) {
    const options = { shared: name.startsWith("reader"), wait: 300_000 };
    for (;;) {
        await redlatch.using("turn", 5000, options, async (_, lock) => {
            console.log("in", name, lock.fence);
            await (process.env.HOLD_MS ? sleep(Number(process.env.HOLD_MS)) : once(process.stdin, "data"));
            console.log("out", name, 0);
        }).catch((error) => console.error(`${name}: ${error.message}`));
    }
}

await Promise.all(process.argv.slice(2).map(takeTurns));
