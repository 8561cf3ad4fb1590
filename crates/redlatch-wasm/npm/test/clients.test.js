// Clients with the settings that applications give them.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { Redis as Upstash } from "@upstash/redis";
// In this order: both register their messages in protobufjs, where the later one wins.
import * as glide1 from "glide-1";
import * as glide2 from "@valkey/valkey-glide";
import { Cluster, Redis } from "ioredis";
import Redis4 from "ioredis-4";
import { Cluster as Cluster5, Redis as Redis5 } from "ioredis-5";
import Mock from "ioredis-mock";
import * as redis6 from "redis";
import redis3 from "redis-3";
import * as redis4 from "redis-4";
import * as redis5 from "redis-5";
import { ContendedError, Redlatch, Semaphore, bunRedis, glide, ioredis, nodeRedis, once, revoke } from "redlatch";
import { connect } from "redlatch/connect";
import Redlock, { ExecutionError } from "redlatch/redlock";
import { startCluster, startSentinel, useServers } from "../../../../tests/kit/fleet.js";
import { fromRoot } from "../../../../tests/kit/paths.js";
import { folder, run, until } from "../../../../tests/kit/processes.js";
import { useVirtualTime } from "../../../../tests/kit/time.js";
import { bun } from "../../../../tests/kit/tools.js";
import "./installed.js";

useVirtualTime();

const HOUR = 3_600_000;
const patience = { nodeTimeout: 20_000 };
const host = "127.0.0.1";
const socket = `${folder()}/redis.sock`;
const [server] = await useServers(1, ["--unixsocket", socket]);
const sentinel = await startSentinel({ main: server.port });
const shards = await startCluster(2);

after(() => Promise.all([sentinel.close(), ...shards.map((shard) => shard.close())]));

const single = (Kind, options) => () => new Kind({ host, port: server.port, ...options });
const cluster = (Kind, options) => () => new Kind([{ host, port: shards[0].port }], options);
const pipelined = { enableAutoPipelining: true };
const ofIoredis = {
    "ioredis 4": single(Redis4),
    "ioredis 5": single(Redis5),
    "ioredis 4 with automatic pipelines": single(Redis4, pipelined),
    "ioredis 5 with automatic pipelines": single(Redis5, pipelined),
    "ioredis 6 with automatic pipelines": single(Redis, pipelined),
    "a cluster of ioredis 4 with automatic pipelines": cluster(Redis4.Cluster, pipelined),
    "a cluster of ioredis 5 with automatic pipelines": cluster(Cluster5, pipelined),
    "a cluster of ioredis 6 with automatic pipelines": cluster(Cluster, pipelined),
    "ioredis with numbers as strings": single(Redis, { stringNumbers: true }),
    "ioredis 6 with the replies of RESP 3": single(Redis, { replyMapping: "resp3" }),
    "a cluster of ioredis with numbers as strings": cluster(Cluster, { redisOptions: { stringNumbers: true } }),
};

for (const [kind, create] of Object.entries({ ...ofIoredis, "ioredis-mock": () => new Mock() })) {
    test(`the drop-in locks with ${kind}`, async (t) => {
        const redis = create();
        t.after(() => redis.disconnect());
        const redlock = new Redlock([redis], { retryCount: 100 });
        // At once, and on both servers of a cluster.
        await Promise.all(["a", "b", "c", "d"].map(async (tag) => {
            const name = `{${tag}} ${t.name}`;
            const lock = await redlock.acquire([name], HOUR);
            assert.equal(await redis.get(name), lock.value);
            await assert.rejects(redlock.acquire([name], HOUR, { retryCount: 1, retryDelay: 1 }), ExecutionError);
            await (await lock.extend(2 * HOUR)).release();
            assert.equal(await redis.get(name), null);
        }));
    });
}

