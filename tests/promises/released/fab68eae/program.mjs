import { connect } from "redlatch/connect";

// No binding means a direct connection, and a long-lived process needs no real `waitUntil`.
const redlatch = await connect(process.env.REDLATCH_NODES, {
    keyPrefix: "lock:",
    binding: undefined,
    releaseInBackground: true,
    waitUntil: () => {},
});

await redlatch.using("report", 30_000, async (signal, lock) => {
    if ((await lock.check()) === 0) throw await lock.lost;
    console.log("fence", lock.fence);
});
await redlatch.close();
