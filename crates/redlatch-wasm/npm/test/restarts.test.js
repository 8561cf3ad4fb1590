// A crash of a server gives no second holder (R23), and users without a crash pay nothing for that.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Redis } from "ioredis";
import Redis4 from "ioredis-4";
import { Redis as Redis5 } from "ioredis-5";
import * as redis6 from "redis";
import * as redis4 from "redis-4";
import * as redis5 from "redis-5";
import { ContendedError, Redlatch, Semaphore, ioredis, nodeRedis, once } from "redlatch";
import { connect } from "redlatch/connect";
import Redlock from "redlatch/redlock";
import { loadScripts, startRedis, startSentinel, taken } from "../../../../tests/kit/fleet.js";
import { startRelay } from "../../../../tests/kit/network.js";
import { port } from "../../../../tests/kit/ports.js";
import { run, until } from "../../../../tests/kit/processes.js";
import { useVirtualTime } from "../../../../tests/kit/time.js";
import { sample } from "../../../../tests/simulation/seed.js";
import "./installed.js";

useVirtualTime();

const HOUR = 3_600_000;
const GRACE_MS = 6000;
const host = "127.0.0.1";
const patience = { nodeTimeout: 20_000 };
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const aborted = (signal) => new Promise((resolve) => signal.addEventListener("abort", resolve));

/**
 * Starts a server behind a relay. `restart` replaces it by an empty one, which has started before:
 * virtual time runs on while a server starts, for longer on a slower machine.
 */
async function startNode(t, args) {
    const launch = async () => {
        const server = await startRedis(await port(), args);
        t.after(server.close);
        return server;
    };
    const node = { server: await launch(), requests: "" };
    node.relay = await startRelay(t, node.server.port);
    node.relay.onRequest = (bytes) => {
        node.requests += bytes;
        return bytes;
    };
    node.port = node.relay.port;
    node.count = (pattern) => node.requests.match(pattern)?.length ?? 0;
    node.restart = async (outageMs = 0) => {
        node.server = await launch();
        node.relay.target = node.server.port;
        node.cut();
        if (outageMs === 0) return;

        node.relay.refuse = (socket) => socket.destroy();
        await sleep(outageMs);
        node.relay.refuse = undefined;
    };
    node.cut = () => {
        for (const route of node.relay.routes.splice(0)) route.client.destroy();
    };
    return node;
}

/** Returns how much virtual time `work` takes. */
async function timeOf(work) {
    const since = performance.now();
    await work();
    return performance.now() - since;
}

const INFO_SERVER = /info\r\n\$6\r\nserver/gi;

/** The calls that all clients have. `lock` makes one attempt, and releases the lock. */
const ofRedlatch = (redlatch) => ({
    redlatch,
    using: (name, work) => redlatch.using(name, HOUR, { wait: HOUR }, work),
    lock: async (name) => (await redlatch.tryAcquire(name, HOUR)).release(),
});

/** Behind a proxy, the libraries are set up to send no `INFO` themselves. */
function openIoredis(t, Kind, { port }, { isProxy, ...options } = {}) {
    const redis = new Kind({ host, port, enableReadyCheck: !isProxy, ...options });
    t.after(() => redis.disconnect());
    return redis.on("error", () => {});
}

const withIoredis = (Kind) => (t, nodes, options) =>
    ofRedlatch(new Redlatch(nodes.map((node) => ioredis(openIoredis(t, Kind, node, options))), patience));

const withNodeRedis = (library) => async (t, nodes, { username, password } = {}) => {
    const open = async ({ port }) => {
        const client = library.createClient({ socket: { host, port }, username, password });
        t.after(() => (client.destroy ?? client.disconnect).call(client));
        return nodeRedis(await client.on("error", () => {}).connect());
    };
    return ofRedlatch(new Redlatch(await Promise.all(nodes.map(open)), patience));
};

let connections = 0;

