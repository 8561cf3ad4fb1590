// The example worker in Rust, and those of the manual, in workerd.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { Redis } from "ioredis";
import { Redlatch, upstash } from "redlatch";
import NodeRedlock from "redlock";
import { startProvider } from "example-worker/provider.js";
import { freed, startFleet } from "../../../../../tests/kit/fleet.js";
import { CLI, fromRoot } from "../../../../../tests/kit/paths.js";
import { run, until } from "../../../../../tests/kit/processes.js";
import { testRefresh } from "../../../../../tests/kit/refresh.js";
import { useVirtualTime } from "../../../../../tests/kit/time.js";
import { ask, startRustWorker, startWorkerd } from "../../../../../tests/kit/worker.js";
import "../installed.js";

useVirtualTime();

const patience = { nodeTimeout: 20_000, wait: 600_000, retryDelay: [5, 50] };
let fleet;
let worker;
let javascript;
let provider;

before(async () => {
    fleet = await startFleet(["stub", "peer", "stub"]);
    provider = await startProvider({ seconds: 3600 });
    worker = await startRustWorker(fromRoot("target/worker-rs/module"), fleet.config.nodes, { tokenUrl: provider.url });
    javascript = new Redlatch(fleet.config.nodes.map(({ url, token }) => upstash({ url, token, insecure: true })));
});

after(async () => {
    provider?.close();
    await worker?.close();
    await fleet?.close();
});

const redis = (...args) => fleet.actions.redis({ node: 0, args });
const post = (name) => ask(`${worker.url}/count/${name}`, { method: "POST" });

/** Counts as a user does: a request that did not get the lock in time is repeated. */
async function count(name) {
    for (;;) {
        const response = await post(name);
        const text = await response.text();
        if (response.status === 409) continue;
        assert.equal(response.status, 200, text);
        return Number(text);
    }
}

const logIn = (account = provider.logIn()) => redis("HSET", "account:demo", "json", JSON.stringify(account), "fence", 0);
testRefresh(() => ({ url: `${worker.url}/`, provider, logIn }));

test("a refresh reads from the primary with its fence, and a crash would block it for 30 s", async (t) => {
    const [{ link, seen }, account] = [fleet.nodes[0].stub, provider.logIn()];
    await logIn(account);
    const ttlOn = (node) => fleet.actions.redis({ node, args: ["PTTL", `lock:refresh:account:demo@${account.version}`] });
    let atFirstWrite;
    link.before = async (body) => {
        if (body.includes("accessToken")) atFirstWrite ??= await Promise.all([redis("HGET", "account:demo", "fence"), ...[0, 1, 2].map(ttlOn)]);
    };
    t.after(() => delete link.before);
    await until("it is refreshed", async () => (await ask(`${worker.url}/call`, { method: "POST" })).ok);
    const [fence, ...ttls] = atFirstWrite;
    assert.ok(fence > 0 && Math.max(...ttls) <= 30_000, `${atFirstWrite}`);
    assert.ok(!seen.requests.some(({ body }) => body.includes('["HGET"')));
});

test("it also counts when worker-build has built it", async (t) => {
    const { url, close } = await startRustWorker(fromRoot("examples/worker-rs/build"), fleet.config.nodes);
    t.after(close);
    await until("it has counted", async () => (await ask(`${url}/count/built`, { method: "POST" })).ok);
    assert.equal(await redis("HGET", "count:built", "json"), "1");
});

test("requests that count at the same time do not count the same", async () => {
    const counts = await Promise.all(Array.from({ length: 6 }, () => count("visits")));
    assert.deepEqual(counts.sort(), [1, 2, 3, 4, 5, 6]);
    assert.equal(await redis("HGET", "count:visits", "json"), "6");
});

