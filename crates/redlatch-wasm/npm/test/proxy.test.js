// The proxy for local development, and the quick start's own Worker, with and without it.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { after, test } from "node:test";
import { parseEnv } from "node:util";
import { Redis } from "@upstash/redis";
import { Redlatch, once, upstashFromEnv } from "redlatch";
import { connect } from "redlatch/connect";
import { freed, useServers } from "../../../../tests/kit/fleet.js";
import { fromRoot } from "../../../../tests/kit/paths.js";
import { run, start, stop, until } from "../../../../tests/kit/processes.js";
import { ask, startMiniflare } from "../../../../tests/kit/worker.js";
import "./installed.js";

const page = readFileSync(fromRoot("docs/quick-start.md"), "utf8");
const [, program] = /^node (\S+) 6379 >> \.dev\.vars$/m.exec(page);

const [server] = await useServers(1);
const proxy = start(process.execPath, [program, `${server.port}`]);
after(() => stop(proxy));
await until("the proxy has printed its token", () => /_TOKEN=\w+\n/.test(proxy.log));
const env = parseEnv(proxy.log.match(/^UPSTASH.*\n/gm).join(""));

const post = (path, body, token = env.UPSTASH_REDIS_REST_TOKEN) =>
    fetch(env.UPSTASH_REDIS_REST_URL + path, { method: "POST", body, headers: token ? { authorization: `Bearer ${token}` } : {} });

const [, variable, address] = /^echo (\w+)=(\S+):6379 >> \.dev\.vars$/m.exec(page);
const addresses = {
    "with Redis alone": `${address}:${server.port}`,
    "through the proxy": env.UPSTASH_REDIS_REST_URL.replace("//", `//:${env.UPSTASH_REDIS_REST_TOKEN}@`),
};

for (const [how, url] of Object.entries(addresses)) {
    test(`the Worker of the quick start locks ${how}`, async (t) => {
        writeFileSync("quick-start-worker.js", /```js\n([^]*?)```/.exec(page)[1]);
        const worker = await startMiniflare("quick-start-worker.js", { bindings: { [variable]: url } });
        t.after(worker.close);
        assert.match(await (await ask(worker.url)).text(), /^fence \d+\n$/);
        await freed([server], "lock:nightly-report");
    });
}

test("the manual's line for REST locks with the variables that the proxy prints", async () => {
    const [line] = /connect\(env\.UPSTASH.*/.exec(readFileSync(fromRoot("docs/edge.md"), "utf8"));
    const redlatch = await new Function("connect", "env", `return ${line}`)(connect, env);
    assert.equal(await redlatch.using("rest", 600_000, { nodeTimeout: 20_000 }, () => server.client.exists("lock:rest")), 1);
});

test("jobs that share pipelines run once", async () => {
    const redlatch = new Redlatch([upstashFromEnv(env)], { nodeTimeout: 20_000 });
    const jobs = () => Promise.all([1, 2, 3].map((id) => once(redlatch, "job", id, 600_000, () => id)));
    assert.deepEqual([await jobs(), await jobs()], [[1, 2, 3], [null, null, null]]);
});

const application = (options) =>
    new Redis({ url: env.UPSTASH_REDIS_REST_URL, token: env.UPSTASH_REDIS_REST_TOKEN, retry: false, enableTelemetry: false, ...options });

test("@upstash/redis reads the values that it has stored", async () => {
    for (const options of [{}, { enableAutoPipelining: false }, { responseEncoding: false }]) {
        const redis = application(options);
        for (const value of ["paid", "OK", "", "bücher 🔒", 1234, true, { state: ["paid"] }]) {
            assert.equal(await redis.set("order", value), "OK");
            assert.deepEqual([await redis.get("order"), await redis.mget("order", "none")], [value, [value, null]]);
        }
        assert.deepEqual(await redis.eval("return {1, 'OK', {'OK', 'paid'}}", [], []), [1, "OK", ["OK", "paid"]]);
        assert.equal(await redis.ping(), "PONG");
    }
    assert.equal(await application({ responseEncoding: false }).echo("\ufeffpaid"), "\ufeffpaid");
});

test("it refuses what it cannot answer rightly", async () => {
    await server.client.mset("large", 2 ** 53, "long", "x".repeat(2 ** 16));
    await assert.rejects(application().incr("large"), /too large/);
    await assert.rejects(application().get("long"), /too long/);
    await assert.rejects(application().multi().set("c", 1).exec(), /only \/ and \/pipeline/);
    for (const first of ['["select",1]', '["MULTI"]', '["SET","c",{}]', "[]"])
        assert.equal((await post("/pipeline", `[${first},["SET","c",1]]`)).status, 400, first);
    for (const header of ["upstash-encoding", "upstash-response-format"]) {
        const headers = { authorization: `Bearer ${env.UPSTASH_REDIS_REST_TOKEN}`, [header]: "other" };
        assert.equal((await fetch(env.UPSTASH_REDIS_REST_URL, { method: "POST", body: '["SET","c",1]', headers })).status, 400);
    }
    assert.equal(await server.client.exists("c"), 0);
});

test("no command reaches Redis without the token", async () => {
    for (const [path, body] of [["/", '["SET","a",1]'], ["/pipeline", '[["SET","a",1]]']])
        for (const token of ["", "wrong", "0".repeat(32)]) assert.equal((await post(path, body, token)).status, 401);
    assert.equal(await server.client.exists("a"), 0);
});

test("it listens only on the loopback address", () => {
    // The address is the one that the socket reports.
    assert.match(env.UPSTASH_REDIS_REST_URL, /^http:\/\/127\.0\.0\.1:\d+$/);
});

test("bad requests and arguments are refused", async () => {
    for (const body of ["", "{}", "null", '["NONE"]']) assert.equal((await post("/", body)).status, 400, body);
    assert.equal((await post("/multi-exec", "[]")).status, 404);
    assert.deepEqual(await (await post("/pipeline", '[["SET","b",1],["GET","b"]]')).json(), [{ result: "OK" }, { result: "1" }]);
    const { code, out } = await run(process.execPath, [program, "--help"]);
    assert.deepEqual([code, out], [2, ""]);
});
