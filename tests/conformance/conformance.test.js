// Runs each row of the table with each client, on real servers: `just test-conformance`.
// The gate runs each row with a sample of the clients.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { describe, test } from "node:test";
import { loadScripts, useServers } from "../kit/fleet.js";
import { until } from "../kit/processes.js";
import { shareTimeWithNewServers, useVirtualTime } from "../kit/time.js";
import { sample } from "../simulation/seed.js";
import { IN_THIS_PROCESS, clients, has } from "./clients.js";
import { Scene } from "./scene.js";
import { table } from "./table.js";

const CLIENTS_IN_SAMPLE = 2;
/** Most tests wait for a timer. Each has its own name, user and address, so they can overlap. */
const CONCURRENT_TESTS = 8;

// Each client gets servers on its own clock. On a slow machine, virtual time falls behind real
// time: a server in real time would expire a key before a client in virtual time has renewed it.
useVirtualTime({ servers: false });
const inRealTime = await startServers();
shareTimeWithNewServers();
const inVirtualTime = await startServers();

/** Starts three servers that have the scripts. */
async function startServers() {
    const servers = await useServers(3);
    await loadScripts(servers);

    // Rows overlap, so the servers are hardly ever idle. A scene waits for each node itself.
    return servers.map((server) => ({ port: server.port, client: server.connect() }));
}

async function check({ given = [], call, work = [], outcome, message, leaves, lasts, maxConnections = Infinity }, who) {
    const servers = IN_THIS_PROCESS.includes(who) ? inVirtualTime : inRealTime;
    const scene = new Scene(servers, `job:${randomBytes(8).toString("hex")}@1`, who);
    try {
        for (const step of given) await step(scene);
        const result = call ? await scene.call(call, work) : {};
        // In an outage, chance decides whether a wait ends between two attempts, or during one.
        const endsDuringAttempt = result.outcome === "deadline" && call.wait > 0;
        assert.equal(endsDuringAttempt ? "outage" : result.outcome, outcome, `${result.outcome}: ${result.message}`);
        if (typeof message === "string") assert.ok(result.message.includes(message), result.message);
        else if (message) assert.match(result.message, message);
        assert.ok(scene.connections <= maxConnections, `${scene.connections} connections`);
        await scene.quiet();
        // A call returns when a majority has answered.
        if (leaves) await until(`the keys are ${leaves}`, async () => assert.deepEqual(await scene.contents(), leaves) ?? true);
        if (lasts) await scene.checkTtl(lasts);
    } finally {
        await scene.close();
    }
}

describe("the table", { concurrency: CONCURRENT_TESTS }, () => {
    const rows = Object.entries(table).flatMap(([topic, rows]) => Object.entries(rows).map(([name, row]) => [`${topic}: ${name}`, row]));

    for (const [index, [name, row]] of rows.entries()) {
        const { call } = [row, ...(row.given ?? [])].find((it) => it.call);
        const able = Object.keys(clients).filter((who) => has(who, call) && !row.except?.[who]);
        for (const who of sample(able, CLIENTS_IN_SAMPLE, index)) test(`${name} (${who})`, () => check(row, who));
    }
});
