// The connections of `connect`, on good and bad days. Failovers are in tests/failovers.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { beforeEach, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { build } from "esbuild";
import {
    ContendedError,
    InvalidRequestError,
    NoQuorumError,
    Redlatch,
    Semaphore,
    ioredis,
} from "redlatch";
import { connect } from "redlatch/connect";
import { FakeRedlatch } from "redlatch/testing";
import {
    freed,
    startCluster,
    startRedis,
    startSentinel,
    taken,
    untilAll,
    useServers,
} from "../../../../tests/kit/fleet.js";
import { serve, startRelay } from "../../../../tests/kit/network.js";
import { fromRoot } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { folder, rejection, run, until } from "../../../../tests/kit/processes.js";
import { block, freezeTime, useVirtualTime } from "../../../../tests/kit/time.js";
import { bun, deno } from "../../../../tests/kit/tools.js";
import "./installed.js";

// The servers keep real time, so on a slow machine they refuse proposed fences, and each grant
// takes more commands. Tests that count commands belong in batches.test.js.
useVirtualTime({ servers: false });

const HOUR = 3_600_000;
const files = folder();
const request = `req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key -out ca
    -addext subjectAltName=DNS:localhost,IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE`;
execFileSync("openssl", request.split(/\s+/), { cwd: files, stdio: "ignore" });
const tls = { ca: readFileSync(`${files}/ca`, "utf8") };

const tlsPort = await port();
const [server] = await useServers(1, [
    ...["--unixsocket", `${files}/socket`, "--tls-port", `${tlsPort}`, "--tls-auth-clients", "no"],
    ...["--tls-cert-file", `${files}/ca`, "--tls-key-file", `${files}/key`],
]);
const others = await useServers(2);
const redis = server.client;

const url = ({ port }, login = "") => `redis://${login}127.0.0.1:${port}`;
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const tryLock = (redlatch) => redlatch.using("a", HOUR, { wait: 0 }, () => {});
const setUser = (rules) => redis.acl("SETUSER", "me", "reset", "on", ...rules.split(" "));

beforeEach(() => Promise.all([server, ...others].map(({ client }) => client.flushall())));

async function open(t, addresses, options) {
    const redlatch = await connect(addresses, options);
    t.after(() => redlatch.close());
    return redlatch;
}

/** Returns a client that has taken a lock before, its network, and its connection in that. */
async function openFar(t, scheme = "redis", options = {}) {
    const isTls = scheme === "rediss";
    const network = await startRelay(t, isTls ? tlsPort : server.port);
    const all = { ...(isTls && { tls }), acceptOtherNodes: true, ...options };
    const redlatch = await open(t, `${scheme}://127.0.0.1:${network.port}`, all);
    await tryLock(redlatch);
    return { redlatch, network, route: network.routes[0] };
}

