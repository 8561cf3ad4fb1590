// The short recipes for Workers, taken from their pages and run in one workerd.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { get } from "node:http";
import { after, afterEach, test } from "node:test";
import { useServers } from "../../../../tests/kit/fleet.js";
import { fromRoot } from "../../../../tests/kit/paths.js";
import { until } from "../../../../tests/kit/processes.js";
import { close, listen, startUpstash, text } from "../../../../tests/kit/stub.js";
import { ask, startMiniflare } from "../../../../tests/kit/worker.js";
import "./installed.js";

const pages = [
    "docs/edge.md",
    "examples/worker-recipes/README.md",
    "examples/frameworks/README.md",
];
const page = pages.map((file) => readFileSync(fromRoot(file), "utf8")).join("");
const codeAfter = (words) => /```js\n([^]*?)```/.exec(page.split(words)[1])[1];

const program = `
    import { WorkflowEntrypoint } from "cloudflare:workers";
    import { NoQuorumError, Redlatch, Semaphore, adopt, handOver, upstashFromEnv } from "redlatch";
    import { Redlatch as InlinedRedlatch } from "./node_modules/redlatch/dist/index.js";

    const clientOf = (env, options) => new Redlatch([upstashFromEnv(env)], { nodeTimeout: 20_000, ...options });
    const remove = (env, key) => upstashFromEnv(env).send(["DEL", key], {});

    export class Order extends WorkflowEntrypoint {
        async run({ payload: { pause, isLost } }, steps) {
            const { env } = this;
            let skipped = 0;
            const { now } = Date;
            Date.now = () => now() + skipped;
            const redlatch = clientOf(env);
            const done = [];
            const increment = (fence) => done.push(fence > 0 && "counted");
            const ship = (fence) => done.push(fence > 0 && "shipped");
            const step = {
                async do(name, work) {
                    skipped += pause;
                    if (isLost) await remove(env, "order");
                    return steps.do(name, { retries: { limit: 0, delay: 0 } }, work);
                },
            };
            try {
                ${codeAfter("## Lock in a durable workflow")}
            } catch (error) {
                done.push(error.message);
            }
            Date.now = now;
            return done.join();
        }
    }

    const routes = {
        async stream({ request, env, ctx, redlatch }) {
            ${codeAfter("## Stream a response")}
        },
        async workflow({ request, env }) {
            const instance = await env.ORDER.create({ params: await request.json() });
            for (;;) {
                const { status, output } = await instance.status();
                if (status === "complete" || status === "errored") return new Response(output);
                await scheduler.wait(20);
            }
        },
        async outage({ request, redlatch }) {
            const { fails } = await request.json();
            let runs = 0;
            const rebuild = () => {
                runs += 1;
                if (fails) throw new NoQuorumError("in run " + runs);
                return new Response("run " + runs);
            };
            ${codeAfter("## Go on when Redis is down")}
        },
        async check({ request, env, redlatch }) {
            const lock = await redlatch.acquire(crypto.randomUUID(), 600_000);
            if ((await request.json()).isLost) await remove(env, lock.resources[0]);
            ${codeAfter("## After a long computation")}
            return new Response("written");
        },
        async d1({ request, env, redlatch }) {
            const { body, stored } = await request.json();
            await env.DB.exec(
                "CREATE TABLE IF NOT EXISTS report (id INTEGER PRIMARY KEY, body TEXT, fence INTEGER NOT NULL DEFAULT 0)",
            );
            await env.DB.exec("REPLACE INTO report VALUES (7, 'old', " + stored + ")");
            ${codeAfter("## Write to D1")}
            return Response.json(await env.DB.prepare("SELECT body, CAST(fence AS TEXT) AS fence FROM report").first());
        },
        inlined: async ({ env }) => new InlinedRedlatch([upstashFromEnv(env)]).acquire("a", 30_000),
        argument: async (given) => upstashFromEnv(given[await given.request.json()]),
    };

    export default {
        fetch(request, env, ctx) {
            const redlatch = clientOf(env, { wait: 0, waitUntil: (work) => ctx.waitUntil(work) });
            const route = routes[new URL(request.url).pathname.slice(1)];
            return route({ request, env, ctx, redlatch }).catch((error) => new Response(String(error)));
        },
    };`;

const [{ client: redis, port }] = await useServers(1);
const database = await startUpstash(port, "correct-token");
/** The responses of the model, which stay open until a test ends them. */
const answers = [];
const model = await listen((_request, response) => {
    answers.push(response);
    response.writeHead(200, { "content-type": "text/event-stream" }).write("first ");
});