for (const [kind, create] of Object.entries(ofIoredis).filter(([kind]) => kind.includes("cluster"))) {
    test(`${kind} reports a moving slot, instead of retrying in silence`, async (t) => {
        const [target, source] = shards.map((shard) => shard.client);
        const slot = await source.cluster("KEYSLOT", "a");
        await target.cluster("SETSLOT", slot, "IMPORTING", await source.cluster("MYID"));
        await source.cluster("SETSLOT", slot, "MIGRATING", await target.cluster("MYID"));
        t.after(() => Promise.all([target, source].map((client) => client.cluster("SETSLOT", slot, "STABLE"))));

        const redis = create();
        t.after(() => redis.disconnect());
        const redlatch = new Redlatch([ioredis(redis)], patience);
        const error = await redlatch.tryAcquire(`{a} ${t.name}`, HOUR).catch((error) => error);
        assert.match(error.message, /TRYAGAIN/);
        assert.doesNotMatch(error.message, /Too many Cluster redirections/);
    });
}

const { NUMBER, BLOB_STRING, SIMPLE_STRING } = redis6.RESP_TYPES;
const typeMapping = { [NUMBER]: String, [BLOB_STRING]: Buffer, [SIMPLE_STRING]: Buffer };
const commandOptions = { typeMapping, asap: true };
const url = ({ port }) => `redis://${host}:${port}`;
/** Each kind of client of node-redis, before it connects. */
const ofNodeRedis = {
    client: (library, options) => library.createClient({ url: url(server), ...options }),
    cluster: (library, options) => library.createCluster({ rootNodes: [{ url: url(shards[0]) }], ...options }),
    pool: (library, options) => library.createClientPool({ url: url(server), ...options }),
    sentinel: (library, options) => library.createSentinel({ name: "main", sentinelRootNodes: [{ host, port: sentinel.port }], ...options }),
};
const nodeRedisOf = (kind, library, options, view = (client) => client) => async (t) => {
    const client = ofNodeRedis[kind](library, options);
    await client.connect();
    t.after(() => (client.close ?? client.disconnect).call(client));
    return nodeRedis(await view(client));
};
const glideOf = (Kind, options, target = () => server) => async (t) => {
    const configuration = { addresses: [{ host, port: target().port }], requestTimeout: 20_000, ...options };
    const client = await Kind.createClient(configuration);
    t.after(() => client.close());
    return glide(client, configuration);
};
const nodes = {
    "node-redis 4": nodeRedisOf("client", redis4),
    "a cluster of node-redis 4": nodeRedisOf("cluster", redis4),
    "`v4` of the legacy mode of node-redis 4": nodeRedisOf("client", redis4, { legacyMode: true }, (client) => client.v4),
    "node-redis 5 with options that it ignores": nodeRedisOf("client", redis5, { keyPrefix: "app:", legacyMode: true }),
    "node-redis 5 with RESP 3 and `withTypeMapping`": nodeRedisOf("client", redis5, { RESP: 3 }, (client) => client.withTypeMapping(typeMapping)),
    "node-redis 6 with a cache": nodeRedisOf("client", redis6, { clientSideCache: {} }),
    "node-redis 6 with RESP 2 and an empty prefix": nodeRedisOf("client", redis6, { RESP: 2, keyPrefix: Buffer.alloc(0) }),
    "node-redis 6 without its prefix": nodeRedisOf("client", { createClient: (options) => redis6.createClient({ ...options, keyPrefix: "app:" }).duplicate({ keyPrefix: undefined }) }),
    "a client that a sentinel of node-redis 6 lends": nodeRedisOf("sentinel", redis6, {}, (client) => client.acquire()),
};
for (const kind of Object.keys(ofNodeRedis)) {
    for (const [version, library] of [[5, redis5], [6, redis6]]) {
        nodes[`a ${kind} of node-redis ${version} with other types and another order`] = nodeRedisOf(kind, library, { commandOptions });
    }
}
for (const [version, { GlideClient, GlideClusterClient, Decoder }] of [[1, glide1], [2, glide2]]) {
    nodes[`GLIDE ${version} with bytes`] = glideOf(GlideClient, { defaultDecoder: Decoder.Bytes });
    nodes[`a cluster of GLIDE ${version}`] = glideOf(GlideClusterClient, {}, () => shards[0]);
}
nodes["GLIDE 2 with a cache, compression and RESP 2"] = glideOf(glide2.GlideClient, {
    clientSideCache: glide2.ClientSideCache.create(1024, 0),
    compression: { enabled: true, minCompressionSize: 6 },
    protocol: glide2.ProtocolVersion.RESP2,
});
for (const [kind, create] of Object.entries(ofIoredis)) {
    nodes[kind] = (t) => {
        const redis = create();
        t.after(() => redis.disconnect());
        return ioredis(redis);
    };
}

