// The recipe for webhooks and queues in workerd, and a client at global scope.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { freed, startFleet } from "../../../../tests/kit/fleet.js";
import { fromRoot } from "../../../../tests/kit/paths.js";
import { until } from "../../../../tests/kit/processes.js";
import { ask, startMiniflare, startWorkerd } from "../../../../tests/kit/worker.js";
import "./installed.js";

const HOUR = 3_600_000;
let fleet;
let access;

before(async () => {
    fleet = await startFleet(["stub", "stub", "stub"]);
    access = JSON.stringify(fleet.config.nodes.map(({ url, token }) => ({ url, token, insecure: true })));
});

after(() => fleet?.close());

const all = (...args) => Promise.all(fleet.nodes.map(({ redis }) => redis.client.call(...args)));
const fenceOf = async (id) => (await all("HGET", `payment:${id}`, "fence"))[0];
const isMarked = async (id) => (await all("GET", `lock:payment@${id}`)).filter((value) => value?.endsWith("fffffffe")).length >= 2;
/** Does to the keys of a run what the passing of an hour would do. */
const age = (id) => all("EVAL", `if redis.call('PTTL', KEYS[1]) < ${HOUR} then redis.call('DEL', KEYS[1]) end`, 1, `lock:payment@${id}`);

/** Delivers events, and ends the invocation when the recipe wants more than so many `requests`. */
const mortal = () => `
    import recipe from "./example-worker/events.js";
    const [send, env, ctx] = [fetch, { NODES: ${JSON.stringify(access)} }, { waitUntil() {} }];
    const kinds = {
        webhook: async ([id], ack) => (await recipe.fetch(Response.json({ id }), env, ctx)).ok && ack(id),
        queue: (ids, ack) => recipe.queue({ messages: ids.map((id) => ({ body: { id }, ack: () => ack(id), retry() {} })) }, env, ctx),
    };
    export default {
        async fetch(request) {
            const { kind, ids, requests } = await request.json().catch(() => ({}));
            const [sent, acknowledged] = [[], []];
            let isCut = false;
            await new Promise((end) => {
                globalThis.fetch = (...args) => sent.length === requests
                    ? new Promise(() => end((isCut = true)))
                    : sent[sent.push(send(...args)) - 1];
                Promise.resolve(kinds[kind]?.(ids, (id) => acknowledged.push(id))).then(end);
            });
            await Promise.allSettled(sent);
            return Response.json({ acknowledged, isCut });
        },
    };`;

for (const [kind, count] of [["webhook", 1], ["queue", 3]]) {
    test(`a ${kind} that ends at any request loses no event, and repeats none that is marked`, async (t) => {
        writeFileSync("mortal.js", mortal());
        const worker = await startWorkerd("mortal.js");
        t.after(worker.close);
        const deliver = async (ids, requests) => (await ask(worker.url, { method: "POST", body: JSON.stringify({ kind, ids, requests }) })).json();
        const redeliver = (id) => until("the event is handled", async () => (await age(id), (await deliver([id])).acknowledged.length));
        for (let requests = 0, isCut = true; isCut; requests += 1) {
            const ids = Array.from({ length: count }, (_, index) => `${kind}-${requests}-${index}`);
            const first = await deliver(ids, requests);
            isCut = first.isCut;
            for (const id of ids) {
                const [wasMarked, fence] = [await isMarked(id), await fenceOf(id)];
                assert.ok(fence || !first.acknowledged.includes(id), `${id} is lost`);
                await redeliver(id);
                assert.ok(await fenceOf(id), `${id} is lost`);
                if (wasMarked) assert.equal(await fenceOf(id), fence, `${id} was handled again`);
            }
        }
    });
}

test("the recipe consumes a queue of the runtime", async (t) => {
    writeFileSync("consumer.js", `
        import recipe from "./example-worker/events.js";
        export default { ...recipe, fetch: (_, env) => env.EVENTS.sendBatch(["a", "b"].map((id) => ({ body: { id } }))).then(() => new Response()) };`);
    const queues = { queueProducers: { EVENTS: "events" }, queueConsumers: { events: { maxBatchSize: 2 } } };
    const worker = await startMiniflare("consumer.js", { bindings: { NODES: access }, ...queues });
    t.after(worker.close);
    await ask(worker.url);
    await until("both events are done", async () => (await isMarked("a")) && isMarked("b"));
});

test("the page shows the code of the recipe", () => {
    const [, section] = readFileSync(fromRoot("docs/recipes.md"), "utf8").split("## Webhooks");
    const [, code] = section.split(/```(?:js)?\n/);
    assert.ok(readFileSync("example-worker/events.js", "utf8").includes(code), "copy it from examples/worker/events.js");
});

test("a global client finishes the releases of each request after its response", async (t) => {
    writeFileSync("global.js", `
        import { waitUntil } from "cloudflare:workers";
        import { Redlatch, upstash } from "redlatch";
        const late = (...args) => scheduler.wait(50).then(() => fetch(...args));
        const nodes = ${access}.map((node) => upstash({ ...node, fetch: late }));
        const redlatch = new Redlatch(nodes, { waitUntil, releaseInBackground: true, nodeTimeout: 60_000 });
        export default { fetch: ({ url }) => redlatch.using(new URL(url).pathname, ${HOUR}, () => new Response()) };`);
    const worker = await startWorkerd("global.js");
    t.after(worker.close);
    for (const name of ["/first", "/second"]) {
        assert.equal((await ask(worker.url + name)).status, 200);
        await freed(fleet.servers, name);
    }
});
