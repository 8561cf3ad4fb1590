// Each row of docs/permissions.md, on a real server, with a key prefix and a database.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import Redis4 from "ioredis-4";
import { createClient } from "redis";
import { Redlatch, Semaphore, announce, holder, ioredis, nodeRedis, runOnce } from "redlatch";
import {
    startCluster,
    startRedis,
    startSentinel,
    useServers,
} from "../../../../tests/kit/fleet.js";
import { CLI, fromRoot } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { run, until } from "../../../../tests/kit/processes.js";
import "./installed.js";

const PREFIX = "job:";
const DATABASE = 2;
const TTL = 600_000;
const patience = { nodeTimeout: 60_000, wait: 120_000 };

const page = readFileSync(fromRoot("docs/permissions.md"), "utf8");
// tests/failovers uses the rights on sentinels.
const [ofServers] = page.split("## Sentinels");
const rows = [...ofServers.matchAll(/^\| (.*?) \| (`.*) \|$/gm)].map(([, use, cell]) => {
    const quoted = [...cell.replaceAll("\\|", "|").matchAll(/`([^`]+)`/g)];
    const words = quoted.flatMap(([, text]) => text.split(" "));
    const suffix = cell.includes("append `:` and the prefix") ? `:${PREFIX}` : "";
    const rights = words.filter((word) => /^[~+&]|^resetchannels$/.test(word));
    return { use, rights: rights.map((right) => (right[0] === "~" ? right + suffix : right)) };
});
const rowOf = (start) => rows.find(({ use }) => use.startsWith(start));

const [usual] = await useServers(1);
const BASE = ["scripts", "to send", "a database"];

/** By the start of its row: the rows that it builds on, and what it allows. */
const uses = {
    scripts: {
        async check(user) {
            await lockInBoth(user);
            const job = () => runOnce(user.client(), "report", 1, TTL, () => {});
            assert.equal((await job()).state, "ran");
            assert.equal((await job()).state, "done");
        },
    },
    "to send": { check: lockInNode },
    "a database": { check: lockInNode },
    queues: {
        async check({ client, admin, ran }) {
            const held = await client().acquire("a", TTL);
            const waited = client().using("a", TTL, () => {});
            await ran("subscribe");
            await until("it queues", () => admin.exists("redlatch:queue:{job:a}"));
            await held.release();
            await waited;
            const denials = await admin.acl("LOG");
            assert.doesNotMatch(denials.join(), /publish|pubsub|redlatch:(notify|queue)/);
        },
    },
    "restart guard": {
        async check(user) {
            const guarded = user.client({ restartGuard: TTL });
            await assert.rejects(guarded.tryAcquire("a", TTL), { name: "QuarantinedError" });
            await user.admin.flushdb();
            await user.command(["declare-fresh"]);
            await lockInBoth(user, { restartGuard: TTL }, ["--restart-guard=10m"]);
        },
    },
    "shared locks": {
        base: [...BASE, "queues"],
        async check(user) {
            const read = () => user.client().acquire("a", TTL, { shared: true });
            for (const reader of [await read(), await read()]) {
                await reader.extend();
                await reader.release();
            }
            await lockInNode(user);
        },
    },
    "jobs on a server": {
        server: async () => {
            const cache = ["--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru"];
            return startRedis(await port(), cache, fromRoot("target/servers/redis/redis-server"));
        },
        async check({ client, admin }) {
            const job = () => runOnce(client(), "report", 1, TTL, { wait: 0 }, () => {});
            assert.equal((await job()).state, "ran");
            assert.equal(await admin.del("job:report@1"), 1);
            assert.equal((await job()).state, "done");
        },
    },
    semaphores: {
        async check({ client, ran }) {
            const take = () => new Semaphore(client(), "exports", 3).acquire(TTL);
            const held = [await take(), await take(), await take()];
            const waited = take();
            await ran("mget");
            await held[0].release();
            await waited;
        },
    },
    "servers of a Redis Cluster": {
        server: async () => (await startCluster(1))[0],
        // A cluster has no other.
        db: 0,
        check: (user) => lockInShell(user, [], `redis+cluster://${login(user.server.port)}`),
    },
    "a primary behind Sentinel": {
        async check(user, t) {
            const sentinel = await startSentinel({ locks: user.server.port });
            t.after(sentinel.close);

            await lockInShell(
                user,
                [],
                `redis+sentinel://${login(sentinel.port)}/locks/${DATABASE}`,
            );
            await user.ran("role");
        },
    },
    "ioredis 4": { check: (user) => lockInNode(user, {}, { Redis: Redis4 }) },
    "`pingInterval`": {
        async check({ url, admin }, t) {
            const redis = await createClient({ url, pingInterval: 20 }).connect();
            t.after(() => redis.on("error", () => {}).destroy());
            await once(redis, "ping-interval");
            const redlatch = new Redlatch([nodeRedis(redis)], { ...patience, keyPrefix: PREFIX });
            assert.equal(await redlatch.using("a", TTL, () => admin.exists("job:a")), 1);
        },
    },
    "to show who": {
        async check({ client }) {
            const named = client();
            await announce(named, "worker-7");
            await named.acquire("a", TTL);
            assert.equal((await holder(client(), "a")).name, "worker-7");
        },
    },
    "to detect clients": {
        async check({ client, admin }) {
            await client().acquire("a", TTL);
            await until("it has registered", () => admin.exists("redlatch:settings:job:"));
        },
    },
    "health checks": {
        async check({ client, command, admin, calls }) {
            // This server does not persist its data, which the doctor learns from INFO.
            assert.match(await command(["doctor"], { codes: [0, 1] }), /appendonly/);

            const redlatch = client();
            const names = Array.from({ length: 40 }, (_, index) => `${index}`);
            await until("locks share their scripts", async () => {
                await admin.config("RESETSTAT");
                await Promise.all(names.map((name) => redlatch.using(name, TTL, () => {})));
                return (await calls("eval")) + (await calls("evalsha")) < 2 * names.length;
            });
        },
    },
    "plain dialect": {
        base: ["to send", "a database"],
        check: (user) => lockInBoth(user, { plain: true }, ["--plain"]),
    },
    "plain dialect on Redis": withoutScripts("redis"),
    "plain dialect on Valkey": withoutScripts("valkey"),
};

test("each row has a check", () => {
    assert.deepEqual(Object.keys(uses).map(rowOf), rows);
});

for (const [name, { base = BASE, server: startServer, db, check }] of Object.entries(uses)) {
    test(`the rights suffice: ${rowOf(name).use}`, async (t) => {
        const server = (await startServer?.()) ?? usual;
        if (server !== usual) t.after(server.close);
        await check(await createUser(t, server, rightsOf([...base, name]), db), t);
    });
}

test("no row that the others build on can be left out", async (t) => {
    for (const missing of BASE) {
        const user = await createUser(t, usual, rightsOf(BASE.filter((it) => it !== missing)));
        await assert.rejects(lockInNode(user), /NOPERM|no scripts|in another database/);
    }
});

test("each pattern of channels suits a user who has all channels, as in Redis 6.2", async () => {
    const spans = page.replaceAll("\\|", "|").match(/(?<=`)[^`\n]*&[^`\n]*(?=`)/g);
    const grant = (rights) => usual.client.acl("SETUSER", "old", "allchannels", ...rights);
    for (const span of spans) await grant(span.split(" "));
    await assert.rejects(grant(["&redlatch:notify:*"]), /resetchannels/);
});

test("the user for shared nodes locks in a database", async (t) => {
    const [, rights] = /^ACL SETUSER a on >PASSWORD (.*)/m.exec(page);
    const user = await createUser(t, usual, rights.replaceAll(/\ba:/g, PREFIX).split(" "));
    await user.command(["load-scripts"], { node: `redis://127.0.0.1:${usual.port}` });
    await lockInBoth(user);
});

function rightsOf(names) {
    return names.flatMap((name) => rowOf(name).rights);
}

function login(port) {
    return `locker:sesame@127.0.0.1:${port}`;
}

function withoutScripts(kind) {
    return {
        base: ["a database"],
        server: async () =>
            startRedis(await port(), [], fromRoot(`target/servers/${kind}/${kind}-server`)),
        check: (user) => lockInShell(user, ["--plain"]),
    };
}

/** Empties the server, and gives it a user with just these rights. */
async function createUser(t, server, rights, db = DATABASE) {
    const admin = server.connect({ db });
    await admin.acl("SETUSER", "locker", "reset", "resetchannels", "on", ">sesame", ...rights);
    await admin
        .pipeline()
        .flushall()
        .script("FLUSH")
        .config("RESETSTAT")
        .acl("LOG", "RESET")
        .exec();

    const url = `redis://${login(server.port)}/${db}`;
    const calls = async (name) => {
        const pattern = new RegExp(`cmdstat_${name}:calls=(\\d+)`);
        return Number(pattern.exec(await admin.info("commandstats"))?.[1] ?? 0);
    };
    return {
        server,
        admin,
        url,
        calls,
        ran: (name) => until(`the server has run ${name}`, () => calls(name)),
        client(options, redisOptions) {
            const redis = server.connect({
                username: "locker",
                password: "sesame",
                db,
                ...redisOptions,
            });
            t.after(() => redis.disconnect());
            return new Redlatch([ioredis(redis)], { ...patience, keyPrefix: PREFIX, ...options });
        },
        async command(args, { node = url, input, codes = [0] } = {}) {
            const flags = [`--node=${node}`, `--key-prefix=${PREFIX}`, "--node-timeout=60s"];
            const piped = ["-c", 'echo "$0" | "$@"', input ?? "", CLI, ...args, ...flags];
            const { code, out, log } = await run("sh", piped);
            assert.ok(codes.includes(code), log);
            return out.trim();
        },
    };
}

async function lockInBoth(user, options, flags = []) {
    await lockInNode(user, options);
    await lockInShell(user, flags);
}

async function lockInNode({ client, admin }, options, redisOptions) {
    const lock = await client(options, redisOptions).tryAcquire("a", TTL);
    assert.equal(await admin.exists("job:a"), 1, "the lock is in another database");
    await lock.extend();
    await lock.release();
    assert.equal(await admin.exists("job:a"), 0);
}

async function lockInShell({ command, admin }, flags, node) {
    const input = await command(["acquire", "--ttl=10m", "a", ...flags], { node });
    assert.equal(await admin.exists("job:a"), 1);
    await command(["extend", ...flags], { node, input });
    await command(["release", ...flags], { node, input });
    assert.equal(await admin.exists("job:a"), 0);
}
