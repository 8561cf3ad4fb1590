// Runs each row of the table with each client, on real servers: `just test-conformance`.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { describe, test } from "node:test";
import { useServers } from "../kit/fleet.js";
import { run, until } from "../kit/processes.js";
import { shareTimeWithNewServers, useVirtualTime } from "../kit/time.js";
import { IN_THIS_PROCESS, clients, has } from "./clients.js";
import { Scene } from "./scene.js";
import { table } from "./table.js";

// Each client gets servers on its own clock. On a slow machine, virtual time falls behind real
// time: a server in real time would expire a key before a client in virtual time has renewed it.
useVirtualTime({ servers: false });
const inRealTime = await startServers();
shareTimeWithNewServers();
const inVirtualTime = await startServers();

/** Starts three servers that have the scripts. */
async function startServers() {
    const servers = await useServers(3);

    // A program that has ended cannot send a script that the slowest node lacks.
    const nodes = servers.map((server) => `--node=redis://127.0.0.1:${server.port}`);
    const loaded = await run(join(import.meta.dirname, "../../target/debug/redlatch"), ["load-scripts", "--config=/dev/null", "--node-timeout=20s", ...nodes]);
    assert.equal(loaded.code, 0, loaded.log);
    return servers;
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

for (const [topic, rows] of Object.entries(table)) {
    for (const [name, row] of Object.entries(rows)) {
        describe(name, { concurrency: true }, () => {
            const { call } = [row, ...(row.given ?? [])].find((it) => it.call);
            for (const who of Object.keys(clients)) if (has(who, call) && !row.except?.[who]) test(`${topic}: ${name} (${who})`, () => check(row, who));
        });
    }
}
