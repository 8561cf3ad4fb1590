// Lists of nodes, servers that are listed twice, and users who may not send scripts.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { Duplex } from "node:stream";
import { after, before, beforeEach, test } from "node:test";
import { GlideClient } from "@valkey/valkey-glide";
import { Cluster, Redis } from "ioredis";
import { RESP_TYPES, createClient, createCluster } from "redis";
import { Redlatch, bunRedis, glide, ioredis, nodeRedis, resp, upstash } from "redlatch";
import Redlock from "redlatch/redlock";
import { freed, startFleet, taken } from "../../../../tests/kit/fleet.js";
import { CLI } from "../../../../tests/kit/paths.js";
import { run, until } from "../../../../tests/kit/processes.js";
import { useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime();

const patience = { nodeTimeout: 20_000 };
const ALL = [0, 1, 2, 3, 4];
let fleet;
const closers = [];
before(async () => (fleet = await startFleet(ALL.map(() => "stub"))));
beforeEach(async () => {
    for (const close of closers.splice(0)) close();
    for (const node of ALL) await redis(node).multi().flushall().acl("SETUSER", "default", "+@all").exec();
});
after(() => {
    for (const close of closers) close();
    return fleet.close();
});

const host = "127.0.0.1";
const portOf = (node) => fleet.config.redis[node];
const redis = (node) => fleet.nodes[node].redis.client;
const closed = (client, method) => (closers.push(() => client[method]()), client);
const io = (node, options) => closed(new Redis({ host, port: portOf(node), ...options }), "disconnect");
const command = (nodes, ...args) =>
    run(CLI, [args[0], "--node-timeout=20s", ...nodes.map((node) => `--node=redis://${host}:${portOf(node)}`), ...args.slice(1)]);

/** The labels are the same for all lists. */
const kinds = {
    ioredis: (node, name) => ioredis(io(node), name),
    async "node-redis with Buffers"(node, name) {
        const commandOptions = { typeMapping: { [RESP_TYPES.BLOB_STRING]: Buffer } };
        const client = createClient({ url: `redis://${host}:${portOf(node)}`, commandOptions }).on("error", () => {});
        return nodeRedis(closed(await client.connect(), "destroy"), name);
    },
    async GLIDE(node, name) {
        const configuration = { addresses: [{ host, port: portOf(node) }], requestTimeout: 20_000, advancedConfiguration: { connectionTimeout: 20_000 } };
        return glide(closed(await GlideClient.createClient(configuration), "close"), configuration, name);
    },
    RESP: (node, name) => resp({ connect: () => Duplex.toWeb(connect(portOf(node), host)), address: `${host}:${portOf(node)}`, name }),
    HTTP: (node, name) => upstash({ ...fleet.config.nodes[node], insecure: true, name }),
    custom: (node, name) => ({ name, address: `${host}:${portOf(node)}`, send: (args) => redis(node).call(...args) }),
};
const nodesOf = (kind, nodes) => Promise.all(nodes.map((node, index) => kinds[kind](node, "abcde"[index])));

/** Each makes one attempt, and resolves to whether it has the lock. */
const ifContended = (error) => ((error.cause ?? error).name === "ContendedError" ? false : Promise.reject(error));
const clientOf = (kind) => async (nodes) =>
    new Redlatch(await nodesOf(kind, nodes)).tryAcquire("job", 60_000, patience).then((lock) => lock.fence > 0, ifContended);
const clients = {
    ...Object.fromEntries(["ioredis", "node-redis with Buffers", "HTTP"].map((kind) => [kind, clientOf(kind)])),
    "the drop-in": (nodes) => new Redlock(nodes.map((node) => io(node)), { retryCount: 0 }).acquire(["job"], 60_000).then(() => true, ifContended),
    async "the command"(nodes) {
        const { code, log } = await command(nodes, "acquire", "--ttl=1m", "--wait=0s", "job");
        if (code !== 0) assert.match(log, /lock job is held by /);
        return code === 0;
    },
};

/** Takes the free lock with this client, and waits until all of its nodes have the key. */
async function hold(client, nodes) {
    assert.ok(await client(nodes));
    await taken(nodes.map((node) => fleet.servers[node]), "job");
}

/** Runs `attempt` while the `late` node answers only after the `early` one has run a script. */
async function inOrder(early, late, attempt) {
    const calls = async () => (await redis(early).info("commandstats")).match(/cmdstat_pttl:calls=\d+/)?.[0];
    const before = await calls();
    for (const node of late) await fleet.actions.hang({ node });
    const result = attempt();
    result.catch(() => {});
    await until("the common node has rejected", async () => (await calls()) !== before).finally(() => Promise.all(late.map((node) => fleet.actions.resume({ node }))));
    return result;
}

for (const [first, one] of Object.entries(clients)) {
    for (const [second, other] of Object.entries(clients)) {
        test(`${first} on nodes 1, 2, 3 keeps ${second} on 3, 4, 5 out`, async () => {
            await hold(one, [0, 1, 2]);
            // A client over HTTP waits for no node once it has a majority.
            const attempt = () => other([2, 3, 4]);
            assert.equal(await (second === "HTTP" ? inOrder(2, [3, 4], attempt) : attempt()), false);
        });
    }
}

test("a client warns once of another list, and one with acceptOtherNodes takes the lock", async (t) => {
    await hold(clients.ioredis, [0, 1, 2]);
    const warn = t.mock.method(process, "emitWarning", () => {});
    const nodes = await nodesOf("custom", [2, 3, 4]);
    const redlatch = new Redlatch(nodes);
    for (const _ of [1, 2]) await assert.rejects(redlatch.tryAcquire("job", 60_000, patience), { name: "ContendedError" });
    assert.equal(warn.mock.callCount(), 1);
    assert.match(warn.mock.calls[0].arguments[0], /another list of nodes \(3 in all\) has a lock of this client on a, so/);
    await new Redlatch(nodes, { acceptOtherNodes: true }).acquire("job", 60_000, patience);
});

test("all clients over TCP mark their tokens alike", async () => {
    const marks = new Set();
    for (const client of [...Object.keys(kinds).filter((kind) => kind !== "HTTP").map(clientOf), clients["the drop-in"], clients["the command"]]) {
        await hold(client, [0, 1, 2]);
        for (const node of [0, 1, 2]) marks.add((await redis(node).getdel("job")).slice(0, 8));
    }
    assert.equal(marks.size, 1);
});

test("a node knows its address and its database", () => {
    const lazy = { lazyConnect: true };
    for (const [node, address] of [
        [ioredis(new Redis("redis://:secret@[::1]:7/3", lazy), "label"), "[::1]:7/3"],
        [ioredis(new Redis("/run/redis.sock", lazy)), "/run/redis.sock"],
        [ioredis(new Redis({ sentinels: [{ host: "b", port: 2 }, { host: "a", port: 1 }], name: "main", db: 2, ...lazy })), "a:1,b:2/main/2"],
        [ioredis(new Cluster(["redis://:secret@b:2", { host: "a", port: 1 }], lazy)), "a:1,b:2"],
        [nodeRedis(createClient({ url: "redis://a/1" })), "a:6379/1"],
        [nodeRedis(createClient()), "localhost:6379"],
        [nodeRedis(createCluster({ rootNodes: [{ url: "redis://b:2" }, { socket: { host: "a", port: 1 } }] })), "a:1,b:2"],
        [glide({}, { addresses: [{ host: "a" }], databaseId: 4 }), "a:6379/4"],
        [bunRedis({}, { url: "rediss://user:secret@a:1/5" }), "a:1/5"],
        [bunRedis({}, "label"), undefined],
        [upstash({ url: "https://A.example.com/one/", token: "secret" }), "a.example.com/one"],
    ]) assert.equal(node.address, address);
});

test("one list is never refused while its servers restart empty", async () => {
    for (const node of [0, 1, 2]) {
        await fleet.actions.down({ node });
        await fleet.actions.up({ node });
        for (const client of Object.values(clients)) {
            await hold(client, [0, 1, 2]);
            for (const node of [0, 1, 2]) await redis(node).del("job");
        }
        for (const close of closers.splice(0)) close();
    }
});

test("the first lock of a client takes one round trip, and its list is registered afterwards", async () => {
    const sent = [];
    const nodes = (await nodesOf("custom", [0, 1, 2])).map((node) => ({ ...node, send: (args) => (sent.push(args[3]), node.send(args)) }));
    await new Redlatch(nodes).acquire("job", 60_000, { ...patience, fence: false });
    // The registration has been sent with the grant.
    assert.deepEqual(sent, [...Array(3).fill("job"), ...Array(3).fill("redlatch:settings")]);
    await until("the list is registered", async () => (await redis(0).get("redlatch:settings"))?.includes("list=3/"));
});

test("a client that waits registers its list", async () => {
    for (const node of [0, 1, 2]) await redis(node).set("job", "another client");
    const stop = new AbortController();
    const waiting = new Redlatch(await nodesOf("node-redis with Buffers", [0, 1, 2])).acquire("job", 60_000, { ...patience, wait: 60_000, signal: stop.signal });
    await until("the list is registered", async () => (await redis(0).get("redlatch:settings"))?.includes("list=3/"));
    stop.abort();
    await assert.rejects(waiting, { name: "AbortError" });
});

test("the registration sends nothing after the release, and goes on with the next lock", async () => {
    const [sent, gate] = [[], new EventTarget()];
    const answers = [];
    const send = (args) => {
        sent.push(args[3]);
        const reply = redis(0).call(...args);
        if (args[3] !== "redlatch:settings" || answers.length > 0) return reply;
        answers.push(once(gate, "open").then(() => reply));
        return answers[0];
    };
    const redlatch = new Redlatch([{ send }]);
    await redlatch.using("job", 60_000, patience, () => {});
    gate.dispatchEvent(new Event("open"));
    await answers[0];
    await redis(0).ping();
    assert.deepEqual(sent, ["job", "redlatch:settings", "job"]);
    await redlatch.using("job", 60_000, patience, () => {});
    assert.match(await redis(0).get("redlatch:settings"), /list=1\//);
});

test("one server under two names is refused, and keeps no lock", async () => {
    await redis(0).acl("SETUSER", "blind", "on", "nopass", "~*", "+@all", "-info");
    await redis(0).acl("SETUSER", "narrow", "on", "nopass", "~job", "~redlatch:*:{job}", "+@all");
    const as = (username) => io(0, { username, password: "none", enableReadyCheck: false });
    for (const [client, alias] of [[io(0), {}], ...[io(0), as("blind"), as("narrow")].map((client) => [client, { address: "alias:1" }])]) {
        await client.ping();
        const redlatch = new Redlatch([ioredis(client, "a"), { ...ioredis(client, "b"), ...alias }, ioredis(io(1))]);
        for (const _ of [1, 2]) await assert.rejects(redlatch.acquire("job", 60_000, patience), { name: "InvalidRequestError", message: /a is the same server as b/ });
        await freed(fleet.servers, "job");
    }
    await assert.rejects(new Redlatch(await nodesOf("HTTP", [0, 0, 1])).acquire("job", 60_000, patience), /a is the same server as b/);
});

test("independent servers are not refused behind one proxy, or one that repeats commands", async () => {
    const proxied = (await nodesOf("HTTP", [0, 1, 2])).map((node) => ({ ...node, address: "proxy" }));
    const repeated = (await nodesOf("custom", [0, 1, 2])).map((node) => ({ ...node, send: (args) => node.send(args).then(() => node.send(args)) }));
    const anonymous = repeated.map((node) => ({
        ...node,
        send: async (args) => (args[0] === "INFO" ? "run_id:0" : args[3] === "redlatch:settings" ? Promise.reject(new Error("NOPERM")) : node.send(args)),
    }));
    for (const [index, nodes] of [proxied, repeated, anonymous].entries()) await new Redlatch(nodes).acquire(`job${index}`, 60_000, patience);
});

for (const isLoaded of [true, false]) {
    test(`a user without the right to EVAL ${isLoaded ? "locks with loaded scripts" : "is told to load the scripts"}`, async () => {
        for (const node of [0, 1, 2]) await redis(node).script("FLUSH");
        if (isLoaded) assert.equal((await command([0, 1, 2], "load-scripts")).code, 0);
        for (const node of [0, 1, 2]) await redis(node).acl("SETUSER", "default", "-eval");
        for (const kind of Object.keys(kinds)) {
            const acquire = async (nodes) => new Redlatch(await nodesOf(kind, nodes)).acquire(`${kind} ${nodes}`, 60_000, { ...patience, wait: 600_000 });
            if (!isLoaded) {
                await assert.rejects(acquire([0, 1, 2]), /run `redlatch load-scripts`/, kind);
                continue;
            }
            const lock = await acquire([0, 1, 2]);
            await lock.extend();
            await lock.release();
        }
        if (!isLoaded) return;
        await new Redlock([io(0), io(1), io(2)]).using(["job"], 60_000, () => {});
        const twice = [ioredis(io(0), "a"), { ...ioredis(io(0), "b"), address: "alias:1" }, ioredis(io(1))];
        await assert.rejects(new Redlatch(twice).acquire("twice", 60_000, patience), /a is the same server as b/);
    });
}
