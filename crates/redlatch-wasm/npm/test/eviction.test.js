// The warning of a server that may evict keys.
import assert from "node:assert/strict";
import { test } from "node:test";
import { useServers } from "../../../../tests/kit/fleet.js";
import { run } from "../../../../tests/kit/processes.js";
import "./installed.js";

const [{ client: redis, port }] = await useServers(1);

const clients = {
    connect: `await (await import("redlatch/connect")).connect("redis://127.0.0.1:${port}", patience)`,
    ioredis: "new Redlatch([ioredis(redis)], patience)",
    "the drop-in": 'new (await import("redlatch/redlock")).default([redis], patience)',
};

/** Runs a script that takes a lock with each of so many clients. Returns its output. */
async function logOf(client, count) {
    const script = `import { Redis } from "ioredis";
        import { Redlatch, ioredis } from "redlatch";

        const patience = { nodeTimeout: 600_000 };
        const redis = new Redis(${port}, "127.0.0.1", { enableReadyCheck: false });
        for (let turn = 0; turn < ${count}; turn += 1) await (${client}).using(["job"], 3_600_000, () => {});
        await redis.quit();`;
    const { code, log } = await run(process.execPath, ["--input-type=module", "-e", script]);
    assert.equal(code, 0, log);
    return log;
}

for (const [name, client] of Object.entries(clients)) {
    test(`${name} warns once of a server that may evict keys, even in a script with one short lock`, async () => {
        await redis.config("SET", "maxmemory", "100mb", "maxmemory-policy", "volatile-lru");
        for (const count of [1, 3]) {
            await redis.script("FLUSH");
            const log = await logOf(client, count);
            assert.equal(log.split("may evict").length, 2, log);
            assert.match(log, /127\.0\.0\.1:\d+ may evict .*volatile-lru.*noeviction/);
        }
    });
}

test("a server that evicts nothing, or hides its INFO, causes no warning", async () => {
    for (const [limit, policy, rule] of [["0", "allkeys-lru", "+info"], ["100mb", "noeviction", "+info"], ["100mb", "allkeys-lru", "-info"]]) {
        await redis.config("SET", "maxmemory", limit, "maxmemory-policy", policy);
        await redis.acl("SETUSER", "default", rule);
        assert.equal(await logOf(clients.connect, 1), "", `${limit} ${policy} ${rule}`);
    }
});