test("addresses are read as the Rust client reads them", async () => {
    // From the source, because `connect` would go on to connect to them.
    const entryPoints = [fromRoot("crates/redlatch-wasm/npm/src/connect/url.ts")];
    await build({ entryPoints, bundle: true, format: "esm", outfile: `${files}/url.mjs` });
    const { parseAddresses } = await import(`${files}/url.mjs`);

    const table = readFileSync(fromRoot("tests/addresses.txt"), "utf8");
    // Only Rust refuses the address of a REST API.
    const rows = table.match(/^(?!#|https:).+/gm).map((row) => row.split(" | "));
    const valid = rows.filter((row) => row.length > 2);
    const texts = valid.map(([text]) => text);
    for (const list of [texts, texts.join(), `${texts.join(", ")}\n`]) {
        const found = parseAddresses(list).map(({ name, address, auth, sentinels }, index) => {
            const auths = sentinels ? [auth, sentinels.auth] : [auth];
            return [
                texts[index],
                name,
                address,
                ...auths.map((it) => `${it.username}:${it.password}`),
            ];
        });
        assert.deepEqual(found, valid);
    }

    for (const [text, words] of rows.filter((row) => row.length === 2)) {
        const fits = ({ message }) => message.includes(words.slice(2)) && !/sesame/.test(message);
        assert.throws(() => parseAddresses(text), fits, text);
    }
});

test("bad arguments are refused with their remedy", async () => {
    for (const [addresses, options, message] of [
        [undefined, {}, /environment variable/],
        [[url(server), ""], {}, /environment variable/],
        [[], {}, /1 to 16 nodes/],
        [[url(server), url(server)], {}, /given twice/],
        [`redis+cluster://127.0.0.1:${server.port}`, {}, /ioredis\(new Cluster/],
        [url(server), { db: 1 }, /no option `db`/],
        [`${url(server)}?keyPrefix=a`, {}, /as an option/],
        [url(server), { tls }, /rediss/],
        [`rediss://127.0.0.1:${tlsPort}`, { tls: { cert: "a.pem" } }, /contents of files/],
        [`rediss://127.0.0.1:${tlsPort}`, { tls: { ca: "a.pem" } }, /contents of files/],
        [url(server), { credentials: { password: "a" } }, /must be a function/],
        [url(server), { token: "sesame" }, /begins with https/],
        ["https://localhost", {}, /`token` of a node is missing/],
        ["https://localhost/2", { token: "sesame" }, /no databases/],
        ["https://localhost?db=2", { token: "sesame" }, /no databases/],
        ["https://localhost?_token=sesame", {}, /the option `token`/],
        ["https://:sesame@localhost", { token: "other" }, /has a token already/],
        ["https://:sesame@localhost", { credentials() {} }, /the option `token`/],
        ["https://:sesame@localhost", { tls }, /rediss/],
        ["http://:sesame@redis.invalid", {}, /in the clear/],
        [
            "http://:sesame@a.invalid,http://:sesame@b.invalid",
            { binding: [{ fetch() {} }, undefined] },
            /node 2: .*in the clear/,
        ],
        ["https://:sesame@redis.invalid", { binding: { connect() {} } }, /no method `fetch`/],
        ["redis://redis.invalid", { binding: { connect() {} } }, /only in a Cloudflare Worker/],
        ["redis://redis.invalid", { binding: [] }, /one item for each address/],
    ]) {
        const error = await rejection(connect(addresses, options));
        assert.ok(error instanceof InvalidRequestError, error);
        assert.match(error.message, message);
    }
});

test("each kind of address locks in its database, and excludes a client with ioredis", async (t) => {
    await setUser(">s@sam/é ~* +@all -ping");
    const other = new Redlatch([ioredis(server.connect({ db: 2 }))], { acceptOtherNodes: true });
    for (const [address, options] of [
        [`${url(server, "me:s@sam%2Fé@")}/2`],
        [`rediss://localhost:${tlsPort}?db=2`, { tls }],
        [`rediss://127.0.0.1:${tlsPort}/2#insecure`],
        [`redis+unix://${files}/socket?user=me&pass=s@sam/é&db=2`],
    ]) {
        const redlatch = await open(t, address, options);
        const error = await redlatch.using("bücher", HOUR, () =>
            rejection(other.tryAcquire("bücher", HOUR)),
        );
        assert.ok(error instanceof ContendedError, error);
    }
    assert.equal(await redis.dbsize(), 0);
});

test("a refusal ends a call at once with its reason, and no command lands in database 0", async (t) => {
    await setUser(">sesame ~* +@all -select");
    const [guarded] = await useServers(1);
    await guarded.client.config("SET", "requirepass", "sesame");

    for (const [address, message] of [
        [url(server, "me:sesame2@"), /WRONGPASS/],
        [url(guarded, "sesame@"), /NOAUTH.*`:PASSWORD@HOST`/],
        [`${url(server, "me:sesame@")}/1`, /database 1: NOPERM/],
        [`${url(server)}/99`, /database 99: ERR DB index is out of range.; correct/],
    ]) {
        const error = await rejection((await open(t, address)).acquire("a", HOUR, { wait: HOUR }));
        assert.ok(error.isDenied, error);
        assert.match(error.message, message);
        assert.doesNotMatch(error.message, /sesame/);
        await tryLock(await open(t, [address, ...others.map((it) => url(it))]));
    }
    assert.equal(await redis.dbsize(), 0);
});

test("errors of TLS and of sentinels name the server and the remedy", async (t) => {
    const dead = await port();
    const sentinel = await startSentinel({ dead, main: server.port }, ["requirepass sesame"]);
    t.after(sentinel.close);

    const sentinels = `redis+sentinel://127.0.0.1:${sentinel.port}`;
    const patient = { nodeTimeout: 60_000 };
    await tryLock(
        await open(t, `${sentinels},127.0.0.1:${dead}/main?sentinel_password=sesame`, patient),
    );
    for (const [address, message] of [
        [url({ port: tlsPort }), /use rediss:/],
        [`rediss://127.0.0.1:${tlsPort}`, /self.signed.*`tls: \{ ca \}`/],
        [`${sentinels}/main`, /sentinel 127.*NOAUTH.*sentinel_password/],
        [`${sentinels}/other?sentinel_password=sesame`, /knows no primary other/],
        [`${sentinels}/dead?sentinel_password=sesame`, RegExp(`the primary 127.0.0.1:${dead}: `)],
    ]) {
        await assert.rejects(tryLock(await open(t, address, patient)), message);
    }
});

test("a cluster behind the address of one server gets the way with ioredis", async (t) => {
    const shards = await startCluster(2);
    t.after(() => Promise.all(shards.map((shard) => shard.close())));

    // The second shard has the slot of the lock.
    const redlatch = await open(t, url(shards[0]), { nodeTimeout: 60_000 });
    await assert.rejects(tryLock(redlatch), /MOVED.*ioredis\(new Cluster/);
});

test("the function for passwords is asked again before a call is denied", async (t) => {
    await setUser(">first ~* +@all");
    const passwords = ["first", "first", "second"];
    const credentials = async (node) => {
        assert.equal(node, `127.0.0.1:${server.port}`);
        return { password: passwords.shift() };
    };
    const redlatch = await open(t, url(server, "me@"), { credentials });

    await setUser(">second ~* +@all");
    await redis.client("KILL", "USER", "me");
    await tryLock(redlatch);
    assert.deepEqual(passwords, []);
});

test("a service may start before its Redis", async (t) => {
    const later = { port: await port() };
    const redlatch = await open(t, url(later));
    await assert.rejects(tryLock(redlatch), /ECONNREFUSED/);

    const locked = redlatch.using("a", HOUR, { wait: HOUR }, () => "ran");
    t.after((await startRedis(later.port)).close);
    assert.equal(await locked, "ran");
});

test("`connect` waits for a majority, and for 2 s at most", async (t) => {
    const silent = url({ port: await serve(t, () => {}) });
    for (const [healthy, seconds] of [
        [others, 0],
        [[server], 2],
    ]) {
        const begun = Date.now();
        await open(t, [silent, ...healthy.map((it) => url(it))], { nodeTimeout: 60_000 });
        assert.equal(Math.round((Date.now() - begun) / 1000), seconds);
    }
});

for (const scheme of ["redis", "rediss"]) {
    test(`${scheme}: an acquire whose packets were lost does not arrive after its release`, async (t) => {
        const { redlatch, route } = await openFar(t, scheme);
        route.isStalled = true;
        await redlatch.using("a", HOUR, () => {});

        route.resume();
        await sleep(100);
        assert.deepEqual([route.wasReset, await redis.exists("a")], [true, 0]);
    });
}

test("a process that ends during an outage resets the connection that has its acquire", async (t) => {
    let ending;
    const port = await serve(t, (socket) => {
        if (ending) return;
        socket.once("data", () => socket.write("+PONG\r\n"));
        ending = new Promise((resolve) => socket.on("close", resolve));
    });
    const script = `require("redlatch/connect").connect("${url({ port })}", { nodeTimeout: ${HOUR} })
        .then((redlatch) => redlatch.tryAcquire("a", ${HOUR}, { nodeTimeout: 100 })).catch(() => {})`;
    await run(process.execPath, ["-e", script]);
    assert.equal(await ending, true, "it was closed with an error");
});

test("a release during an outage arrives within 2 s after it", async (t) => {
    const { redlatch, network, route } = await openFar(t, "redis", { nodeTimeout: 10_000 });
    const lock = await redlatch.acquire("a", HOUR, { nodeTimeout: 500 });
    network.isDown = route.isStalled = true;
    await assert.rejects(lock.release(), { name: "UnconfirmedError" });

    await sleep(3000);
    network.isDown = false;
    await until("the lock is free", async () => !(await redis.exists("a")), 2000);
});

test("a repeated release reports a loss, unless an earlier one may have run", async (t) => {
    for (const mayHaveRun of [false, true]) {
        const { redlatch, network, route } = await openFar(t);
        const lock = await redlatch.acquire("a", HOUR);
        route.losesAnswers = true;
        network.refuse = (client) => client.resetAndDestroy();
        await (mayHaveRun ? Promise.race([lock.release(), freed([server], "a")]) : redis.del("a"));

        route.client.destroy();
        await sleep(50);
        setTimeout(() => (network.refuse = undefined), 200);
        await (mayHaveRun ? lock.release() : assert.rejects(lock.release(), { name: "LostError" }));
    }
});

test("calls that do not wait outlast a slow login on a connection that was dropped", async (t) => {
    await setUser(">sesame ~* +@all");
    const credentials = () => sleep(600).then(() => ({ username: "me", password: "sesame" }));
    const { redlatch, network } = await openFar(t, "redis", { credentials });
    const drop = (how) => {
        network.routes.at(-1)[how] = true;
        block(2000);
    };

    drop("losesAnswers");
    const lock = await redlatch.tryAcquire("a", HOUR);
    for (const step of ["extend", "release"]) {
        drop("isStalled");
        await lock[step]();
    }

    drop("isStalled");
    const signal = AbortSignal.timeout(600);
    await assert.rejects(redlatch.tryAcquire("a", HOUR, { signal }), { name: "TimeoutError" });
});

test("a command waits for paused writes for as long as its node timeout", async (t) => {
    const { redlatch } = await openFar(t, "redis", { nodeTimeout: 10_000 });
    await redis.client("PAUSE", HOUR, "WRITE");
    await Promise.all([tryLock(redlatch), sleep(2000).then(() => redis.client("UNPAUSE"))]);
});

test("a useless connection is replaced, and one that the server has closed is not", async (t) => {
    const { redlatch, network } = await openFar(t);
    await redis.config("SET", "min-replicas-to-write", 1);
    await assert.rejects(tryLock(redlatch), /NOREPLICAS/);
    await redis.config("SET", "min-replicas-to-write", 0);
    await tryLock(redlatch);

    await sleep(1100);
    network.routes[1].client.end();
    await sleep(300);
    assert.equal(network.routes.length, 2);
});

test("a large value fails only the commands that read it", async (t) => {
    const { redlatch, network } = await openFar(t);
    await redis.set("large", "\r\n".repeat(200_000));
    await Promise.all([redlatch.inspect("large"), redlatch.inspect("large"), tryLock(redlatch)]);
    await tryLock(redlatch);
    assert.equal(network.routes.length, 1);
});

test("at most 4,096 released locks of all clients wait for a node that is down", async (t) => {
    const urls = [{ port: await port() }, ...others].map((it) => url(it));
    const clients = [await open(t, urls), await open(t, urls)];
    let lingering = 0;
    await Promise.all(
        Array.from({ length: 5000 }, async (_, at) => {
            const lock = await clients[at % 2].acquire(`n:${at}`, 20_000);
            await lock.release();
            lingering += 1;
            lock.settled.then(() => (lingering -= 1));
        }),
    );
    await until("the others have ended", () => lingering <= 4096, 1000);
    block(20_000);
});

test("a script stays for its call, and then ends", async (t) => {
    const hung = await startRedis(await port(), ["--unixsocket", `${files}/hung`]);
    t.after(hung.close);
    const twoAddresses = [2, 1].map((it) => ({ address: `127.0.0.${it}`, family: 4 }));
    const clogged = [`redis+unix://${files}/hung`, ...others.map((it) => url(it))];

    for (const [nodes, before, count] of [
        [
            `redis://two:${server.port}`,
            `dns.lookup = (_, __, done) => setImmediate(done, null, ${JSON.stringify(twoAddresses)})`,
            1,
        ],
        [url(server), 'require("node:test").mock.timers.enable({ apis: ["setTimeout"] })', 1],
        [clogged, `afterConnect = () => process.kill(${hung.process.pid}, "SIGSTOP")`, 800],
    ]) {
        // Ticks, as in the client, which gives any connection up after 600 of them.
        const script = `let afterConnect, ticks = 0; ${before};
            require("redlatch/connect").connect("${nodes}", { nodeTimeout: 60_000 }).then(async (redlatch) => {
                await redlatch.inspect("a");
                afterConnect?.();
                for (let at = 0; at < ${count}; at += 1) await redlatch.using("a", ${HOUR}, () => {});
                console.log("done");
                setInterval(() => ++ticks > 200 && process.exit(1), 100).unref();
            })`;
        const { code, out, log } = await run(process.execPath, ["-e", script]);
        assert.deepEqual([code, out], [0, "done\n"], before + log);
    }
});

for (const plain of [false, true]) {
    test(`commands whose answers were lost meet their own effect (plain: ${plain})`, async (t) => {
        const { redlatch, network } = await openFar(t, "redis", { plain, nodeTimeout: 5000 });
        const loseAnswers = () => (network.routes.at(-1).losesAnswers = true);
        loseAnswers();
        await redlatch.using("a", HOUR, { wait: 0 }, loseAnswers);
        assert.deepEqual([network.routes.length, await redis.exists("a")], [3, 0]);
    });
}

test("an event loop that is blocked for 3 s costs neither the connection nor a lock", async (t) => {
    const { redlatch, network } = await openFar(t);
    const lock = await redlatch.acquire("a", HOUR);
    network.roundTrip = 50;
    const released = lock.release();
    block(3000);
    await released;
    assert.equal(network.routes.length, 1);
});

test("after minutes in a frozen process, one try is enough although the connection is gone", async (t) => {
    for (const end of [(route) => (route.isStalled = true), (route) => route.client.destroy()]) {
        const { redlatch, route } = await openFar(t);
        end(route);
        block(600_000);
        await tryLock(redlatch);
    }
});

test("150 ms away over TLS, one try is enough, also after the server has closed the connection", async (t) => {
    const network = await startRelay(t, tlsPort);
    network.roundTrip = 150;
    await redis.script("FLUSH");
    const redlatch = await open(t, `rediss://127.0.0.1:${network.port}/1`, { tls });
    await tryLock(redlatch);

    network.routes[0].client.end();
    await sleep(1100);
    await redlatch.using("a", HOUR, { wait: 100, nodeTimeout: 350 }, () => {});
    assert.equal(network.routes.length, 2);
});

test("a distant server gets no second connection while it replies in time", async (t) => {
    const network = await startRelay(t, server.port);
    network.roundTrip = 350;
    const redlatch = await open(t, url(network), { acceptOtherNodes: true, nodeTimeout: 5000 });
    for (let call = 0; call < 6; call += 1) await tryLock(redlatch);
    assert.equal(network.routes.length, 1);
});

test("a name cannot forge a line in an error", async (t) => {
    const redlatch = await open(t, url(server));
    const name = "a` b\nINFO\x1b[2J";
    for (const acquire of [
        () => redlatch.tryAcquire(name, HOUR),
        () => new Semaphore(redlatch, name, 1).tryAcquire(HOUR),
    ]) {
        const lock = await acquire();
        assert.match(
            (await rejection(acquire())).message,
            /^(semaphore )?`a` b\\u\{a\}INFO\\u\{1b\}\[2J` (is|has) \P{Cc}*$/u,
        );
        await lock.release();
    }
});

test("a network that gets slower keeps its connection", async (t) => {
    const { redlatch, network, route } = await openFar(t, "redis", { nodeTimeout: 5000 });
    network.roundTrip = 1200;
    await tryLock(redlatch);
    assert.equal(route.client.destroyed, false);
});

test("a waiter is notified, and `close` ends its subscription", async (t) => {
    const { redlatch, network } = await openFar(t);
    const lock = await (await open(t, url(server))).acquire("a", HOUR);
    const waiting = redlatch.acquire("a", HOUR);
    await until(
        "it listens",
        async () => (await redis.pubsub("CHANNELS", "redlatch:*")).length > 0,
    );
    await sleep(500);

    const resume = freezeTime(t);
    await lock.release();
    await (await waiting).release();
    resume();
    await redlatch.close();
    await until("all is closed", () => network.routes.every(({ client }) => client.destroyed), 500);
});

test("replies that arrive byte by byte are put together", async (t) => {
    const { port } = await startRelay(t, server.port, {
        async onAnswer(bytes, { client }) {
            for (const byte of bytes) await setImmediate(client.write(Uint8Array.of(byte)));
        },
    });
    await tryLock(await open(t, url({ port }), { nodeTimeout: 60_000, acceptOtherNodes: true }));
});

test("a server that sends garbage only loses its vote", async (t) => {
    const answers = [
        "HTTP/1.1 400 Bad\r\n",
        "$-7\r\n",
        ":1x\r\n",
        "$1\r\nabc\r\n",
        "$99999999\r\n",
    ];
    answers.push(
        "*1\r\n".repeat(50),
        "+OK\r\n".repeat(50),
        "x".repeat(200_000),
        `*60000\r\n${":1\r\n".repeat(60_000)}`,
    );
    for (const garbage of answers) {
        const answer = (bytes) => (bytes.includes("PING") ? "+PONG\r\n" : garbage);
        const port = await serve(t, (socket) =>
            socket.on("data", (it) => socket.write(answer(it))),
        );

        const error = await rejection(tryLock(await open(t, url({ port }))));
        assert.ok(error instanceof NoQuorumError, error);
        assert.match(error.message, /no RESP|too long|unexpected answer/);
        await tryLock(
            await open(
                t,
                [{ port }, ...others].map((it) => url(it)),
            ),
        );
    }
});

test("`close` waits for a slow node, releases no lock, and refuses no later command", async (t) => {
    const network = await startRelay(t, server.port);
    const redlatch = await connect([network, ...others].map((it) => url(it)));
    const locks = [await redlatch.acquire("a", HOUR), await redlatch.acquire("b", HOUR)];
    await taken([server], "a", "b");

    network.roundTrip = 100;
    await redis.script("FLUSH");
    await locks[0].release();
    await redlatch.close();
    assert.equal(await redis.exists("a"), 0);
    await untilAll([server, ...others], ["EXISTS", "b"], 1);

    await locks[1].release();
    await freed([server, ...others], "b");
    await until("all is closed", () => network.routes.every(({ client }) => client.destroyed));
});

test("the test double has `close`, which releases no lock either", async () => {
    const redlatch = new FakeRedlatch();
    const lock = await redlatch.acquire("a", HOUR);
    await redlatch.close();
    await assert.rejects(redlatch.tryAcquire("a", HOUR), ContendedError);
    await lock.release();
});

test("sockets get no `onread` in Bun and Deno, whose older versions fail with it", async () => {
    for (const [runtime, expected] of [
        ["node", "true"],
        ["bun", "false"],
        ["deno", "false"],
    ]) {
        const script = `process.versions.${runtime} ??= "1.0.0";
            require("node:net").connect = (options) => process.exit(console.log("%s", "onread" in options));
            require("redlatch/connect").connect("${url(server)}")`;
        assert.equal((await run(process.execPath, ["-e", script])).log, `${expected}\n`);
    }
});

// V8 promotes about 140 bytes for each lock, or 1,500 if a batch stays reachable after its answer.
test("the commands of a busy client do not reach V8's old generation", async () => {
    const script = `import { GCProfiler } from "node:v8";
        import { connect } from "redlatch/connect";

        const [WORKERS, TURNS] = [256, 50];
        const redlatch = await connect("${url(server)}", { nodeTimeout: ${HOUR / 4}, wait: ${HOUR} });
        const work = () => Promise.all(Array.from({ length: WORKERS }, async (_, worker) => {
            for (let turn = 0; turn < TURNS; turn += 1) {
                const lock = await redlatch.acquire("job" + worker, ${HOUR});
                await lock.release();
            }
        }));

        // As in a process that has run for a while, the client is in the old generation.
        await work();
        gc();
        gc();

        const profiler = new GCProfiler();
        profiler.start();
        await work();

        const old = (heap) => heap.heapSpaceStatistics.find((it) => it.spaceName === "old_space").spaceUsedSize;
        const scavenges = profiler.stop().statistics.filter((it) => it.gcType === "Scavenge");
        const promoted = scavenges.reduce((sum, it) => sum + old(it.afterGC) - old(it.beforeGC), 0);
        console.log(JSON.stringify([scavenges.length, promoted / (WORKERS * TURNS)]));`;
    const heap = ["--expose-gc", "--min-semi-space-size=16", "--max-semi-space-size=16"];
    const { code, log } = await run(process.execPath, [
        ...heap,
        "--input-type=module",
        "-e",
        script,
    ]);
    assert.equal(code, 0, log);

    const [scavenges, bytes] = JSON.parse(log);
    assert.ok(scavenges > 1, "an object is only promoted by its second scavenge");
    assert.ok(bytes < 500, `${bytes} bytes for each lock`);
});

const runtimes = {
    Node: () => [process.execPath],
    Bun: () => [bun()],
    Deno: () => [deno(), "run", "-A", "--node-modules-dir=manual", "--no-lock", "--cached-only"],
};
const imports = {
    "script.mjs": 'import { connect } from "redlatch/connect";',
    "script.cjs": 'const { connect } = require("redlatch/connect");',
};
for (const [runtime, command] of Object.entries(runtimes)) {
    test(`a script in ${runtime} waits for its lock, and ends by itself beside a silent node`, async (t) => {
        const silent = url({ port: await serve(t, () => {}) });
        const nodes = [`rediss://localhost:${tlsPort}`, url(others[0]), silent];
        const options = { tls, nodeTimeout: HOUR / 4, wait: HOUR };
        for (const [file, line] of Object.entries(imports)) {
            writeFileSync(
                file,
                `${line}
                connect(...${JSON.stringify([nodes, options])}).then(async (redlatch) => {
                    // Only the lock keeps the process alive during this work.
                    const { setTimeout } = await import("node:timers/promises");
                    const work = (turn) => setTimeout(700, turn, { ref: false }).then(console.log);
                    for (const turn of [1, 2]) redlatch.using("a", ${HOUR}, () => work(turn));
                });`,
            );
            const [program, ...args] = command();
            const { code, log } = await run(program, [...args, file], {
                env: { ...process.env, NO_COLOR: "1" },
            });
            assert.deepEqual([code, log, await redis.exists("a")], [0, "1\n2\n", 0]);
        }
    });
}
