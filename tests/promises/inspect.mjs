// Prints what the npm package sees of each lock in its arguments, for test_stored.py.
import { holder } from "redlatch";
import { connect } from "redlatch/connect";

const redlatch = await connect(process.env.REDLATCH_NODES, { keyPrefix: "lock:", nodeTimeout: 9000 });
const seen = {};
for (const name of process.argv.slice(2)) {
    const resources = name.split(" ");
    const { state, revoked, done = false, shared = false, nodes } = await redlatch.inspect(resources);
    seen[name] = {
        state: revoked ? "revoked" : state,
        done,
        shared,
        fence: nodes[0].fence ?? null,
        holder: (await holder(redlatch, resources[0]))?.name ?? null,
    };
}
console.log(JSON.stringify(seen));
