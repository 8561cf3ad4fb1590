// Clients with different lists of nodes, in each pair of clients.
import assert from "node:assert/strict";
import { resolve } from "node:path";
import { after, before, test } from "node:test";
import { Redis } from "ioredis";
import { Redlatch, ioredis, upstash } from "redlatch";
import Redlock from "redlatch/redlock";
import { startFleet } from "./lib/fleet.js";
import { run } from "./lib/processes.js";

const patience = { nodeTimeout: 20_000 };
let fleet;
before(async () => (fleet = await startFleet(Array(5).fill("stub"))));
after(() => fleet.close());

const redis = (node) => fleet.nodes[node].redis.client;
const http = (node) => upstash({ ...fleet.config.nodes[node], insecure: true });
const clients = {
    ioredis: (nodes) => new Redlatch(nodes.map((node) => ioredis(redis(node)))).using("job", 60_000, patience, () => {}),
    HTTP: (nodes) => new Redlatch(nodes.map(http)).using("job", 60_000, patience, () => {}),
    "the drop-in": (nodes) => new Redlock(nodes.map(redis)).using(["job"], 60_000, () => {}).catch((error) => Promise.reject(error.cause)),
    async "the command"(nodes) {
        const flags = nodes.map((node) => `--node=redis://127.0.0.1:${fleet.config.redis[node]}`);
        const { code, log } = await run(resolve("../../debug/redlatch"), ["run", ...flags, "job", "--", "true"]);
        assert.equal(code, 0, log);
    },
};

for (const [first, one] of Object.entries(clients)) {
    for (const [second, other] of Object.entries(clients)) {
        test(`${second} refuses nodes 3, 4, 5 while ${first} has 1, 2, 3`, async () => {
            for (const node of [0, 1, 2, 3, 4]) await redis(node).flushall();
            await one([0, 1, 2]);
            await assert.rejects(other([2, 3, 4]), /has another list of nodes \(3 in all; in common: [^,]+\)/);
            // A node that has lost its data is not another node.
            await redis(0).flushall();
            await other([0, 1, 2]);
            await one([0, 1, 2]);
        });
    }
}

test("one server under two names is refused, also where scripts cannot read its run_id", async (t) => {
    await redis(0).acl("SETUSER", "blind", "on", "nopass", "~*", "+@all", "-info");
    const blind = new Redis({ port: fleet.config.redis[0], username: "blind", password: "none", enableReadyCheck: false });
    t.after(() => blind.disconnect());
    for (const client of [redis(0), blind]) {
        const redlatch = new Redlatch([ioredis(client, "a"), ioredis(client, "b"), http(1)]);
        await assert.rejects(redlatch.acquire("job", 60_000), /a is the same server as b/);
    }
});

test("only the first lock of a client waits for the comparison", async () => {
    let commands = 0;
    const redlatch = new Redlatch([{ send: (args) => ((commands += 1), redis(0).call(...args)) }], { keyPrefix: "one:" });
    for (const expected of [4, 6, 8]) {
        await redlatch.using("job", 60_000, patience, () => {});
        assert.equal(commands, expected);
    }
});
