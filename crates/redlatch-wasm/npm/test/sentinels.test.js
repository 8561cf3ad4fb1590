// Sentinels that disagree, as in tests/integration/native_slow/sentinels.rs. They are stand-ins
// here, and real in tests/failovers.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { build } from "esbuild";
import { Redis } from "ioredis";
import Redis4 from "ioredis-4";
import { Redis as Redis5 } from "ioredis-5";
import { Redlatch, ioredis } from "redlatch";
import { connect } from "redlatch/connect";
import Redlock from "redlatch/redlock";
import { useServers } from "../../../../tests/kit/fleet.js";
import { serve } from "../../../../tests/kit/network.js";
import { FRESH, fromRoot } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { run, until } from "../../../../tests/kit/processes.js";
import { freezeTime, useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime({ servers: false });

const [former, promoted, replica] = await useServers(3);
await replica.client.replicaof("127.0.0.1", await port());

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const array = (...words) => `*${words.length}\r\n${words.map((it) => `+${it}\r\n`).join("")}`;

function answer(sentinel, command, socket) {
    const {
        names,
        host = "127.0.0.1",
        epoch,
        describes = names,
        silence = 0,
        role = "master",
    } = sentinel;
    const question = command.toUpperCase();
    if (question.includes("BY-NAME")) return array(host, names.port);
    if (question.includes("HELLO")) return "-ERR unknown command 'HELLO'\r\n";
    if (question.includes("SUBSCRIBE")) {
        if (sentinel.isMute) return "-NOPERM this user has no permissions\r\n";
        sentinel.subscribers.add(socket);
        return "*3\r\n+subscribe\r\n++switch-master\r\n:1\r\n";
    }
    if (!question.includes("MASTER")) return "+OK\r\n";
    if (epoch === undefined) {
        sentinel.refusals = (sentinel.refusals ?? 0) + 1;
        return "-NOPERM this user has no permissions\r\n";
    }
    const state = ["config-epoch", epoch, "last-ok-ping-reply", silence, "role-reported", role];
    return array("ip", host, "port", describes.port, ...state);
}

/** Starts the sentinels, and returns their addresses. */
async function startAll(t, sentinels) {
    const addresses = [];
    for (const sentinel of sentinels) {
        Object.assign(sentinel, { sockets: new Set(), subscribers: new Set() });
        const reply = (socket, bytes) => {
            const questions = sentinel.hangs ? [] : `${bytes}`.split("*").slice(1);
            const text = questions.map((it) => answer(sentinel, it, socket)).join("");
            if (sentinel.delay) setTimeout(() => socket.write(text), sentinel.delay);
            else socket.write(text);
        };
        const port = await serve(t, (socket) => {
            sentinel.sockets.add(socket);
            socket
                .on("data", (it) => reply(socket, it))
                .on("close", () => sentinel.sockets.delete(socket));
        });
        addresses.push({ host: "127.0.0.1", port });
    }
    return addresses;
}

const checkOf =
    (redlatch) =>
    async ({ client }) =>
        assert.ok(await redlatch.using(["a"], 60_000, () => client.exists("a")));

/** Starts the sentinels and a client. Returns a check that it locks on a server. */
async function connectBy(t, sentinels) {
    const hosts = (await startAll(t, sentinels)).map(({ host, port }) => `${host}:${port}`);
    const redlatch = await connect(`redis+sentinel://${hosts}/main`);
    t.after(() => redlatch.close());
    return checkOf(redlatch);
}

/** Starts the sentinels, and connects a client of ioredis, which counts its `reconnects`. */
async function ioredisBy(t, sentinels, options = {}, Kind = Redis) {
    const redis = new Kind({ sentinels: await startAll(t, sentinels), name: "main", ...options });
    t.after(() => redis.disconnect());
    await once(redis, "ready");
    redis.reconnects = 0;
    return redis.on("close", () => (redis.reconnects += 1));
}

test("a primary is chosen as the Rust client chooses it", async () => {
    const entryPoints = [fromRoot("crates/redlatch-wasm/npm/src/nodes/primary.ts")];
    const outfile = `${FRESH}/primary.js`;
    await build({ entryPoints, format: "esm", outfile });
    const { choose } = await import(outfile);
    const parse = ([name, digit, mark]) => {
        const epoch = digit === "?" ? undefined : Number(digit);
        const marks = { isDown: mark === "!", isReplica: mark === "r", hasSwitched: mark === "s" };
        return digit && { name, epoch, ...marks };
    };

    const table = readFileSync(fromRoot("tests/sentinels.txt"), "utf8");
    for (const row of table.match(/^[^#\n].*/gm)) {
        const [latest, followed, expected] = row.split("|").map((it) => it.trim());
        const chosen = choose(latest.split(" ").map(parse), parse(followed));
        assert.equal(chosen.map((it) => it.name + (it.epoch ?? "?")).join(" "), expected, row);
    }
});

test("a new client reads the answers of all sentinels", async (t) => {
    const stale = { names: former, epoch: 0 };
    const right = { names: promoted, epoch: 1 };
    for (const sentinels of [
        [stale, { ...right, delay: 50 }, { hangs: true }],
        [stale, stale, { ...right, describes: former, silence: 9000, role: "slave" }],
        [{ names: former, epoch: 5, silence: 9000 }, right, right],
        [{ names: former, epoch: 5, role: "slave" }, right, right],
        [{ names: replica }, { names: replica }, { names: promoted }],
    ]) {
        const locksOn = await connectBy(t, sentinels);
        await locksOn(promoted);
    }
});

test("a running client follows news, and does not go back when only old news is left", async (t) => {
    const sentinels = [0, 1].map(() => ({ names: former, epoch: 0 }));
    const locksOn = await connectBy(t, [...sentinels, { hangs: true }]);
    await locksOn(former);

    Object.assign(sentinels[1], { names: promoted, epoch: 1 });
    await sleep(1500);
    await locksOn(promoted);

    sentinels[1].hangs = true;
    await sleep(4000);
    await locksOn(promoted);

    await promoted.client.client("KILL", "TYPE", "normal");
    await locksOn(promoted);
});

test("a user who may only ask for the address follows a failover, and is refused once", async (t) => {
    const sentinel = { names: former };
    const locksOn = await connectBy(t, [sentinel, { hangs: true }]);
    await sleep(2500);
    assert.equal(sentinel.refusals, 1);

    sentinel.names = promoted;
    await sleep(1500);
    await locksOn(promoted);
});

const faces = {
    "ioredis 4": [Redis4],
    "ioredis 5": [Redis5],
    "ioredis 6": [Redis],
    "the drop-in": [Redis, (redis) => new Redlock([redis])],
};
const redlatchOf = (redis) => new Redlatch([ioredis(redis)]);

for (const [face, [Kind, clientOf = redlatchOf]] of Object.entries(faces)) {
    test(`${face} follows each failover with one reconnect, beside a stale and a hung sentinel`, async (t) => {
        const sentinels = [0, 1, 2].map(() => ({ names: former, epoch: 0, isMute: true }));
        const redis = await ioredisBy(t, sentinels, {}, Kind);
        const locksOn = checkOf(clientOf(redis));
        await sleep(1500);
        await locksOn(former);

        sentinels[1].hangs = true;
        Object.assign(sentinels[2], { names: promoted, epoch: 1 });
        await sleep(1500);
        await locksOn(promoted);

        Object.assign(sentinels[0], { names: promoted, epoch: 1 });
        await sleep(1500);
        assert.equal(redis.reconnects, 1);

        Object.assign(sentinels[0], { names: former, epoch: 2 });
        await sleep(1500);
        await locksOn(former);
        assert.equal(redis.reconnects, 2);

        redis.disconnect();
        await until("no sentinel has a connection", () =>
            sentinels.every(({ sockets }) => sockets.size === 0),
        );
    });
}

test("ioredis leaves on an announcement, without waiting for a poll", async (t) => {
    const sentinel = { names: former, epoch: 0 };
    const redis = await ioredisBy(t, [sentinel]);
    const locksOn = checkOf(redlatchOf(redis));
    await until("the client listens", () => sentinel.subscribers.size === 1);
    await sleep(100);

    const resume = freezeTime(t);
    Object.assign(sentinel, { names: promoted, epoch: 1 });
    for (const socket of sentinel.subscribers)
        socket.write(array("message", "+switch-master", "main"));
    await once(redis, "close");
    resume();
    await locksOn(promoted);
});

test("ioredis leaves a primary that was replaced before the client got to it", async (t) => {
    const right = () => ({ names: promoted, epoch: 1 });
    for (const others of [
        [right(), { hangs: true }],
        [
            { names: former, epoch: 0 },
            { ...right(), delay: 50 },
        ],
    ]) {
        const redis = await ioredisBy(t, [{ names: former, epoch: 0 }, ...others]);
        const locksOn = checkOf(redlatchOf(redis));
        await sleep(3000);
        await locksOn(promoted);
        assert.equal(redis.reconnects, 1);
    }
});

test("ioredis keeps its connection unless the primary has changed, and the client may reconnect", async (t) => {
    const right = () => ({ names: promoted, epoch: 1 });
    const stale = () => ({ names: former, epoch: 0 });
    const natMap = {
        [`primary.invalid:${former.port}`]: { host: "127.0.0.1", port: promoted.port },
    };
    for (const [what, sentinels, options] of [
        ["stale sentinels reply first", [{ ...right(), delay: 50 }, stale(), stale()]],
        ["a host name", [{ ...right(), host: "localhost" }], { family: 4 }],
        ["NAT", [{ ...stale(), host: "primary.invalid" }], { natMap }],
        [
            "minimal permissions",
            [
                { names: promoted, isMute: true },
                { names: former, isMute: true },
            ],
        ],
        ["no reconnects", [stale(), right()], { retryStrategy: null }],
    ]) {
        const redis = await ioredisBy(t, sentinels, options);
        ioredis(redis);
        await sleep(1500);
        // The slow one goes on. If it timed out first, the client would follow the stale majority.
        for (const sentinel of sentinels) sentinel.hangs = !sentinel.delay;
        await sleep(3500);
        assert.equal(redis.reconnects, 0, what);
        redis.disconnect();
    }
});

test("ioredis reconnects only once for a name that leads to its own server", async (t) => {
    const redis = await ioredisBy(t, [{ names: former, epoch: 0 }]);
    // As in a runtime whose sockets spell an address in another way.
    const other = { value: "other" };
    const hideAddress = () =>
        Object.defineProperties(redis.stream, { remoteAddress: other, _host: other });
    hideAddress();
    ioredis(redis.on("ready", hideAddress));
    await sleep(3500);
    assert.equal(redis.reconnects, 1);
});

test("the connections to the sentinels do not keep a process alive", async (t) => {
    const sentinels = await startAll(t, [{ names: former, epoch: 0 }, { hangs: true }]);
    for (const end of ["disconnect", "quit"]) {
        const script = `import { Redis } from "ioredis";
            import { Redlatch, ioredis } from "redlatch";

            const redis = new Redis(${JSON.stringify({ sentinels, name: "main", sentinelCommandTimeout: 3_600_000 })});
            await new Redlatch([ioredis(redis)], { nodeTimeout: 20_000 }).using("a", 60_000, () => {});
            redis.${end}();`;
        assert.deepEqual(await run(process.execPath, ["--input-type=module", "-e", script]), {
            code: 0,
            out: "",
            log: "",
        });
    }
});
