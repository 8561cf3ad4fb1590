import { Redis } from "ioredis";
import { ContendedError, Redlatch, ioredis } from "redlatch";

const clients = process.env.REDLATCH_NODES.split(",").map((url) => new Redis(url));
const redlatch = new Redlatch(clients.map((client) => ioredis(client)));

try {
    await redlatch.using("nightly-report", 30_000, async (signal, lock) => {
        console.log("writing the report with fence", lock.fence);
    });
} catch (error) {
    if (!(error instanceof ContendedError)) throw error;
    console.log("another program is writing it");
}
for (const client of clients) await client.quit();