const clients = {
    async connect(t, nodes, { username = "", password = "", ...options } = {}) {
        const urls = nodes.map(({ port }) => `redis://${password && `${username}:${password}@`}${host}:${port}`);
        // Clients with different timeouts share no connection.
        connections += 1;
        const redlatch = await connect(urls, { nodeTimeout: 20_000 + connections, restartGuard: options.restartGuard });
        t.after(() => redlatch.close());
        return ofRedlatch(redlatch);
    },
    ioredis: withIoredis(Redis),
    "node-redis": withNodeRedis(redis6),
    "the drop-in"(t, nodes, options) {
        const redlock = new Redlock(nodes.map((node) => openIoredis(t, Redis, node, options)), patience);
        return {
            using: (name, work) => redlock.using([name], HOUR, { retryCount: -1 }, work),
            lock: async (name) => (await redlock.acquire([name], HOUR, { retryCount: 0 }).catch(({ cause }) => Promise.reject(cause))).release(),
        };
    },
};

const olderClients = {
    "ioredis 4": withIoredis(Redis4),
    "ioredis 5": withIoredis(Redis5),
    "node-redis 4": withNodeRedis(redis4),
    "node-redis 5": withNodeRedis(redis5),
};

/** Holds a lock until it is lost, or the test ends. Resolves once the work has begun. */
function hold(t, client, name) {
    return new Promise((resolve, reject) => {
        const holder = { isWorking: true };
        const ended = new Promise((end) => (holder.stop = end));
        t.after(holder.stop);
        holder.done = client
            .using(name, async (signal) => {
                resolve(holder);
                await Promise.race([aborted(signal), ended]);
                holder.isWorking = false;
            })
            .catch(reject);
    });
}

