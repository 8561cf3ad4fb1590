// The JavaScript clients of the table of failovers. `clients.js` describes the arguments and lines.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { runInThisContext } from "node:vm";
import { FRESH } from "../kit/paths.js";

const require = createRequire(`${FRESH}/`);
const { Cluster, Redis } = require("ioredis");
const { Redlatch, ioredis } = require("redlatch");
const { connect } = require("redlatch/connect");

const { url, passwordFile, documented, place, seeds, login, held, ttl, restartGuard } = JSON.parse(process.argv[2]);
const credentials = () => ({ password: readFileSync(passwordFile, "utf8") });
const redlatch = url ? await connect(url, { credentials, restartGuard }) : withIoredis();

function withIoredis() {
    const options = runInThisContext(`(${documented})`);
    const redis = seeds
        ? new Cluster(seeds, { ...options, redisOptions: { ...options.redisOptions, ...login } })
        : new Redis({ ...options, ...place, ...login });
    redis.on("error", () => {});
    return new Redlatch([ioredis(redis)], { restartGuard });
}

await redlatch.using(held, ttl, { wait: ttl }, async () => {
    console.log("held");
    for await (const name of createInterface(process.stdin)) {
        try {
            console.log("fence", await redlatch.using(name, 5000, { wait: 1000 }, (_, lock) => `${lock.fence}`));
        } catch (error) {
            if (error.isDenied) console.error("denied:", error.message);
            console.log("failed", error.message);
        }
    }
});
// With `connect`, the process has to end by itself.
if (!url) process.exit(0);
