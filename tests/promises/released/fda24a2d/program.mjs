import { connect } from "redlatch/connect";

// A handler may connect for each request, because the clients share their connections.
async function handle(name) {
    const redlatch = await connect(process.env.REDLATCH_NODES, { keyPrefix: "lock:" });
    await redlatch.using(name, 30_000, (signal, lock) => console.log("fence", lock.fence));
    await redlatch.close();
}

await Promise.all(["report", "export", "backup"].map(handle));
