// Each event on each topology, with all clients at once, on real servers: `just test-failovers`.
// It prints the seconds from each promotion to each client's next lock, and the errors until then.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { stop, until } from "../kit/processes.js";
import { TTL, clients, takesPart } from "./clients.js";
import { startNetwork } from "./network.js";
import { Cluster, MovingAddress, Sentinel } from "./topologies.js";

/** Only a client that never recovers takes this long. */
const HANG_MS = TTL + 60_000;
const common = ["a crash", "a silent primary", "a planned failover", "a rotated password"];
const table = [
    ["Sentinel", Sentinel, [...common, "a restart of the sentinels", "a crash beside a silent sentinel"]],
    ["Sentinel", Sentinel, ["a cut of the network", "a planned failover beside a hung sentinel"]],
    ["Sentinel with a restart guard", Sentinel, ["a crash"], { restartGuard: TTL }],
    ["a cluster", Cluster, [...common, "a resharding", "a rotated password, then a resharding"]],
    ["a moving address", MovingAddress, [...common, "a former primary without a link"]],
];
/** The gate runs these rows, and the nightly all. */
const inGate = new Set([
    "Sentinel: a restart of the sentinels",
    "Sentinel: a cut of the network",
    "a cluster: a silent primary",
    "a moving address: a former primary without a link",
]);
const rows = table.flatMap(([name, , events]) => events.map((event) => `${name}: ${event}`));
for (const row of inGate) assert.ok(rows.includes(row), `the table has no row "${row}"`);

startNetwork();

describe("failovers", { concurrency: 3 }, () => {
    for (const [name, Topology, events, settings = {}] of table) {
        for (const event of events) {
            const row = `${name}: ${event}`;
            test(inGate.has(row) ? `${row}, in the gate` : row, async (t) => {
                const topology = new Topology();
                t.after(() => topology.close());
                await topology.start(settings);
                console.log((await play(t, topology, event)).map((line) => `${row}: ${line}`).join("\n"));
            });
        }
    }
});

/** Returns the lines of the report. */
async function play(t, topology, event) {
    const kinds = Object.keys(clients).filter((kind) => takesPart(kind, topology, event));
    const names = await topology.names(2 * kinds.length);
    const cells = await Promise.all(kinds.map(async (kind, index) => {
        const [held, other] = names.slice(2 * index);
        const client = await clients[kind](topology, held);
        t.after(() => stop(client.process));
        return { kind, held, other, client };
    }));
    const held = cells.map((cell) => cell.held);
    await topology.replicate(held);

    // Without sentinels, a new process cannot find the primary.
    const connected = cells.filter(({ kind }) => kind !== "command");
    await topology[event]({
        untilAllRenew: (timeLeft) => Promise.all(held.map((name) => untilRenewed(name, timeLeft))),
        untilAllLock: () => Promise.all(connected.map((cell) => untilLocked(topology, cell))),
    });

    const promoted = performance.now();
    const results = await Promise.allSettled(cells.map(async (cell) => {
        const { kind, held, client } = cell;
        try {
            const errors = await untilLocked(topology, cell);
            const seconds = ((performance.now() - promoted) / 1000).toFixed(1);
            await untilRenewed(held, (name) => topology.primary.client.pttl(name));
            await client.end();
            return [`${kind}: ${seconds} s`, ...errors.map((error) => `${kind}: ${error}`)];
        } catch (error) {
            throw new Error(`${kind}: ${error.message}`);
        }
    }));
    assert.deepEqual(results.flatMap(({ reason }) => reason?.message ?? []), []);
    return results.flatMap(({ value }) => value);
}

/** Asks a client for a lock until the primary grants one. Returns each kind of error until then. */
async function untilLocked(topology, { client, other }) {
    const errors = new Map();
    for (const limit = performance.now() + HANG_MS; performance.now() < limit; await sleep(50)) {
        const answer = await client.lock(other);
        if (answer === `fence ${await topology.primary.client.get(`redlatch:fence:{${other}}`)}`) return [...errors.values()];

        const error = answer.startsWith("fence") ? "granted by the former primary" : answer;
        errors.set(error.replaceAll(/[\d.]+( m?s)?/g, ""), error);
    }
    assert.fail(`no lock on the primary: ${[...errors.values()].join("; ")}`);
}

/** Waits until the time that a key has left grows. */
async function untilRenewed(name, timeLeft) {
    let least = await timeLeft(name);
    await until(`${name} is renewed`, async () => {
        await sleep(100);
        const left = await timeLeft(name);
        least = Math.min(least, left);
        return left > least;
    }, TTL);
}
