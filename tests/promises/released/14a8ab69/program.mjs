import { Redis } from "ioredis";
import { Redlatch, ioredis } from "redlatch";

// The application's clients, and a separate one for locks beside each.
const shared = process.env.REDLATCH_NODES.split(",").map((url) => new Redis(url));
const clients = shared.map((redis) => redis.duplicate({ socketTimeout: 20_000 }));
for (const client of clients) client.on("error", (error) => console.warn(error.message || error.code));
const redlatch = new Redlatch(clients.map((client) => ioredis(client)), { keyPrefix: "lock:" });

try {
    await redlatch.using("nightly-report", 30_000, async (signal, lock) => {
        console.log("writing with fence", lock.fence);
    });
} finally {
    for (const client of [...shared, ...clients]) client.disconnect();
}
