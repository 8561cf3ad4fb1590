import { connect } from "redlatch/connect";

const redlatch = await connect(process.env.REDLATCH_NODES, { nodeTimeout: 5000 });
const lock = await redlatch.acquire("report", 30_000);
console.log("fence", lock.fence);

// `close` waits for a release that the program has not awaited.
void lock.release();
await redlatch.close();
process.exit(0);
