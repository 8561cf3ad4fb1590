// `connect` in workerd, with real servers that have TLS and a password.
// `just test-sockets` runs the same tests with `Tcp` of edge Rust.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "redlatch/connect";
import { startRedis, useServers } from "../../../../tests/kit/fleet.js";
import { CUTS, serve, startCutter, startRelay } from "../../../../tests/kit/network.js";
import { port } from "../../../../tests/kit/ports.js";
import { folder, until } from "../../../../tests/kit/processes.js";
import { close, listen, startUpstash } from "../../../../tests/kit/stub.js";
import { ask, startWorkerd } from "../../../../tests/kit/worker.js";
import { stored } from "./installed.js";

const HOST = "127.0.0.1";
/** No busy machine reaches these. */
const PATIENT = { nodeTimeout: 60_000, wait: 300_000 };
const QUICK_RETRIES = { retryDelay: [5, 50] };
/** Not the runtime's "Network connection lost". */
const LOST_LOCK = /(?<!connection )lost/;

const files = folder();
const request = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost
    -addext subjectAltName=DNS:localhost -keyout key -out cert`;
execFileSync("openssl", request.split(/\s+/), { cwd: files, stdio: "ignore" });
const ca = readFileSync(`${files}/cert`, "utf8");

const inRust = process.env.REDLATCH_RUST_WORKER;
const onlyInJavaScript = inRust ? () => {} : test;
const PROGRAM = inRust ?? stored("connect-worker.js");
const sites = await Promise.all([0, 2, 2].map(startSite));

describe("a Worker", { concurrency: true }, () => {
    describe("in database 0", { concurrency: 1 }, () => testLocks(sites[0]));
    describe("in database 2", { concurrency: 1 }, () => testLocks(sites[1]));
    describe("with other settings", { concurrency: 1 }, () => testSettings(sites[2]));
});

function testLocks(site) {
    const { database, server, worker } = site;
    const tripsBefore = database ? 4 : 3;

    test(`a free lock takes ${tripsBefore} round trips before the work, and one after it`, async (t) => {
        const { networks, lock } = await setUp(t, site);
        const [network] = networks;
        network.roundTrip = 80;
        // The handshake of TCP is one more.
        const roundTrips = () => network.routes.at(-1).roundTrips + 1;

        // Missing scripts add to the count, and so does a pause of the Worker between two writes.
        await until("a lock takes no more", async () => {
            const connections = network.routes.length;
            const before = Number(await lock({}, roundTrips));
            const isOneConnection = network.routes.length === connections + 1;
            return isOneConnection && before === tripsBefore && roundTrips() === tripsBefore + 1;
        });
        if (database) assert.equal(await server.client.dbsize(), 0);
    });

    test("20 jobs on three nodes open three connections", async (t) => {
        const { lock, connections } = await setUp(t, site, 3);
        assert.deepEqual(
            await lock({ scenario: "jobs" }),
            times(20, (run) => run),
        );
        assert.deepEqual(connections(), [1, 1, 1]);
    });

    // Between calls nothing hints at the invocation, so `turns` has fewer than a Worker remembers.
    // These take the most CPU time, so each runs in one of the databases.
    const crowds = database ? { once: 150, permit: 70, turns: 12 } : { using: 150, steps: 70 };
    for (const [scenario, count] of Object.entries(crowds)) {
        test(`${count} invocations of a global client open one connection each: ${scenario}`, async (t) => {
            const { lock, connections } = await setUp(t, site, 3);
            // They take turns, so that all others have run whenever one goes on.
            const waiting = [];
            const myTurn = () => new Promise((resolve) => waiting.push(resolve));
            const passTurn = () => waiting.shift()?.();
            const workUrl = await serveWork(t, async () => {
                setImmediate(passTurn);
                await myTurn();
            });

            const call = async (index) => {
                if (index > 0) await myTurn();
                const result = await lock({
                    scenario,
                    workUrl,
                    global: t.name,
                    name: scenario + index,
                });
                assert.match(result, /^(done|ran)$/);
                passTurn();
            };

            await Promise.all(times(count, call));
            assert.deepEqual(connections(), [count, count, count]);
        });
    }

    test("invocations that wait for one job keep their connections", async (t) => {
        const { lock, connections } = await setUp(t, site);
        const input = { scenario: "once", global: t.name, call: { wait: PATIENT.wait } };
        const states = await Promise.all(times(20, () => lock(input, () => sleep(800))));
        assert.deepEqual(states.sort(), [...times(19, () => "done"), "ran"]);
        assert.deepEqual(connections(), [20]);
    });

    test("Workers and a service in Node share a lock without an overlap", async (t) => {
        const { address, lock } = await setUp(t, site, 3);
        const service = await connect(address, { ...PATIENT, tls: { ca } });
        t.after(service.close);

        let counter = 0;
        const increment = async () => {
            counter = await sleep(10, counter + 1);
        };
        await Promise.all([
            ...times(20, () => lock({ options: QUICK_RETRIES }, increment)),
            ...times(20, () => service.using(t.name, 600_000, increment)),
        ]);
        assert.equal(counter, 40);
        assert.doesNotMatch(worker.log(), /another list|Uncaught/);
    });

    test("the clients of one invocation share a connection, which ends when they are done", async (t) => {
        const {
            lock,
            networks: [{ routes }],
        } = await setUp(t, site);
        const closed = () => until("it is closed", () => routes[0].client.readyState === "closed");
        await lock({ scenario: "twoClients" }, closed);
        assert.equal(routes.length, 1);
    });

    test("a release outlasts the response, and a connection that has died during the work", async (t) => {
        const {
            lock,
            networks: [network],
        } = await setUp(t, site);
        network.roundTrip = 80;
        const cut = () => {
            const [route] = network.routes;
            route.isStalled = true;
            route.client.on("data", () => route.client.resetAndDestroy());
        };
        assert.equal(await lock({ options: { releaseInBackground: true } }, cut), "done");
        await until("the lock is free", async () => (await server.database.exists(t.name)) === 0);
    });

    test("each command outlasts a broken connection, over TCP and REST", async (t) => {
        const { lock } = await setUp(t, site);
        const [redis] = await useServers(1);
        const proxy = await startUpstash(redis.port, "sesame");
        t.after(proxy.close);

        const name = "cut-short";
        const ways = [["redis://", redis.port, `/${database}`]];
        if (!database) ways.push(["http://:sesame@", new URL(proxy.url).port, ""]);
        await redis.client.select(database);

        for (const [prefix, target, path] of ways) {
            for (const cut of CUTS) {
                for (const plain of [false, true]) {
                    const cutter = await startCutter(t, target, name, cut);
                    const address = `${prefix}${HOST}:${cutter.port}${path}`;
                    const options = { wait: 0, plain };
                    const result = await lock({ scenario: "steps", name, address, options });
                    assert.deepEqual(
                        [prefix, cut, plain, result, cutter.cuts, await redis.client.exists(name)],
                        [prefix, cut, plain, "done", 4, 0],
                    );
                }
            }
        }
    });

    test("a failover that has closed the connection during the work is reported", async (t) => {
        const { lock } = await setUp(t, site);
        const { port, routes } = await startRelay(t, server.port);
        const failOver = async () => {
            await server.database.set(t.name, "another holder", "PX", 600_000);
            routes[0].client.end();
            // After a minute, the Worker would close the connection as idle.
            await until("the Worker has noticed", () => routes[0].client.closed, 45_000);
        };
        const address = `redis://:sesame@${HOST}:${port}/${database}`;
        assert.match(await lock({ address }, failOver), LOST_LOCK);
    });

    for (const nodes of database ? [] : [1, 3]) {
        test(`after a restart of ${nodes} nodes, a holder renews, and a new request waits for the grace`, async (t) => {
            const { lock } = await setUp(t, site);
            const start = () => Promise.all(times(nodes, async () => startRedis(await port())));
            const [former, later] = [await start(), await start()];
            for (const { close } of [...former, ...later]) t.after(close);
            const relays = await Promise.all(former.map((it) => startRelay(t, it.port)));
            const address = relays.map(({ port }) => `redis://${HOST}:${port}`).join();

            let restartedAt;
            const restart = async () => {
                restartedAt = performance.now();
                for (const [node, relay] of relays.entries()) {
                    relay.target = later[node].port;
                    for (const route of relay.routes.splice(0)) route.client.destroy();
                }
                // The usual renewal would come after minutes.
                await until("it renews", () => relays.every(({ routes }) => routes.length > 0));
            };
            assert.match(await lock({ address }, restart), LOST_LOCK);

            const waited = await lock({ address }, () => performance.now() - restartedAt);
            assert.ok(Number(waited) >= 5900, waited);
        });
    }

    test("a repeated mark does not hide a lost lock", async (t) => {
        const { lock } = await setUp(t, site);
        const name = "stolen-job";
        const { port } = await startCutter(t, server.port, name, CUTS[0]);
        const steal = () => server.database.set(`${name}@1`, "another holder", "PX", 600_000);
        const address = `redis://:sesame@${HOST}:${port}/${database}`;
        assert.match(await lock({ scenario: "once", name, address }, steal), LOST_LOCK);
    });

    test("the connection ends soon after a job, also a skipped one, unless a lock is held", async (t) => {
        const [holder, winner, loser] = await Promise.all(times(3, () => setUp(t, site)));
        const isClosed = ({ networks }) => networks[0].routes[0].client.readyState === "closed";
        const closed = (side) => until("it is closed", () => isClosed(side));

        // The holder is idle for longest, so with equal limits its connection would end first.
        const job = { scenario: "afterJob" };
        const skip = () => loser.lock(job, () => Promise.all([winner, loser].map(closed)));
        const work = () => winner.lock(job, skip).then(() => isClosed(holder));
        assert.equal(await holder.lock({}, work), "false");
    });

    test("a connection that stalls is replaced, and its late acquire leaves no key", async (t) => {
        const {
            lock,
            networks: [{ routes }],
        } = await setUp(t, site);
        await server.database.set(t.name, "another holder", "PX", 600_000);
        const locked = lock({ options: { ...QUICK_RETRIES, nodeTimeout: 1000 } });
        await until("it has asked", () => routes.at(-1)?.roundTrips > 3);

        const route = routes.at(-1);
        route.isStalled = true;
        await server.database.del(t.name);
        assert.equal(await locked, "done");

        route.resume();
        await until("it is closed", () => route.client.readyState === "closed");
        await until("the lock is free", async () => (await server.database.exists(t.name)) === 0);
    });

    test("a stall under steady load leaves no lock, over TCP and REST", async (t) => {
        const { lock } = await setUp(t, site);
        const [redis] = await useServers(1);
        const proxy = await startUpstash(redis.port, "sesame");
        t.after(proxy.close);
        await redis.client.select(database);

        // Over REST, nothing can follow a request, so the node timeout has to outlast the stall.
        const ways = [["redis://", redis.port, `/${database}`, 500]];
        if (!database)
            ways.push(["http://:sesame@", new URL(proxy.url).port, "", PATIENT.nodeTimeout]);

        for (const [prefix, target, path, nodeTimeout] of ways) {
            const network = await startRelay(t, target);
            const noLockStays = async () => (await redis.client.keys("order*")).length === 0;
            let resume;
            const steps = [
                () => void (resume = network.stall()),
                () => resume(),
                () => until("no lock stays", noLockStays).then(() => "done", String),
            ];

            const address = `${prefix}${HOST}:${network.port}${path}`;
            const input = { scenario: "steady", name: "order", address, call: PATIENT };
            const options = { wait: 0, nodeTimeout };
            assert.equal(await lock({ ...input, options }, () => steps.shift()()), "done", prefix);
            assert.ok(network.routes.length > 1, prefix);
        }
    });

    test("a node that is down does not get a connection for each command", async (t) => {
        const { lock } = await setUp(t, site);
        const drop = (socket) => socket.destroy();
        const refuse = (socket) => socket.resume().end("-ERR max number of clients reached\r\n");

        // From a distant node, the end comes later than the next attempt.
        for (const [end, delay] of [
            [drop, 0],
            [drop, 20],
            [refuse, 20],
        ]) {
            let connections = 0;
            const port = await serve(t, (socket) => {
                connections += 1;
                setTimeout(end, delay, socket);
            });

            const address = `redis://${HOST}:${port}/${database}`;
            await lock({ address, options: { retryDelay: [5, 5], wait: 1000 } });
            assert.ok(connections > 0 && connections <= 10, `${end.name} ${delay}: ${connections}`);
        }
    });

    test("a wrong password is denied and leaves no lock, even if the default user is open", async (t) => {
        const { lock } = await setUp(t, site);
        const [{ client, port }] = await useServers(1);
        const address = `redis://app:sesame@${HOST}:${port}/${database}`;
        // The number of a semaphore's permits is no lock.
        const locks = async () =>
            (await client.keys("denied*")).filter((key) => !key.endsWith("#permits"));

        // At first the server lacks the script of the release.
        for (const [scenario, plain] of [
            ["using", true],
            ["using"],
            ["once"],
            ["permit"],
            ["jobs"],
        ]) {
            if (!plain)
                await lock({ scenario, name: scenario, address: `redis://${HOST}:${port}` });
            const error = await lock({
                scenario,
                name: "denied",
                address,
                options: { plain, wait: 300 },
            });
            assert.match(error, /WRONGPASS/);
            assert.doesNotMatch(error, /sesame/);
            await until(`${scenario} has left no lock`, async () => (await locks()).length === 0);
        }
        assert.equal(await lock({ scenario: "denial", address, options: { wait: 0 } }), true);
    });

    test("a stall of the first packet leaves no lock", async (t) => {
        const { lock } = await setUp(t, site);
        const network = await startRelay(t, server.port);
        const { port, routes } = network;
        await lock({});

        network.isDown = true;
        const address = `redis://:sesame@${HOST}:${port}/${database}`;
        // It outlasts the least timeout that a login has in JavaScript.
        const input = {
            address,
            options: { wait: 0, nodeTimeout: inRust ? 500 : 2000 },
            call: { nodeTimeout: 2300 },
        };
        assert.match(await lock(input), /waiting for its first reply \(the server may hang/);

        // A release on a later connection would overtake its acquire.
        for (const route of routes.toReversed()) {
            route.resume();
            await until("the server has read it all", () => route.hasServerClosed);
        }
        assert.equal(await server.database.exists(t.name), 0);
    });
}