for (const [kind, create] of Object.entries(nodes)) {
    test(`locks and recipes work with ${kind}`, async (t) => {
        const node = await create(t);
        // The other servers of a cluster would take a waiter that listens for dead.
        if (kind.includes("cluster")) assert.equal(node.subscribe, undefined);
        if (node.isOrdered) {
            const count = () => node.send(["INCR", `count of ${kind}`], { signal: t.signal });
            assert.deepEqual(await Promise.all([count(), count()]), [1, 2]);
        }
        const redlatch = new Redlatch([node]);
        const lock = await redlatch.acquire(kind, HOUR, patience);
        assert.equal((await redlatch.inspect(kind, patience)).state, "held");
        await assert.rejects(redlatch.tryAcquire(kind, HOUR, patience), ContendedError);
        await lock.extend();
        assert.equal(await revoke(redlatch, kind, { now: true }), true);
        const job = () => once(redlatch, kind, 1, HOUR, patience, () => "ran");
        assert.deepEqual([await job(), await job()], ["ran", null]);
        await new Semaphore(redlatch, `permits of ${kind}`, 2).using(HOUR, patience, () => {});
    });
}

const databaseIn = (info) => / db=(\d+) /.exec(info)[1];
const databaseOf = async (t, node) => databaseIn(await node.send(["CLIENT", "INFO"], { signal: t.signal }));

/** A refusal names the database in which the library would have locked. */
const asRefusal = (text) => (/ignores that, so Redlatch 0.2.0 locked in database [01];/.test(text) ? "an error" : text);
const orRefusal = (database) => database.catch((error) => asRefusal(error.message));

function databasesInIoredis(t, address, db) {
    return Promise.all([Redis4, Redis5, Redis].map(async (Kind) => {
        const redis = new Kind(address, { db });
        t.after(() => redis.disconnect());
        return databaseOf(t, ioredis(redis));
    }).map(orRefusal));
}

function databasesInNodeRedis(t, address, database) {
    const open = (library) => nodeRedisOf("client", library, { url: address, database })(t);
    return Promise.all([redis4, redis5, redis6].map((library) => open(library).then((node) => databaseOf(t, node))).map(orRefusal));
}

async function databaseInBun(address) {
    const { code, out, log } = await run(bun(), ["-e", `
        const client = new Bun.RedisClient("${address}");
        console.log(await require("redlatch").bunRedis(client, { url: "${address}" }).send(["CLIENT", "INFO"]));
        client.close();
    `]);
    return code === 0 ? databaseIn(out) : asRefusal(log);
}

test("each library reads the database of an address as the manual says", async (t) => {
    const page = readFileSync(fromRoot("docs/node-services.md"), "utf8");
    const rows = [...page.matchAll(/^\| `([/?].*)` \| (.*) \| (.*) \| (.*) \|$/gm)];
    assert.equal(rows.length, 5);

    for (const [, form, ours, inIoredis, inOthers] of rows) {
        const address = url(server) + form;
        if (ours === "an error") {
            await assert.rejects(connect(address, patience), /two databases/);
        } else {
            const [redlatch, observer] = [await connect(address, patience), server.connect({ db: Number(ours) })];
            assert.equal(await redlatch.using("database", HOUR, () => observer.exists("database")), 1, form);
        }
        assert.deepEqual(await databasesInIoredis(t, address), Array(3).fill(inIoredis), form);
        assert.deepEqual([...(await databasesInNodeRedis(t, address)), await databaseInBun(address)], Array(4).fill(inOthers), form);
    }

    assert.equal(await databaseInBun(`redis+unix://${socket}?db=3`), "an error");
    const inCluster = `${url(server)}/3`;
    assert.throws(() => ioredis(new Cluster([inCluster], { lazyConnect: true })), /names database 3/);
    assert.throws(() => ioredis(new Cluster([{ port: server.port, db: 3 }], { lazyConnect: true })), /names database 3/);
    ioredis(new Cluster([inCluster], { lazyConnect: true, redisOptions: { db: 3 } }));
    for (const library of [redis5, redis6]) {
        assert.throws(() => nodeRedis(library.createCluster({ rootNodes: [{ url: inCluster }] })), /names database 3/);
        nodeRedis(library.createCluster({ rootNodes: [{ url: inCluster }], defaults: { database: 3 } }));
        nodeRedis(library.createCluster({ rootNodes: [{ url: inCluster }], defaults: { url: inCluster } }));
    }
    for (const databasesIn of [databasesInIoredis, databasesInNodeRedis]) {
        assert.deepEqual(await databasesIn(t, `${url(server)}/1`, 3), ["1", "1", "1"]);
    }
    for (const { GlideClient } of [glide1, glide2]) {
        assert.equal(await databaseOf(t, await glideOf(GlideClient, { databaseId: 3 })(t)), "3");
    }
});

