// `connect` in workerd, with real servers that have TLS, a password and a database.
// `just test-sockets` runs the same tests with `Tcp` of edge Rust.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "redlatch/connect";
import { useServers } from "./lib/fleet.js";
import { CUTS, serve, startCutter, startNetwork } from "./lib/network.js";
import { folder, port, until } from "./lib/processes.js";
import { close, listen, startUpstash } from "./lib/stub.js";
import { ask, startWorkerd } from "./lib/worker.js";

const HOST = "127.0.0.1";
/** No busy machine reaches these. */
const PATIENT = { nodeTimeout: 60_000, wait: 300_000 };
const QUICK_RETRIES = { retryDelay: [5, 50] };

const files = folder();
const request = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost
    -addext subjectAltName=DNS:localhost -keyout key -out cert`;
execFileSync("openssl", request.split(/\s+/), { cwd: files, stdio: "ignore" });
const ca = readFileSync(`${files}/cert`, "utf8");

const servers = await Promise.all(times(3, startServer));
const [server] = servers;
const inRust = process.env.REDLATCH_RUST_WORKER;
const onlyInJavaScript = inRust ? () => {} : test;
const worker = await startWorkerd(inRust ?? "programs/connect-worker.js", [], undefined, [ca]);
after(worker.close);

test("a free lock takes four round trips before the work, and one after it", async (t) => {
    const { networks, lock } = await setUp(t);
    const [network] = networks;
    network.roundTrip = 80;
    // The handshake of TCP is one more.
    const roundTrips = () => network.routes.at(-1).roundTrips + 1;

    // Missing scripts add to the count, and so does a pause of the Worker between two writes.
    await until("a lock takes no more", async () => {
        const connections = network.routes.length;
        const before = Number(await lock({}, roundTrips));
        const isOneConnection = network.routes.length === connections + 1;
        return isOneConnection && before === 4 && roundTrips() === 5;
    });
    assert.equal(await server.client.dbsize(), 0);
});

test("20 jobs on three nodes open three connections", async (t) => {
    const { lock, connections } = await setUp(t, 3);
    assert.deepEqual(
        await lock({ scenario: "jobs" }),
        times(20, (run) => run),
    );
    assert.deepEqual(connections(), [1, 1, 1]);
});

// Between two calls nothing hints at the invocation, so `turns` has fewer than a Worker remembers.
const crowds = { using: 150, once: 150, permit: 70, steps: 70, turns: 12 };
for (const [scenario, count] of Object.entries(crowds)) {
    test(`${count} invocations of a global client open one connection each: ${scenario}`, async (t) => {
        const { lock, connections } = await setUp(t, 3);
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
    const { lock, connections } = await setUp(t);
    const input = { scenario: "once", global: t.name, call: { wait: PATIENT.wait } };
    const states = await Promise.all(times(20, () => lock(input, () => sleep(800))));
    assert.deepEqual(states.sort(), [...times(19, () => "done"), "ran"]);
    assert.deepEqual(connections(), [20]);
});

test("Workers and a service in Node share a lock without an overlap", async (t) => {
    const { address, lock } = await setUp(t, 3);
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
    } = await setUp(t);
    const closed = () => until("it is closed", () => routes[0].client.readyState === "closed");
    await lock({ scenario: "twoClients" }, closed);
    assert.equal(routes.length, 1);
});

test("a release outlasts the response, and a connection that has died during the work", async (t) => {
    const {
        lock,
        networks: [network],
    } = await setUp(t);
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
    const { lock } = await setUp(t);
    const [redis] = await useServers(1);
    const proxy = await startUpstash(redis.port, "sesame");
    t.after(proxy.close);

    const name = "cut-short";
    for (const [prefix, target] of [
        ["redis://", redis.port],
        ["http://:sesame@", new URL(proxy.url).port],
    ]) {
        for (const cut of CUTS) {
            for (const plain of [false, true]) {
                const cutter = await startCutter(t, target, name, cut);
                const address = `${prefix}${HOST}:${cutter.port}`;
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
    const { lock } = await setUp(t);
    const { port, routes } = await startNetwork(t, server.port);
    const failOver = async () => {
        await server.database.set(t.name, "another holder", "PX", 600_000);
        routes[0].client.end();
        await until("the Worker has noticed", () => routes[0].client.closed);
    };
    const address = `redis://:sesame@${HOST}:${port}/2`;
    assert.match(await lock({ address }, failOver), /lost/);
});

test("a repeated mark does not hide a lost lock", async (t) => {
    const { lock } = await setUp(t);
    const name = "stolen-job";
    const { port } = await startCutter(t, server.port, name, CUTS[0]);
    const steal = () => server.database.set(`${name}@1`, "another holder", "PX", 600_000);
    const address = `redis://:sesame@${HOST}:${port}/2`;
    assert.match(await lock({ scenario: "once", name, address }, steal), /lost/);
});