/** A Worker in JavaScript that counts as the one in Rust does. */
const program = (nodes) => `
    import { Redlatch, upstash } from "redlatch";
    const nodes = ${JSON.stringify(nodes)}.map(({ url, token }) => ({ url, token, insecure: true }));
    const redis = (command) => fetch(nodes[0].url, {
        method: "POST", headers: { authorization: \`Bearer \${nodes[0].token}\` }, body: JSON.stringify(command),
    }).then((response) => response.json());
    export default {
        async fetch(request, env, context) {
            const redlatch = new Redlatch(nodes.map((node) => upstash(node)));
            const options = { ...${JSON.stringify(patience)}, waitUntil: (work) => context.waitUntil(work) };
            const key = new URL(request.url).pathname.slice(1);
            try {
                await redlatch.using("lock:" + key, 10_000, options, async (signal, { fence }) => {
                    const { result } = await redis(["HGET", "count:" + key, "json"]);
                    await redis(["HSET", "count:" + key, "json", Number(result) + 1, "fence", fence]);
                });
                return new Response("counted");
            } catch (error) {
                return new Response(error.message, { status: 409 });
            }
        },
    };`;

test("a Worker in Rust, one in JavaScript, node-redlock and a command count together", async (t) => {
    const key = "count:shared";
    writeFileSync("counting-worker.js", program(fleet.config.nodes));
    const other = await startWorkerd("counting-worker.js");
    t.after(() => other.close());
    const clients = fleet.config.redis.map((port) => new Redis({ host: "127.0.0.1", port }));
    t.after(() => clients.map((client) => client.disconnect()));
    const redlock = new NodeRedlock(clients, { retryCount: -1, retryDelay: 30, retryJitter: 20 });
    redlock.on("error", () => {});
    const participants = {
        rust: () => count("shared"),
        async javascript() {
            const response = await ask(`${other.url}/shared`);
            assert.equal(await response.text(), "counted", other.log());
        },
        // What it leaves behind on a minority lives for as long as this, and blocks everybody.
        redlock: () => redlock.using(["lock:shared"], 1000, async () => {
            await redis("HSET", key, "json", Number(await redis("HGET", key, "json")) + 1);
        }),
        async command() {
            const redis = `redis-cli -p ${fleet.config.redis[0]}`;
            const script = `before=$(${redis} hget ${key} json); ${redis} hset ${key} json $((before + 1)) fence "$REDLATCH_FENCE"`;
            const { code, log } = await run(CLI, ["run", "--wait", "10m", "--node-timeout", "20s", "lock:shared", "--", "sh", "-c", script], {
                env: { ...process.env, REDLATCH_NODES: fleet.config.redis.map((port) => `redis://127.0.0.1:${port}`).join(",") },
            });
            assert.equal(code, 0, log);
        },
    };
    const rounds = 3;
    await Promise.all(Object.values(participants).map(async (participate) => {
        for (let round = 0; round < rounds; round += 1) await participate();
    }));
    assert.equal(await redis("HGET", key, "json"), `${rounds * Object.keys(participants).length}`);
});

test("a request that does not get the lock is answered by a conflict, and does not count", async () => {
    await javascript.using("lock:taken", 10_000, patience, async () => {
        const response = await post("taken");
        assert.equal(response.status, 409, await response.text());
    });
    assert.equal(await redis("EXISTS", "count:taken"), 0);
    assert.equal(await count("taken"), 1);
});

test("neither it nor a client that has one of its nodes for other locks is refused", async () => {
    const alone = () => new Redlatch([upstash({ ...fleet.config.nodes[0], insecure: true })]).using("other", 10_000, patience, () => {});
    for (const expected of [1, 2]) {
        assert.equal(await count("lists"), expected);
        await alone();
    }
});

test("with default settings, even the first request retries a release after its response", async (t) => {
    const { link } = fleet.nodes[2].stub;
    let commands = 0;
    link.before = (body) => {
        if (!body.includes("lock:late")) return;
        commands += 1;
        return [502, "bad gateway"];
    };
    t.after(() => delete link.before);
    const { url, close } = await startRustWorker(fromRoot("target/worker-rs/module"), fleet.config.nodes);
    t.after(close);

    await until("it has counted", async () => (await ask(`${url}/count/late`, { method: "POST" })).ok);
    // The response waits for neither the acquire nor the release on that node.
    await until("a retry follows these two commands", () => commands > 2);
});