// Each test sleeps through a grace, and virtual time is never faster than real time.
describe("restarts", { concurrency: 6 }, () => {
    for (const [kind, open] of Object.entries({ ...clients, ...olderClients })) {
        test(`with ${kind}, a waiter begins only after the holder of a crashed server has stopped`, async (t) => {
            const node = await startNode(t);
            const [first, second] = [await open(t, [node]), await open(t, [node])];
            const holder = await hold(t, first, "a");
            await assert.rejects(second.lock("a"), ContendedError);

            const overlaps = second.using("a", () => holder.isWorking);
            await node.restart(8000);
            assert.equal(await overlaps, false);
        });
    }

    for (const [kind, open] of Object.entries(clients)) {
        describe(kind, () => {
            test("an attempt that is replayed on a restarted server waits for the grace, and does not count", async (t) => {
                const node = await startNode(t);
                const client = await open(t, [node]);
                await client.lock("a");

                const successor = await startRedis(await port());
                t.after(successor.close);
                node.relay.target = successor.port;
                node.cut();
                // node-redis fails the commands that it has written, and replays only queued ones.
                if (kind.startsWith("node-redis")) await sleep(20);

                assert.ok((await timeOf(() => client.lock("a"))) >= GRACE_MS);
            });

            test("one restart of three nodes gives no second holder, and the error says why", async (t) => {
                const nodes = [await startNode(t), await startNode(t), await startNode(t)];
                const client = await open(t, nodes);
                await client.lock("other");
                for (const { server } of nodes.slice(0, 2)) await server.client.set("a", "1".repeat(40), "PX", HOUR);

                await nodes[0].restart();
                await until("it has reconnected", () => client.lock("other").then(() => nodes[0].count(INFO_SERVER) >= 2));
                await assert.rejects(client.lock("a"), (error) => {
                    assert.ok(error instanceof ContendedError && error.retryAfter > 0);
                    assert.match(error.message, new RegExp(`^cannot lock \`a\`: \\S+:${nodes[0].port} may have lost the holder's key in a restart, .* at most [\\d.]+ s: .*rejected.*revoke --now\` frees it$`));
                    return true;
                });
            });

            test("a holder keeps its lock if only the connection breaks, and INFO is read once for each", async (t) => {
                const node = await startNode(t);
                const client = await open(t, [node]);
                const holder = await hold(t, client, "a");
                for (let count = 0; count < 5; count += 1) await client.lock("b");
                assert.equal(node.count(INFO_SERVER), 1);

                node.cut();
                await until("it has reconnected", () => node.count(INFO_SERVER) === 2);
                await client.lock("b");
                assert.deepEqual([holder.isWorking, node.count(INFO_SERVER)], [true, 2]);
                holder.stop();
                await holder.done;
            });

            test("a user without `+info` waits for the grace after an outage, but not after a closed connection", async (t) => {
                const node = await startNode(t, ["--user", "locker", "on", ">secret", "~*", "&*", "+@all", "-info"]);
                const user = { username: "locker", password: "secret", isProxy: true };
                const [first, second] = [await open(t, [node], user), await open(t, [node], user)];
                const holder = await hold(t, first, "a");
                await second.lock("b");

                node.cut();
                await sleep(1000);
                assert.ok((await timeOf(() => second.lock("b"))) < GRACE_MS);

                const overlaps = second.using("a", () => holder.isWorking);
                await node.restart(2000);
                const since = performance.now();
                assert.equal(await overlaps, false);
                assert.ok(performance.now() - since >= GRACE_MS);
            });

            test("a first connection that breaks during INFO does not turn the rule off", async (t) => {
                const node = await startNode(t);
                let isFirst = true;
                node.relay.onRequest = (bytes, route) => {
                    if (!isFirst || !/\ninfo\r/i.test(bytes)) return route.client.destroyed ? undefined : bytes;
                    isFirst = false;
                    route.client.destroy();
                };
                const client = await open(t, [node], { isProxy: true });
                await client.lock("a");

                await node.restart();
                await sleep(1000);
                assert.ok((await timeOf(() => client.lock("a"))) >= GRACE_MS - 1000);
            });

            test("the first call works behind a proxy that closes the connection on INFO", async (t) => {
                const node = await startNode(t);
                let closed = 0;
                node.relay.onRequest = (bytes, route) => {
                    if (route.client.destroyed) return undefined;
                    if (!/\ninfo\r/i.test(bytes)) return bytes;
                    closed += 1;
                    route.client.destroy();
                };
                const client = await open(t, [node], { isProxy: true });
                await client.lock("a");

                node.cut();
                await sleep(200);
                await client.lock("a");
                assert.equal(closed, 2);
            });
        });
    }

    for (const kind of sample(Object.keys(clients), 1)) {
        test(`10,000 calls of ${kind} that do not wait all succeed just after a restart`, async (t) => {
            const node = await startNode(t);
            const client = await clients[kind](t, [node]);
            await client.lock("first");
            await node.restart();
            await sleep(200);

            await Promise.all(Array.from({ length: 10_000 }, (_, index) => client.lock(`${index}`)));
        });
    }

    test("an attempt that node-redis sends with its handshake waits for the grace", async (t) => {
        const node = await startNode(t);
        const client = await clients["node-redis"](t, [node]);
        await client.lock("a");
        const successor = await startRedis(await port());
        t.after(successor.close);
        // The reply to `NOSCRIPT` would take another round trip.
        await loadScripts([successor]);

        Object.assign(node.relay, { target: successor.port, refuse: (socket) => socket.destroy() });
        node.cut();
        await sleep(20);
        const time = timeOf(() => client.using("a", () => {}));
        await sleep(5);
        node.relay.refuse = undefined;
        assert.ok((await time) >= GRACE_MS);
    });

    test("postponed attempts are repeated through the window, and not all together", async (t) => {
        const node = await startNode(t);
        const redis = openIoredis(t, Redis, node);
        const adapter = ioredis(redis);
        let [inFlight, peak] = [0, 0];
        const send = (args, options) => {
            // Count second attempts, by the end of their token.
            if (!args.some((arg) => /^[0-9a-f]{32}00000002$/.test(arg)) || options.isRelease) return adapter.send(args, options);
            peak = Math.max(peak, ++inFlight);
            return adapter.send(args, options).finally(() => (inFlight -= 1));
        };
        const redlatch = new Redlatch([{ ...adapter, allowsBatches: false, send: Object.assign(send, adapter.send) }], patience);
        await ofRedlatch(redlatch).lock("first");
        await node.restart();
        await sleep(200);

        await Promise.all(Array.from({ length: 3000 }, (_, index) => redlatch.tryAcquire(`${index}`, HOUR)));
        assert.ok(peak > 0 && peak <= 512, `${peak} attempts were in flight`);
    });

    test("jobs and permits that do not wait are postponed, and not refused", async (t) => {
        const node = await startNode(t);
        const { redlatch, lock } = await clients.connect(t, [node]);
        await lock("first");
        await node.restart();
        await sleep(200);

        let runs = 0;
        const semaphore = new Semaphore(redlatch, "pool", 4);
        const jobs = [1, 2, 3].map(() => once(redlatch, "job", 1, HOUR, () => (runs += 1)));
        const permits = await Promise.all([1, 2, 3, 4].map(() => semaphore.tryAcquire(HOUR)));
        await Promise.all([...jobs, ...permits.map((permit) => permit.release())]);
        assert.equal(runs, 1);
    });

    test("a job whose `keep` ends within the grace does not run twice", async (t) => {
        const node = await startNode(t);
        const witness = await clients.connect(t, [node]);
        await witness.lock("first");
        await node.restart();
        const newcomer = await clients.connect(t, [node]);

        let runs = 0;
        const job = ({ redlatch }) => once(redlatch, "job", 1, 300, { nodeTimeout: 100 }, () => (runs += 1));
        await Promise.all([job(witness), sleep(50).then(() => job(newcomer))]);
        assert.equal(runs, 1);
    });

    for (const kind of ["connect", "ioredis"]) {
        test(`with ${kind}, twenty callers who wait for one lock across a restart all get it`, async (t) => {
            const node = await startNode(t);
            const { redlatch, lock } = await clients[kind](t, [node]);
            await lock("first");
            await node.restart();

            const call = () => redlatch.using("a", HOUR, { wait: GRACE_MS - 500 }, () => sleep(50));
            await Promise.all(Array.from({ length: 20 }, call));
        });
    }

    for (const kind of ["ioredis", "node-redis"]) {
        test(`with ${kind}, idle timeouts before the first lock cost a user without \`+info\` no delay`, async (t) => {
            const node = await startNode(t, ["--user", "locker", "on", ">secret", "~*", "&*", "+@all", "-info"]);
            const client = await clients[kind](t, [node], { username: "locker", password: "secret", isProxy: true });
            for (let count = 0; count < 3; count += 1) {
                await until("it is connected", () => node.relay.routes.length > 0);
                await sleep(500);
                node.cut();
            }

            await sleep(1000);
            assert.ok((await timeOf(() => client.lock("a"))) < GRACE_MS);
        });
    }

    test("ioredis does not sleep through the grace while its server loads", async (t) => {
        const node = await startNode(t);
        const holder = await hold(t, await clients.ioredis(t, [node]), "a");
        let isLoading = true;
        // Keep the length of the reply.
        node.relay.onAnswer = (bytes) =>
            isLoading ? `${bytes}`.replace("\nloading:0\r\nasync_loading:0\r\ncurrent_cow_peak:0", "\nloading:1\r\nloading_eta_seconds:9\r\npadding_te:0") : bytes;

        await node.restart();
        await sleep(2000);
        isLoading = false;
        assert.ok((await timeOf(() => holder.done)) < 3000);
    });

    test("a job runs if its server returns at the end of the outage that the job waits out", async (t) => {
        const node = await startNode(t);
        const { redlatch, lock } = await clients.connect(t, [node]);
        await lock("first");
        let isDown = true;
        node.relay.onRequest = (bytes, route) => (isDown ? void route.client.destroy() : bytes);
        await node.restart();

        const job = once(redlatch, "job", 1, 4000, () => "written");
        await sleep(1300);
        isDown = false;
        assert.equal(await job, "written");
    });

    test("a client that has seen the server load its data waits for the grace, and later ones do not", async (t) => {
        const node = await startNode(t);
        let isLoading = true;
        node.relay.onAnswer = (bytes) =>
            isLoading ? `${bytes}`.replace("+PONG", "-LOADING Redis is loading").replace("\nloading:0", "\nloading:1") : bytes;
        const open = async () => {
            const redlatch = await connect(`redis://${host}:${node.port}`, patience);
            t.after(() => redlatch.close());
            return ofRedlatch(redlatch);
        };
        const client = await open();
        await sleep(2 * GRACE_MS);
        isLoading = false;

        assert.ok((await timeOf(() => client.lock("a"))) >= GRACE_MS);
        await sleep(GRACE_MS);
        assert.ok((await timeOf(async () => (await open()).lock("a"))) < GRACE_MS);
    });

    test("a veto is not reported as a lock of the client that has announced its name", async (t) => {
        const nodes = [await startNode(t), await startNode(t), await startNode(t)];
        const { redlatch, lock } = await clients.connect(t, nodes);
        await lock("other");
        await nodes[1].server.client.set("a", "1".repeat(40), "PX", HOUR);
        await nodes[1].server.client.set(`redlatch:client:${"1".repeat(16)}`, "worker");

        await nodes[0].restart();
        await assert.rejects(redlatch.acquire("a", HOUR, { wait: 2000 }), /in a restart/);
    });

    test("a thousand holders reconnect as one, and stop at a refused password", async (t) => {
        const node = await startNode(t, ["--user", "locker", "on", ">secret", "~*", "&*", "+@all"]);
        const client = await clients.connect(t, [node], { username: "locker", password: "secret" });
        const holders = await Promise.all(Array.from({ length: 1000 }, (_, index) => hold(t, client, `${index}`)));

        let tries = 0;
        node.relay.refuse = (socket) => {
            tries += 1;
            socket.destroy();
        };
        node.cut();
        await sleep(2000);
        assert.ok(tries >= 4 && tries <= 20, `${tries} tries`);

        await node.server.client.acl("SETUSER", "locker", "off");
        node.relay.refuse = undefined;
        await until("it is refused", () => node.relay.routes.length > 0);
        await sleep(2000);
        assert.equal(node.relay.routes.length, 1);

        await node.server.client.acl("SETUSER", "locker", "on");
        for (const holder of holders) holder.stop();
        await Promise.all(holders.map(({ done }) => done));
    });

    test("a lock that is not renewed opens no connection", async (t) => {
        const node = await startNode(t);
        const { redlatch } = await clients.connect(t, [node]);
        const lock = await redlatch.acquire("a", HOUR);
        // Let the registration of the node list end, whose commands would be replayed.
        await sleep(200);

        node.cut();
        await sleep(1000);
        assert.equal(node.relay.routes.length, 0);
        await lock.release();
    });

    test("a process ends although its server is gone, once its work has ended", async (t) => {
        const node = await startNode(t);
        const ended = run(process.execPath, ["--input-type=module", "-e", `
            import { connect } from "redlatch/connect";
            const redlatch = await connect("redis://${host}:${node.port}");
            await redlatch.acquire("left", ${HOUR}, { nodeTimeout: 20_000 });
            await redlatch.using("a", ${HOUR}, { nodeTimeout: 5000 }, (signal) => new Promise((stop) => (signal.onabort = stop))).catch(() => {});
        `]);
        await taken([node.server], "a");
        await until("the grant has arrived", () => node.server.client.exists("redlatch:settings"));
        await sleep(500);
        await node.restart();

        const { code, log } = await ended;
        assert.equal(code, 0, log);
    });

    test("a client for each request learns of a restart that its connection has just seen", async (t) => {
        const node = await startNode(t);
        const lockTime = async () => {
            const redlatch = await connect(`redis://${host}:${node.port}`, patience);
            t.after(() => redlatch.close());
            return timeOf(() => ofRedlatch(redlatch).lock("a"));
        };
        await lockTime();
        await node.restart();
        await sleep(100);

        assert.ok((await lockTime()) >= GRACE_MS);
        assert.ok((await lockTime()) < GRACE_MS);
    });

    test("under the restart guard, a client reads no INFO", async (t) => {
        const node = await startNode(t);
        const { redlatch } = await clients.connect(t, [node], { restartGuard: 1000 });
        await (await redlatch.acquire("a", 1000, { wait: HOUR, nodeTimeout: 300 })).release().catch(() => {});
        assert.equal(node.count(INFO_SERVER), 0);
    });

    const behindSentinel = {
        async connect(t, { port }) {
            const redlatch = await connect(`redis+sentinel://${host}:${port}/main`, patience);
            t.after(() => redlatch.close());
            return ofRedlatch(redlatch);
        },
        ioredis: (t, { port }) => withIoredis(Redis)(t, [{}], { sentinels: [{ host, port }], name: "main" }),
    };

    for (const [kind, open] of Object.entries(behindSentinel)) {
        test(`behind Sentinel, ${kind} doubts a new primary even if it has an append-only file`, async (t) => {
            const node = await startNode(t, ["--appendonly", "yes"]);
            const sentinel = await startSentinel({ main: node.port });
            t.after(sentinel.close);
            const client = await open(t, sentinel);
            const holder = await hold(t, client, "a");

            await node.restart();
            await holder.done;
            assert.ok((await timeOf(() => client.lock("a"))) >= GRACE_MS);
        });
    }
});