function testSettings(site) {
    const { server, worker } = site;

    test("a release follows its acquire on a connection that another call has replaced", async (t) => {
        const { lock } = await setUp(t, site);
        const [{ client, port }] = await useServers(1);
        await lock({ address: `redis://${HOST}:${port}` });

        const network = await startRelay(t, port);
        const { routes } = network;
        Object.defineProperty(network, "isDown", { get: () => routes.length === 0 });
        const address = `redis://${HOST}:${network.port}`;
        const options = { ...QUICK_RETRIES, nodeTimeout: 2000 };
        assert.equal(await lock({ scenario: "beside", address, options }), "done");

        routes[0].resume();
        await until("the server has read it all", () => routes[0].hasServerClosed);
        assert.equal(await client.exists(t.name), 0);
    });

    onlyInJavaScript("`credentials` is asked again after a refusal", async (t) => {
        const { lock } = await setUp(t, site);
        const address = `redis://${HOST}:${server.port}/2`;
        assert.equal(
            await lock({ scenario: "credentials", address, passwords: ["old", "sesame"] }),
            "done",
        );
    });

    onlyInJavaScript("the address of a REST API works in a Worker and in Node", async (t) => {
        const { lock } = await setUp(t, site);
        const [redis] = await useServers(1);
        const proxy = await startUpstash(redis.port, "sesame");
        t.after(proxy.close);

        const service = await connect(proxy.url.replace("//", "//:sesame@"), PATIENT);
        const compete = () => service.tryAcquire(t.name, 600_000).catch((error) => error.name);
        assert.equal(
            await lock({ address: proxy.url, options: { token: "sesame" } }, compete),
            "ContendedError",
        );
    });

    test("each mistake gets its remedy, and no command lands in database 0", async (t) => {
        const { address, lock } = await setUp(t, site);
        const nowhere = `${HOST}:${await port()}`;
        const silent = `${HOST}:${await serve(t, () => {})}`;
        const answer = (command) => (command.includes("PING") ? "+PONG\r\n" : "-MOVED 1 a:1\r\n");
        const shard = await serve(t, (socket) =>
            socket.on("data", (bytes) =>
                socket.write(
                    `${bytes}`
                        .split(/(?=^\*\d)/m)
                        .map(answer)
                        .join(""),
                ),
            ),
        );

        const ofJavaScript = [
            [{ options: { tls: { ca } } }, /leave out the option `tls`.*public authority/],
            [{ scenario: "resp", place: nowhere }, /cannot connect/],
        ];
        for (const [input, message] of [
            ...(inRust ? [] : ofJavaScript),
            [{ address: `${address}#insecure` }, /leave out `#insecure`/],
            [{ address: `redis+sentinel://${nowhere}/main` }, /a Worker can.* sentinels/],
            [{ address: `redis+unix://${files}/socket` }, /a Worker .*no .*Unix socket/],
            [{ address: `redis://${nowhere}` }, /is Redis running.*check the host and the port/],
            [
                { address: `redis://${HOST}:${shard}` },
                /^(?!.*cluster client).*a Worker cannot use a Redis Cluster/,
            ],
            [
                { address: `rediss://:sesame@${HOST}:${server.tlsPort}` },
                /certificate for this name/,
            ],
            [{ address: `redis://:sesame@${HOST}:${server.tlsPort}` }, /use rediss:/],
            [
                { address: `redis://${silent}`, options: { nodeTimeout: 1000 } },
                /waiting for its first reply.*rediss:/,
            ],
            [{ address: `redis://:sesame2@${HOST}:${server.port}` }, /WRONGPASS/],
            [
                { address: `redis://:sesame@${HOST}:${server.port}/99` },
                /the number of the database/,
            ],
        ]) {
            const error = await lock({ ...input, options: { wait: 0, ...input.options } });
            t.diagnostic(error);
            assert.match(error, message);
            assert.doesNotMatch(error, /sesame/);
        }
        assert.equal(await server.client.dbsize(), 0);
    });

    onlyInJavaScript(
        "`resp` closes its sockets, and warns of an option that it does not have",
        async (t) => {
            const { lock } = await setUp(t, site);
            const { port, routes } = await startRelay(t, server.port);
            const areClosed = () => routes.every(({ client }) => client.readyState === "closed");

            const closed = async () => void (await until("they are closed", areClosed));
            assert.equal(
                await lock({ scenario: "resp", place: `${HOST}:${port}` }, closed),
                "done",
            );
            assert.match(worker.log(), /no option `database`.*database 0.*`connect`/);
        },
    );

    onlyInJavaScript("only the sockets of recent invocations stay in memory", async (t) => {
        const { lock } = await setUp(t, site);
        const input = { scenario: "liveSockets", workUrl: "" };
        for (let count = 0; count < 100; count += 1) await lock(input);

        // A Worker remembers 64 invocations.
        const live = await lock({ ...input, collects: true });
        assert.ok(live > 0 && live < 80, `${live} sockets`);
    });

    test("a binding leads to a private server, on a connection of its own", async (t) => {
        const [redis] = await useServers(1);
        const proxy = await startUpstash(redis.port, "sesame");
        t.after(proxy.close);
        const [first, second] = await Promise.all(
            times(2, (node) => startRelay(t, site.servers[node].port)),
        );
        const services = {
            FIRST: ["tcp", first.port],
            SECOND: ["tcp", second.port],
            REST: ["http", new URL(proxy.url).port],
        };
        const worker = await startWorkerd(PROGRAM, [], undefined, [], services);
        t.after(worker.close);
        const { lock } = await setUp(t, { ...site, worker });

        // Without a binding, nothing answers there.
        const [address, other] = await Promise.all(
            times(2, async () => `redis://:sesame@${HOST}:${await port()}`),
        );
        const overRest = [{ binding: "REST", address: "http://:sesame@proxy.invalid" }, /^done$/];
        for (const [input, outcome, connections = [0, 0]] of [
            [{ binding: "FIRST" }, /^done$/, [1, 0]],
            [{ binding: "promising", address: `${address}/2` }, /^done$/, [1, 0]],
            [{ binding: "FIRST", scenario: "twoClients" }, /^done$/, [1, 0]],
            [{ binding: "FIRST", scenario: "twoBindings" }, /^done$/, [1, 1]],
            [{ binding: ["FIRST", "SECOND"], address: `${address},${other}` }, /^done$/, [1, 1]],
            ...(inRust ? [] : [overRest]),
            [{ binding: "FIRST", address: `${address}?tls=true` }, /only plain TCP/],
            [{ binding: "noMethod" }, /no method `connect`/],
            [{ binding: "noSocket" }, /has returned no socket/],
            [{ binding: "stub" }, /"connect".*the binding carries TCP/],
            [{ binding: "SELF" }, /the binding carries TCP/],
        ]) {
            const result = await lock({ address, ...input, options: { wait: 0 } });
            assert.match(result, outcome);
            assert.doesNotMatch(result, /sesame/);
            assert.deepEqual(
                [first, second].map(({ routes }) => routes.splice(0).length),
                connections,
            );
        }
    });
}