test("a lock with a fence works with ioredis-mock", async () => {
    const redlatch = new Redlatch([ioredis(new Mock())]);
    const fence = () => redlatch.using("mock", HOUR, patience, (_, lock) => lock.fence);
    const first = await fence();
    assert.ok(first < (await fence()));
});

test("a client of node-redis that would lock in the wrong place, or not at all, is refused", (t) => {
    const old = ofNodeRedis.client(redis3);
    t.after(() => old.end(true));
    const refusals = [
        ...Object.values(ofNodeRedis).map((create) => [create(redis6, { keyPrefix: "app:" }), /`keyPrefix`.*pass one without/]),
        [ofNodeRedis.client(redis6, { keyPrefix: Buffer.from("app:") }).withTypeMapping({}), /`keyPrefix`/],
        [redis6.createMultiDbClient({ databases: [{ options: { url: url(server) } }] }).client, /multi-database.*separate client/],
        [ofNodeRedis.client(redis4, { legacyMode: true }), /legacy mode; pass `client.v4`/],
        [ofNodeRedis.client(redis6).legacy(), /legacy mode/],
        [old, /node-redis 3 \(upgrade it first\)/],
    ];
    for (const [client, message] of refusals) assert.throws(() => nodeRedis(client), { name: "InvalidRequestError", message });
});

test("a wait leaves the cache of node-redis as it is", async (t) => {
    const clientSideCache = new redis6.BasicClientSideCache();
    const client = await ofNodeRedis.client(redis6, { clientSideCache }).connect();
    t.after(() => client.destroy());
    await client.get("cached");
    const subscription = new AbortController();
    await nodeRedis(client).subscribe("channel", () => {}, subscription);
    subscription.abort();
    await until("it has left", async () => (await server.client.pubsub("CHANNELS", "channel")).length === 0);
    assert.equal(clientSideCache.size(), 1);
});

test("a client in the wrong place gets the advice for its library", async (t) => {
    const valkey = await glide2.GlideClient.createClient({ addresses: [{ host, port: server.port }], lazyConnect: true });
    const old = ofNodeRedis.client(redis3);
    t.after(() => (valkey.close(), old.end(true)));
    const libraries = {
        ioredis: [Redis4, Redis].map((Kind) => single(Kind, { lazyConnect: true })()),
        nodeRedis: [old, ofNodeRedis.client(redis4, { legacyMode: true }), ...Object.values(ofNodeRedis).map((create) => create(redis6))],
        glide: [valkey],
        upstash: [new Upstash({ url: "https://a.example.com", token: "t" })],
    };
    const places = { ioredis, nodeRedis, glide, bunRedis, Redlatch: (client) => new Redlatch([client]), Redlock: (client) => new Redlock([client]) };
    for (const [right, clients] of Object.entries(libraries)) {
        const wrong = Object.keys(places).filter((name) => name !== right && !(name === "Redlock" && right === "ioredis"));
        const advice = { name: "InvalidRequestError", message: new RegExp(`${right}\\(client`) };
        for (const client of clients) for (const name of wrong) assert.throws(() => places[name](client), advice, `${right} in ${name}`);
    }
    const { out, log } = await run(bun(), ["-e", `
        for (const Library of [require("redlatch").Redlatch, require("redlatch/redlock").default])
            try { new Library([new Bun.RedisClient("${url(server)}")]) } catch (error) { console.log(error.message) }
    `]);
    assert.equal(out.match(/bunRedis\(client/g)?.length, 2, log);
});
