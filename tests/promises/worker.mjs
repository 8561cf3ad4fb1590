// As worker.rs, with the npm package.
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { Redlatch, ioredis } from "redlatch";

const nodes = process.env.REDLATCH_NODES.split(",").map((url) => ioredis(new Redis(url)));
const [redlatch, name] = [new Redlatch(nodes), process.argv[2]];
for (;;) {
    await redlatch.using("turn", 5000, async (_, lock) => {
        console.log("in", name, lock.fence);
        await sleep(Number(process.env.HOLD_MS));
        console.log("out", name, 0);
    });
}