/** Returns a Worker's answer. Its timeouts are in real time, so a slow machine can cause a 503. */
async function answerOf(url) {
    let answer;
    await until(`${url} reaches its node`, async () => {
        const response = await ask(url, { method: "POST" });
        answer = await response.text();
        return response.status !== 503;
    });
    return answer;
}

test("the quick start needs only Redis", async (t) => {
    const bindings = { REDIS_URL: `redis://127.0.0.1:${fleet.config.redis[0]}` };
    const { url, close } = await startRustWorker(fromRoot("target/worker-rs/quick_start"), [], { bindings });
    t.after(close);

    assert.match(await answerOf(url), /^fence \d+/);
    await freed([fleet.servers[0]], "lock:nightly-report");
    await redis("SET", "lock:nightly-report", "of another client", "EX", 3600);
    assert.equal(await answerOf(url), "busy");
});

test("the guide locks with a global client over TCP, and through a service binding with headers", async (t) => {
    const behind = await startFleet(["webdis"]);
    t.after(() => behind.close());
    const [webdis] = behind.config.nodes;
    const logins = new Set();

    async function forward(request) {
        logins.add(`${request.headers.get("cf-access-client-id")}:${request.headers.get("cf-access-client-secret")}`);
        const headers = { authorization: `Basic ${btoa(`${webdis.user}:${webdis.password}`)}` };
        const answer = await fetch(webdis.url + new URL(request.url).search, { method: "POST", headers, body: await request.text() });
        return new Response(await answer.text(), { status: answer.status });
    }
    const { url, close } = await startRustWorker(fromRoot("target/worker-rs/guide"), [], {
        bindings: { REDIS_URL: `redis://127.0.0.1:${fleet.config.redis[0]}`, ACCESS_ID: "id", ACCESS_SECRET: "secret" },
        serviceBindings: { PROXY: forward },
    });
    t.after(close);

    for (const path of ["/", "/", "/?private"]) assert.match(await answerOf(url + path), /^fence Some/);
    assert.deepEqual([...logins], ["id:secret"]);
});

/** Starts the guide with D1. `save` sends a report to the Durable Object of this name. */
async function startReporter(t) {
    const { miniflare, close } = await startRustWorker(fromRoot("target/worker-rs/guide"), [], {
        bindings: { REDIS_URL: `redis://127.0.0.1:${fleet.config.redis[0]}` },
        durableObjects: { REPORTER: "Reporter" },
        d1Databases: ["DB"],
    });
    t.after(close);

    const database = await miniflare.getD1Database("DB");
    await database.exec("CREATE TABLE report (id INTEGER PRIMARY KEY, body TEXT, fence INTEGER NOT NULL DEFAULT 0)");
    await database.exec("INSERT INTO report (id) VALUES (7)");

    const objects = await miniflare.getDurableObjectNamespace("REPORTER");
    async function save(name, body) {
        const response = await objects.get(objects.idFromName(name)).fetch("http://object/", { method: "POST", body });
        return response.text();
    }
    return { database, save };
}

test("a new Durable Object of the guide serves concurrent requests, and keeps no lock", async (t) => {
    const { save } = await startReporter(t);

    // On a slow machine, a request can time out. Each try has a new object.
    await until("five requests are served", async () => {
        const name = crypto.randomUUID();
        const answers = await Promise.all(Array.from({ length: 5 }, () => save(name, "report")));
        return answers.every((answer) => answer === "saved");
    });
    await freed([fleet.servers[0]], "lock:report");
});

test("the guide stores all bits of a fence in D1, which then rejects a lower one", async (t) => {
    const { database, save } = await startReporter(t);
    const row = () => database.prepare("SELECT body, fence, typeof(fence) AS type FROM report").first();

    await until("it is saved", async () => (await save("only", "first")) === "saved");
    const { fence, type } = await row();
    assert.ok(fence > 2 ** 32, `${fence}`);
    assert.equal(type, "integer");

    await database.prepare("UPDATE report SET fence = ?").bind(Number.MAX_SAFE_INTEGER).run();
    await until("it is rejected", async () => (await save("only", "late")) === "a later holder has written");
    assert.deepEqual(await row(), { body: "first", fence: Number.MAX_SAFE_INTEGER, type });
});