writeFileSync("edge-recipes-worker.js", program);
const worker = await startMiniflare("edge-recipes-worker.js", {
    name: "recipes",
    compatibilityFlags: ["enable_request_signal"],
    d1Databases: ["DB"],
    workflows: { ORDER: { name: "order", className: "Order" } },
    bindings: {
        UPSTASH_REDIS_REST_URL: database.url,
        UPSTASH_REDIS_REST_TOKEN: "correct-token",
        MODEL_URL: `http://127.0.0.1:${model.address().port}`,
    },
});
after(() => Promise.all([worker.close(), database.close(), close(model)]));
afterEach(() => {
    database.link.before = undefined;
    return redis.flushall();
});

async function call(route, input = {}) {
    const response = await ask(`${worker.url}/${route}`, {
        method: "POST",
        body: JSON.stringify(input),
    });
    return response.text();
}

async function openStream() {
    const [response] = await once(get(`${worker.url}/stream`, { agent: false }), "response");
    return { caller: response.on("error", () => {}), source: answers.at(-1) };
}

/** Counts the scripts that have deleted a key, so that a permit that expires does not pass. */
async function releases() {
    return Number(/cmdstat_del:calls=(\d+)/.exec(await redis.info("commandstats"))?.[1] ?? 0);
}

async function untilReleased(left, end) {
    const before = await releases();
    await end();
    await until(
        `${left} permits are held`,
        async () => (await redis.exists("answers#1", "answers#2")) === left,
    );
    assert.ok((await releases()) > before, "the permit has expired instead");
}

test("a permit lasts until its stream ends or breaks", async () => {
    const [first, second] = [await openStream(), await openStream()];
    assert.match(await call("stream"), /^ContendedError/);

    await untilReleased(1, () => first.source.end("last"));
    assert.equal(await text(first.caller), "first last");
    await untilReleased(0, () => second.source.destroy());
});

test("a caller that disconnects frees its permit", async (t) => {
    const { caller, source } = await openStream();
    // The runtime notices the disconnect when it writes.
    const writing = setInterval(() => source.write("more "), 20);
    t.after(() => clearInterval(writing));
    await untilReleased(0, () => caller.destroy());
});

test("a workflow that outlasts its first lease releases the lock", async () => {
    assert.equal(await call("workflow", { pause: 350_000 }), "counted,shipped");
    assert.equal(await redis.exists("counter", "order"), 0);
});

test("a workflow does not go on with a lost lock or an expired lease", async () => {
    assert.match(await call("workflow", { pause: 0, isLost: true }), /^counted,[^,]*was lost/);
    assert.match(
        await call("workflow", { pause: 600_000 }),
        /^counted,[^,]*was lost.*call `handOver` again/,
    );
});

test("work runs once, and without the lock only in an outage", async () => {
    assert.equal(await call("outage"), "run 1");
    assert.equal(await call("outage", { fails: true }), "NoQuorumError: in run 1");

    await redis.set("cache", "other", "PX", 600_000);
    assert.match(await call("outage"), /^ContendedError/);

    database.link.before = () => [401, "WRONGPASS"];
    assert.match(await call("outage"), /^NoQuorumError.*WRONGPASS/);

    database.link.before = () => [502, "bad gateway"];
    assert.equal(await call("outage"), "run 1");
});

test("a Worker that tests the result of `check` does not write without its lock", async () => {
    assert.equal(await call("check"), "written");
    assert.match(await call("check", { isLost: true }), /^LostError/);
});

test("D1 stores the whole fence, and rejects a write with a lower one", async () => {
    const row = JSON.parse(await call("d1", { body: "new", stored: 0 }));
    assert.deepEqual(row, { body: "new", fence: await redis.get("redlatch:fence:{report}") });

    const stored = Number.MAX_SAFE_INTEGER;
    assert.match(await call("d1", { body: "late", stored }), /another client has held the lock/);
});

test("a bundle with the module inlined names the settings of the page", async () => {
    const error = await call("inlined");
    for (const setting of ['`external: ["redlatch"]`', '`serverExternalPackages: ["redlatch"]`']) {
        assert.ok(error.includes(setting) && page.includes(setting), error);
    }
});

test("the other arguments of a handler are not taken for its `env`", async () => {
    for (const name of ["request", "ctx"])
        assert.match(await call("argument", name), /second argument/);
});