test("the connection ends soon after a job, also a skipped one, unless a lock is held", async (t) => {
    const [holder, winner, loser] = await Promise.all(times(3, () => setUp(t)));
    const isClosed = ({ networks }) => networks[0].routes[0].client.readyState === "closed";
    const closed = (side) => until("it is closed", () => isClosed(side));

    // The holder has been idle for longest, so with equal limits its connection would end first.
    const job = { scenario: "afterJob" };
    const skip = () => loser.lock(job, () => Promise.all([winner, loser].map(closed)));
    const work = () => winner.lock(job, skip).then(() => isClosed(holder));
    assert.equal(await holder.lock({}, work), "false");
});

test("a connection that stalls is replaced, and its late acquire leaves no key", async (t) => {
    const {
        lock,
        networks: [{ routes }],
    } = await setUp(t);
    await server.database.set(t.name, "another holder", "PX", 600_000);
    const locked = lock({ options: { ...QUICK_RETRIES, nodeTimeout: 1000 } });
    await until("it has asked", () => routes[0]?.roundTrips > 3);

    routes[0].isStalled = true;
    await server.database.del(t.name);
    assert.equal(await locked, "done");

    routes[0].resume();
    await until("it is closed", () => routes[0].client.readyState === "closed");
    await until("the lock is free", async () => (await server.database.exists(t.name)) === 0);
});

test("a node that is down does not get a connection for each command", async (t) => {
    const { lock } = await setUp(t);
    let connections = 0;
    const refuse = (socket) => {
        connections += 1;
        socket.destroy();
    };

    const address = `redis://${HOST}:${await serve(t, refuse)}`;
    await lock({ address, options: { retryDelay: [5, 5], wait: 1000 } });
    assert.ok(connections > 0 && connections <= 10, `${connections}`);
});

onlyInJavaScript("`credentials` is asked again after a refusal", async (t) => {
    const { lock } = await setUp(t);
    const address = `redis://${HOST}:${server.port}/2`;
    assert.equal(
        await lock({ scenario: "credentials", address, passwords: ["old", "sesame"] }),
        "done",
    );
});

onlyInJavaScript("the address of a REST API works in a Worker and in Node", async (t) => {
    const { lock } = await setUp(t);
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
    const { address, lock } = await setUp(t);
    const nowhere = `${HOST}:${await port()}`;
    const silent = `${HOST}:${await serve(t, () => {})}`;

    const ofJavaScript = [
        [{ options: { tls: { ca } } }, /leave out the option `tls`.*public authority/],
        [{ scenario: "resp", place: nowhere }, /cannot connect/],
    ];
    for (const [input, message] of [
        ...(inRust ? [] : ofJavaScript),
        [{ address: `${address}#insecure` }, /leave out `#insecure`/],
        [{ address: `redis+sentinel://${nowhere}/main` }, /a Worker can.* sentinels/],
        [{ address: `redis+unix://${files}/socket` }, /a Worker .*no .*Unix socket/],
        [{ address: `redis://${nowhere}` }, /check the host and the port/],
        [{ address: `rediss://:sesame@${HOST}:${server.tlsPort}` }, /certificate for this name/],
        [{ address: `redis://:sesame@${HOST}:${server.tlsPort}` }, /use rediss:/],
        [{ address: `redis://${silent}`, options: { nodeTimeout: 1000 } }, /waiting for the/],
        [{ address: `redis://:sesame2@${HOST}:${server.port}` }, /WRONGPASS/],
        [{ address: `redis://:sesame@${HOST}:${server.port}/99` }, /the number of the database/],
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
        const { lock } = await setUp(t);
        const { port, routes } = await startNetwork(t, server.port);
        const areClosed = () => routes.every(({ client }) => client.readyState === "closed");

        const closed = async () => void (await until("they are closed", areClosed));
        assert.equal(await lock({ scenario: "resp", place: `${HOST}:${port}` }, closed), "done");
        assert.match(worker.log(), /no option `database`.*database 0.*`connect`/);
    },
);

async function startServer() {
    const tlsPort = await port();
    const settings = `--tls-port ${tlsPort} --tls-auth-clients no --tls-cert-file ${files}/cert --tls-key-file ${files}/key`;
    const [redis] = await useServers(1, settings.split(" "));
    await redis.client.config("SET", "requirepass", "sesame");
    return { ...redis, tlsPort, database: redis.connect({ db: 2, password: "sesame" }) };
}

/** Puts a network before so many servers. `lock` asks the Worker, and does its `work`. */
async function setUp(t, nodes = 1) {
    const networks = await Promise.all(
        times(nodes, (node) => startNetwork(t, servers[node].tlsPort)),
    );
    const address = networks.map(({ port }) => `rediss://:sesame@localhost:${port}/2`).join();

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