/** Starts a Worker and its servers, for tests that run one after another. */
async function startSite(database) {
    const servers = await Promise.all(times(3, () => startServer(database)));
    const worker = await startWorkerd(PROGRAM, [], undefined, [ca]);
    after(worker.close);
    return { database, servers, server: servers[0], worker };
}

async function startServer(db) {
    const tlsPort = await port();
    const settings = `--tls-port ${tlsPort} --tls-auth-clients no --tls-cert-file ${files}/cert --tls-key-file ${files}/key`;
    const [redis] = await useServers(1, settings.split(" "));
    await redis.client.config("SET", "requirepass", "sesame");
    return { ...redis, tlsPort, database: redis.connect({ db, password: "sesame" }) };
}

/** Puts a network before so many servers. `lock` asks the Worker, and does its `work`. */
async function setUp(t, { database, servers, worker }, nodes = 1) {
    const networks = await Promise.all(
        times(nodes, (node) => startRelay(t, servers[node].tlsPort)),
    );
    const address = networks
        .map(({ port }) => `rediss://:sesame@localhost:${port}/${database}`)
        .join();

    async function lock(input, work = () => {}) {
        const workUrl = input.workUrl ?? (await serveWork(t, work));
        const options = { ...PATIENT, ...input.options };
        const body = JSON.stringify({
            scenario: "using",
            name: t.name,
            address,
            workUrl,
            ...input,
            options,
        });
        const response = await ask(worker.url, { method: "POST", body });
        assert.ok(response.ok, worker.log());
        return response.json();
    }
    return {
        address,
        networks,
        lock,
        connections: () => networks.map(({ routes }) => routes.length),
    };
}

async function serveWork(t, work) {
    const http = await listen(async (_, response) => response.end(`${(await work()) ?? "done"}`));
    t.after(() => close(http));
    return `http://${HOST}:${http.address().port}`;
}

function times(count, make) {
    return Array.from({ length: count }, (_, index) => make(index));
}
