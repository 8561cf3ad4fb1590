// Each short disturbance of one real server, at each moment of a call, followed by an exit.
// tests/integration/native_slow/blips.rs has the same table for the Rust client.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once as event } from "node:events";
import { describe, test } from "node:test";
import { setTimeout as sleepInRealTime } from "node:timers/promises";
import { Redis } from "ioredis";
import { Redlatch, ioredis, isDone, once, upstash } from "redlatch";
import { connect } from "redlatch/connect";
import { startRedis } from "../../../../tests/kit/fleet.js";
import { CUTS, Relay, startCutter, startRelay } from "../../../../tests/kit/network.js";
import { CLI } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { start, until } from "../../../../tests/kit/processes.js";
import { startUpstash } from "../../../../tests/kit/stub.js";
import { useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime();

const HOST = "127.0.0.1";
const HOUR = 3_600_000;
const BLIP_MS = 300;
/** Twice the time after which a client counts its connection as cold (R21). */
const IDLE_MS = 2000;
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Each begins a disturbance, and returns the function that ends it. */
const blips = {
    "a refusing port"({ gateway }) {
        gateway.close();
        return () => gateway.listen();
    },
    "a forgotten connection"({ gateway }) {
        gateway.forget();
        return () => {};
    },
    async LOADING({ server }) {
        const redis = server.client;
        await redis.debug("POPULATE", 30_000, "filler", 200);
        await redis.config("SET", "key-load-delay", 1000);
        const loaded = server.connect().debug("RELOAD");
        await until("it loads", async () => /\nloading:1/.test(await redis.info("persistence")));
        return () => {
            // It blocks, so that virtual time stands still until the server is ready.
            const ask = (...args) =>
                execFileSync("redis-cli", ["-h", HOST, "-p", `${server.port}`, ...args]);
            ask("CONFIG", "SET", "key-load-delay", "0");
            while (ask("INFO", "persistence").includes("\nloading:1"));
            return loaded;
        };
    },
    async READONLY({ server }) {
        await server.client.replicaof(HOST, await port());
        return () => server.client.replicaof("NO", "ONE");
    },
    async "paused writes"({ server }) {
        await server.client.client("PAUSE", HOUR, "WRITE");
        return () => server.client.client("UNPAUSE");
    },
};

/** `run` does the work under the lock, or as a job, and ends when its program could exit. */
const clients = {
    connect: {
        shortTtl: 6000,
        sleep,
        async run(url, call) {
            const redlatch = await connect(url);
            await callOn(redlatch, call);
            void redlatch.close();
        },
    },
    ioredis: {
        shortTtl: 6000,
        sleep,
        async run(url, call) {
            // By default ioredis 6 backs off, with up to 200 ms of jitter. After a refusing port,
            // it can reconnect later than a release waits, and the key stays until it expires.
            const options = { socketTimeout: 2000 };
            const redis = new Redis(url, options).on("error", () => {});
            await callOn(new Redlatch([ioredis(redis)]), call).finally(() => redis.disconnect());
        },
    },
    // It has no virtual time, so its limits leave room for a slow machine.
    "the command": {
        shortTtl: 60_000,
        sleep: sleepInRealTime,
        // It waits differently for a connection that has been idle.
        otherMoments: ["release after a pause"],
        async run(url, { name, ttl, isJob, work }) {
            const args = ["run", "--config=/dev/null", `--node=${url}`, "--node-timeout=5s"];
            args.push(
                "--wait=1m",
                ...(isJob ? ["--once=1h", `${name}@1`] : [`--ttl=${ttl}ms`, name]),
            );
            const child = start(CLI, [...args, "--", "sh", "-c", "echo; cat"], {
                stdio: "pipe",
            });

            await Promise.race([event(child.stdout, "data").then(work), child.ended]);
            child.stdin.end();
            assert.equal((await child.ended).code, 0, child.log);
        },
    },
};

function callOn(redlatch, { name, ttl, isJob, work }) {
    return isJob ? once(redlatch, name, 1, ttl, work) : redlatch.using(name, ttl, work);
}

describe("blips", { concurrency: true }, () => {
    for (const [verb, script] of [
        ["run", "$0 run $1 job -- sh -c 'echo; cat'"],
        ["release", 'lease=$($0 acquire $1 job); echo; cat; echo "$lease" | $0 release $1'],
    ]) {
        test(`the command: \`${verb}\` waits for as long as a long node timeout`, async (t) => {
            const server = await startRedis(await port());
            t.after(server.close);
            const flags = `--config=/dev/null --node=redis://${HOST}:${server.port} --node-timeout=20s`;
            const child = start("sh", ["-ec", script, CLI, flags], {
                stdio: "pipe",
            });
            await event(child.stdout, "data");

            const end = await blips.READONLY({ server });
            child.stdin.end();
            await sleepInRealTime(7000).then(end);
            assert.deepEqual([(await child.ended).code, await server.client.exists("job")], [0, 0]);
        });
    }

    test("REST: each command outlasts a broken connection", async (t) => {
        const server = await startRedis(await port());
        const proxy = await startUpstash(server.port, "sesame");
        t.after(() => proxy.close().then(server.close));

        for (const [index, cut] of CUTS.entries()) {
            for (const plain of [false, true]) {
                const name = `cut-${index}-${plain}`;
                const cutter = await startCutter(t, new URL(proxy.url).port, name, cut);
                const address = `http://:sesame@${HOST}:${cutter.port}`;
                const redlatch = await connect(address, { plain, nodeTimeout: 60_000 });

                await redlatch.using(name, HOUR, { wait: 0 }, (_, lock) => lock.extend());
                assert.deepEqual([cutter.cuts, await server.client.exists(name)], [3, 0], name);

                await once(redlatch, name, 1, HOUR, () => {});
                assert.ok(await isDone(redlatch, name, 1), name);
            }
        }
    });

    test("REST: a node that is down gets one repetition, and other failures none", async () => {
        for (const [answer, repetitions] of [
            [() => Promise.reject(new Error("Network connection lost.")), 1],
            [() => Promise.reject(new Error("ProxyError: connection_terminated")), 1],
            [() => Promise.reject(new Error("ProxyError: connection_refused")), 0],
            [() => Promise.reject(new Error("connect ECONNREFUSED")), 0],
            [() => new Response("connection reset", { status: 502 }), 0],
        ]) {
            let requests = 0;
            const fetch = async () => {
                requests += 1;
                return answer();
            };
            const node = upstash({ url: "https://redis.example", token: "sesame", fetch });
            const redlatch = new Redlatch([node]);

            for (let call = 0; call < 3; call += 1) await redlatch.inspect("down");
            assert.equal(requests, 3 + repetitions);
        }
    });

    // worker.test.js has these rows for a Worker's TCP and REST, in both languages.
    for (const [kind, open] of Object.entries({
        connect: (url) => connect(url),
        ioredis(url) {
            const redis = new Redis(url, { socketTimeout: 2000 }).on("error", () => {});
            return Object.assign(new Redlatch([ioredis(redis)]), {
                close: () => redis.disconnect(),
            });
        },
    })) {
        test(`${kind}: a stall under steady load leaves no lock`, async (t) => {
            const server = await startRedis(await port());
            t.after(server.close);
            const network = await startRelay(t, server.port);
            const redlatch = await open(`redis://${HOST}:${network.port}`);
            t.after(redlatch.close);

            const calls = [];
            async function lockFor(ms) {
                for (let time = 0; time < ms; time += 50) {
                    const call = redlatch.using(
                        `order-${calls.length}`,
                        HOUR,
                        { wait: 0 },
                        () => {},
                    );
                    calls.push(call.catch(() => {}));
                    await sleep(50);
                }
            }

            await lockFor(500);
            const resume = network.stall();
            await lockFor(1500);
            resume();
            await lockFor(500);
            await Promise.all(calls);
            await until(
                "no lock stays",
                async () => (await server.client.keys("order-*")).length === 0,
            );
        });
    }

    for (const [kind, client] of Object.entries(clients)) {
        for (const [blip, begin] of Object.entries(blips)) {
            // The manual says that ioredis notices this too late for a release.
            const missesRelease = kind === "ioredis" && blip === "a forgotten connection";
            const moments = ["acquire", "renewal", ...(missesRelease ? [] : ["release"]), "mark"];
            moments.push(...(client.otherMoments ?? []));

            test(`${kind}: ${blip}, at the ${moments.join(", ")}`, async (t) => {
                const settings =
                    "--enable-debug-command yes --rdbcompression no --loading-process-events-interval-bytes 1024";
                const server = await startRedis(await port(), settings.split(" "));
                t.after(server.close);
                for (const moment of moments) await play(server, client, begin, moment);
            });
        }
    }
});

async function play(server, client, begin, moment) {
    const name = `job-at-${moment.replaceAll(" ", "-")}`;
    const gateway = await startGateway(server.port, name);

    let ended;
    const disturbNextCommand = () => {
        gateway.beforeCommand = async () => {
            const end = await begin({ server, gateway });
            ended = client.sleep(BLIP_MS).then(end);
        };
    };
    async function work() {
        if (moment === "acquire") return;
        if (moment === "release after a pause") await untilIdle(gateway);
        if (moment !== "renewal") return disturbNextCommand();

        const expiry = await server.client.pexpiretime(name);
        disturbNextCommand();
        await until(
            "it is renewed",
            async () => ended && (await server.client.pexpiretime(name)) > expiry,
        );
    }

    if (moment === "acquire") disturbNextCommand();
    const ttl = moment === "renewal" ? client.shortTtl : HOUR;
    await client.run(`redis://${HOST}:${gateway.port}`, {
        name,
        ttl,
        isJob: moment === "mark",
        work,
    });
    gateway.hasExited = true;
    assert.ok(ended, `no command has met the ${moment}`);
    await ended;
    gateway.close();

    assert.equal(await server.client.exists(name), 0, moment);
    assert.equal(
        await isDone(new Redlatch([ioredis(server.connect())]), name, 1),
        moment === "mark",
    );
}

/**
 * Waits until the gateway has forwarded no reply for `IDLE_MS` of real time. It sleeps in steps,
 * because a reply may be waiting unread while another test blocks this process.
 */
async function untilIdle(gateway) {
    const STEP_MS = 100;
    let idleMs = 0;
    gateway.onAnswer = (bytes) => {
        idleMs = 0;
        return bytes;
    };
    for (; idleMs < IDLE_MS; idleMs += STEP_MS) await sleepInRealTime(STEP_MS);
}

/** A relay that can hold the next command of a lock until a disturbance has begun. */
function startGateway(serverPort, name) {
    const gateway = new Relay(serverPort, { beforeCommand: undefined, hasExited: false });
    gateway.onRequest = async (bytes, route) => {
        const { beforeCommand } = gateway;
        if (beforeCommand && bytes.includes(name)) {
            gateway.beforeCommand = undefined;
            await beforeCommand();
        }
        if (!route.wasReset && !gateway.hasExited) return bytes;
    };
    return gateway.listen();
}
