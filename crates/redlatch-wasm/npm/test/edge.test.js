// What edge workers and functions need: few requests, and nothing left behind when one ends.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { writeFileSync } from "node:fs";
import { after, afterEach, before, describe, test } from "node:test";
import { Lock as UpstashLock } from "@upstash/lock";
import { Redis } from "@upstash/redis";
import { AcquireError, ContendedError, InvalidRequestError, LostError, NoQuorumError, Redlatch, Semaphore, adopt, handOver, isDone, once, upstash, upstashFromEnv } from "redlatch";
import Redlock from "redlatch/redlock";
import { FakeRedlatch } from "redlatch/testing";
import { freed, startFleet } from "../../../../tests/kit/fleet.js";
import { CLI } from "../../../../tests/kit/paths.js";
import { run, until } from "../../../../tests/kit/processes.js";
import { limitConnections } from "../../../../tests/kit/stub.js";
import { block, dropTimers, freezeTime, useVirtualTime } from "../../../../tests/kit/time.js";
import { ask, startWorkerd } from "../../../../tests/kit/worker.js";
import "./installed.js";

useVirtualTime();

const [MINUTE, DAY] = [60_000, 86_400_000];
/** Longer than any test takes. A call that waits for a hung node does not end. */
const patience = { nodeTimeout: DAY };
const never = () => new Promise(() => {});
let fleet;
let access;

before(async () => {
    fleet = await startFleet(["stub", "stub", "stub"]);
    access = fleet.config.nodes.map(({ url, token }) => ({ url, token, insecure: true }));
    // The nodes get the scripts.
    await once(client(), "warm", 1, DAY, patience, (_, lock) => lock.check());
    const lock = await client().acquire("warm", MINUTE, patience);
    await lock.release();
    await lock.settled;
});

afterEach(() => link([0, 1, 2], undefined));
after(() => fleet?.close().then(dropTimers));

const client = (more) => new Redlatch(access.map((node) => upstash({ ...node, ...more })));
const link = (nodes, before) => nodes.map((node) => (fleet.nodes[node].stub.link.before = before));
const all = (...args) => Promise.all(fleet.nodes.map(({ redis }) => redis.client.call(...args)));
const isFree = async (name) => !(await all("EXISTS", name)).includes(1);

/** A client, the bodies of its requests, and options that collect its work in the background. */
function metered() {
    const [bodies, answers, background] = [[], [], []];
    const send = async (url, init) => {
        const response = await fetch(url, init);
        const text = await response.text();
        return { status: response.status, text: async () => text };
    };
    const redlatch = client({ fetch: (url, init) => (bodies.push(init.body), answers.push(send(url, init)), answers.at(-1)) });
    return { redlatch, bodies, answers, background, options: { ...patience, waitUntil: (work) => background.push(work) } };
}

/** Lets the requests of these nodes wait until the result is called. */
function hold(nodes, matches = () => true) {
    let open;
    const gate = new Promise((resolve) => (open = resolve));
    link(nodes, (body) => (matches(body) ? gate : undefined));
    return () => open();
}

describe("cost", () => {
    test("a new client locks and releases with 6 requests and 2,500 bytes", async () => {
        const { redlatch, bodies, background, options, answers } = metered();
        await redlatch.using("cost", MINUTE, options, async () => {
            assert.equal(bodies.length, 3);
            // A node that accepts after the release would get another one.
            await Promise.all(answers);
            await new Promise((resolve) => setImmediate(resolve));
        });
        await Promise.all(background);
        assert.ok(bodies.length === 6 && bodies.join("").length <= 2500, bodies.join("\n"));
    });

    test("the text of a script follows NOSCRIPT, and serves later clients", async () => {
        const commands = async () => {
            const bodies = [];
            const node = upstash({ ...access[0], fetch: (url, init) => (bodies.push(init.body), fetch(url, init)) });
            await new Redlatch([node]).acquire(`script ${Math.random()}`, MINUTE, patience);
            return bodies.map((body) => JSON.parse(body)[0]);
        };
        await fleet.nodes[0].redis.client.script("FLUSH");
        assert.deepEqual([await commands(), await commands()], [["EVALSHA", "EVAL"], ["EVALSHA"]]);
    });

    test("the hash for Upstash is that of the text with its line for key locking", async () => {
        const sent = [];
        const answer = async (_, { body }) => (sent.push(JSON.parse(body)), Response.json({ error: "NOSCRIPT No matching script" }, { status: 400 }));
        await new Redlatch([upstash({ url: "https://one.upstash.io", token: "secret", fetch: answer })]).inspect("a");
        const [[, hash], [, text]] = sent;
        assert.match(text, /^#!lua flags=allow-key-locking\n[^#]/);
        assert.equal(hash, createHash("sha1").update(text).digest("hex"));
    });

    for (const refusal of [[403, "Forbidden"], [400, "ERR Command is not available: 'EVALSHA'"]]) {
        test(`a proxy that answers hashes by "${refusal[1]}" gets the text`, async () => {
            link([0, 1, 2], (body) => (body.startsWith('["EVALSHA"') ? refusal : undefined));
            assert.equal(await client().using("no hashes", MINUTE, patience, () => "held"), "held");
        });
    }

    test("a semaphore of 100 permits that are all taken costs a Worker 40 requests at most", async (t) => {
        globalThis.EdgeRuntime = "pretended";
        t.after(() => delete globalThis.EdgeRuntime);
        for (let permit = 1; permit <= 100; permit += 1) await all("SET", `full#${permit}`, "another");
        const { redlatch, bodies, background, options } = metered();
        const semaphore = new Semaphore(redlatch, "full", 100);
        await assert.rejects(semaphore.acquire(MINUTE, { ...options, wait: 1000 }), ContendedError);
        await Promise.all(background);
        assert.ok(bodies.length <= 40, `${bodies.length}`);
        await all("DEL", "full#77");
        assert.deepEqual((await semaphore.tryAcquire(MINUTE, patience)).resources, ["full#77"]);
    });

    test("a semaphore finds a permit of which one node has a stale key", async () => {
        await all("SET", "stale#1", "another");
        await fleet.nodes[0].redis.client.set("stale#2", "another");
        for (let round = 0; round < 12; round += 1) {
            const permit = await new Semaphore(client(), "stale", 2).tryAcquire(MINUTE, patience);
            await permit.release();
            await permit.settled;
        }
    });

    test("a semaphore finds its free permit if the user may not send MGET", async () => {
        for (const permit of [1, 2, 3]) await all("SET", `few#${permit}`, "another");
        link([0, 1, 2], (body) => (body.includes('["MGET"') ? [400, "NOPERM no permissions to run the 'mget' command"] : undefined));
        assert.deepEqual((await new Semaphore(client(), "few", 4).tryAcquire(MINUTE, patience)).resources, ["few#4"]);
    });
});

describe("pipelines", () => {
    const lockAll = (redlatch, count) => Promise.all(Array.from({ length: count }, (_, id) => redlatch.using(`many ${id}`, MINUTE, patience, () => {})));
    const recorded = (more) => {
        const sizes = [];
        const record = (url, init) => (sizes.push(url.endsWith("/pipeline") ? JSON.parse(init.body).length : "alone"), fetch(url, init));
        return [new Redlatch([upstash({ ...access[1], fetch: record, ...more })]), sizes];
    };

    test("have 2 to 64 commands, unless `batch` is false", async () => {
        for (const [count, batch, expected] of [[1, true, ["alone", "alone"]], [2, undefined, [2, 2]], [2, false, Array(4).fill("alone")]]) {
            const [redlatch, sizes] = recorded({ batch });
            await lockAll(redlatch, count);
            assert.deepEqual(sizes, expected);
        }
        const [redlatch, sizes] = recorded();
        await lockAll(redlatch, 256);
        assert.equal(Math.max(...sizes.filter(Number)), 64);
    });

    test("are not sent again to a proxy that lacks them", async () => {
        link([1], (body) => (body.startsWith("[[") ? [404, "not found"] : undefined));
        const [redlatch, sizes] = recorded();
        await lockAll(redlatch, 3);
        assert.deepEqual(sizes, [3, ...Array(6).fill("alone")]);
    });
});

describe("errors", () => {
    test("a quota that is used up ends the wait", async () => {
        link([0, 1, 2], () => [400, "ERR max requests limit exceeded. Limit: 500000"]);
        await assert.rejects(client().acquire("quota", MINUTE, { wait: DAY }), { name: "NoQuorumError", message: /limit exceeded/ });
        await assert.rejects(once(client(), "quota", 1, DAY, { wait: DAY / 2 }, assert.fail), NoQuorumError);
    });

    test("an answer that came after the timeout is named as the reason", async () => {
        const late = (...request) => fetch(...request).finally(() => block(2000));
        const redlatch = new Redlatch([upstash({ ...access[0], fetch: late })]);
        await assert.rejects(redlatch.tryAcquire("late", MINUTE), { name: "NoQuorumError", message: /came after the node timeout/ });
    });

    test("nodes that are too slow for the timeout make the error name it", async () => {
        link([0, 1], never);
        await assert.rejects(client().tryAcquire("far", 300), { name: "NoQuorumError", message: /`nodeTimeout`/ });
    });
});

describe("once", () => {
    test("a waiter whose first attempt met failing nodes still learns that the job is done", async () => {
        await once(client(), "blip", 1, DAY, patience, () => {});
        let failures = 3;
        link([0, 1, 2], () => (failures-- > 0 ? [502, "bad gateway"] : undefined));
        assert.equal(await once(client(), "blip", 1, DAY, { ...patience, wait: DAY / 2 }, assert.fail), null);
    });

    test("the winner's key lives long on a node that gets the acquire late", async () => {
        const resume = hold([2], (body) => body.includes('"5000"'));
        await once(client(), "overtaken", 1, DAY, patience, async () => {
            resume();
            await until("all nodes keep it", async () => (await all("PTTL", "overtaken@1")).every((ms) => ms > DAY / 2));
        });
    });

    test("a key on a minority is no reason to skip the job", async () => {
        await fleet.nodes[0].redis.client.set("minority@1", "a".repeat(40), "PX", DAY);
        link([2], () => [502, "bad gateway"]);
        await assert.rejects(once(client(), "minority", 1, DAY, patience, assert.fail), AcquireError);
    });

    test("the test double skips a job without a timer", async (t) => {
        freezeTime(t);
        const redlatch = new FakeRedlatch();
        assert.deepEqual(await Promise.all([1, 2].map((output) => once(redlatch, "job", 1, DAY, () => output))), [1, null]);
        redlatch.contend("job@2");
        assert.equal(await once(redlatch, "job", 2, DAY, { wait: MINUTE }, assert.fail), null);
    });
});

describe("the end of a request", () => {
    test("a failed attempt has released its keys when it rejects, unless `waitUntil` takes that over", async () => {
        for (const waitUntil of [undefined, () => assert.fail("it is not bound")]) {
            let accept;
            let replies = 0;
            const accepted = new Promise((resolve) => (accept = resolve));
            const [first, ...others] = access.map((node) => upstash(node));
            const nodes = [
                { ...first, send: (...args) => first.send(...args).then((reply) => (setImmediate(accept), (replies += 1), reply)) },
                ...others.map((node) => ({ ...node, send: () => accepted.then(() => Promise.reject(new Error("down"))) })),
            ];
            await assert.rejects(new Redlatch(nodes).tryAcquire("failed", DAY, { ...patience, waitUntil }), NoQuorumError);
            assert.ok(replies >= 2 && (await isFree("failed")));
        }
    });

    test("the keys of a `once` that failed and was frozen make no other replica skip the job", async () => {
        let isFrozen = false;
        // Its acquires arrive after its releases.
        const resume = hold([0, 1, 2], (body) => body.includes('"5000"'));
        const frozen = client({ fetch: (url, init) => (isFrozen ? never() : fetch(url, { ...init, signal: undefined })) });
        await assert.rejects(once(frozen, "webhook", 1, DAY, { nodeTimeout: 200 }, assert.fail), NoQuorumError);
        isFrozen = true;
        resume();
        await until("they have arrived", async () => !(await isFree("webhook@1")));
        assert.equal(await once(client(), "webhook", 1, DAY, patience, () => "ran"), "ran");
        assert.ok((await all("PTTL", "webhook@1")).filter((ms) => ms > DAY / 2).length >= 2);
    });

    test("no call waits for a hung node", async (t) => {
        link([2], never);
        assert.equal(await client().using("hung", MINUTE, patience, () => "held"), "held");
        // Without `waitUntil`, a job gives it 250 ms for the mark.
        assert.equal(await once(client(), "hung", 0, DAY, patience, () => "ran"), "ran");
        // No timeout can end a wait.
        const resumeTime = freezeTime(t);
        assert.equal(await once(client(), "hung", 1, DAY, { ...patience, waitUntil() {} }, () => "ran"), "ran");
        assert.equal(await isDone(client(), "hung", 1), true);
        resumeTime();
        assert.equal(await once(client(), "hung", 1, DAY, { ...patience, wait: DAY / 2 }, assert.fail), null);
    });

    test("`releaseInBackground` leaves the release, and the mark of `once`, to `waitUntil`", async () => {
        const { redlatch, background, options } = metered();
        let resume;
        const work = () => ((resume = hold([0, 1, 2])), "done");
        const hurried = { ...options, releaseInBackground: true };
        for (const call of [() => redlatch.using("later", MINUTE, hurried, work), () => once(redlatch, "later", 1, DAY, hurried, work)]) {
            assert.equal(await call(), "done");
            resume();
            await Promise.all(background);
        }
        assert.deepEqual([await isFree("later"), await isDone(redlatch, "later", 1)], [true, true]);
        await assert.rejects(redlatch.using("later", MINUTE, { releaseInBackground: true }, work), InvalidRequestError);
    });

    test("a lock that is left to expire does not prolong its request", async () => {
        const { redlatch, background, options } = metered();
        await redlatch.acquire("throttle", MINUTE, { ...options, signal: new AbortController().signal });
        assert.equal(background.length, 0);
    });
});

describe("in workerd", () => {
    let worker;
    const call = async (path) => (await ask(`${worker.url}/${path}`)).json();

    before(async () => {
        writeFileSync("edge-worker.js", `
            import { connect } from "cloudflare:sockets";
            import { Redlatch, resp, runOnce, upstash } from "redlatch";
            const [access, ports] = ${JSON.stringify([access, fleet.config.redis])};
            const redlatch = new Redlatch(access.map((node) => upstash(node)));
            const kept = [];
            let isWorking;
            const work = (signal) => ((isWorking = true), scheduler.wait(${DAY}, { signal }));
            const routes = {
                using: (options) => redlatch.using("using", ${DAY}, options, work),
                async acquire(options) {
                    const lock = await redlatch.acquire("acquire", ${DAY}, options);
                    await work(options.signal).finally(() => lock.release());
                },
                async leave(_, env, route) {
                    const caller = new AbortController();
                    isWorking = false;
                    const answer = env.SELF.fetch("http://self/" + route, { signal: caller.signal });
                    while (!isWorking) await scheduler.wait(10);
                    caller.abort();
                    return answer.catch(() => "gone");
                },
                async sockets(options) {
                    let connections = 0;
                    const nodes = ports.map((port) => resp(() => (connections += 1, connect("127.0.0.1:" + port))));
                    const { name } = await new Redlatch(nodes).acquire("sockets", ${DAY}, { ...options, wait: 3000 }).catch((error) => error);
                    return { name, connections };
                },
                async many(options, _, name) {
                    const lock = (id) => redlatch.using(name + id, ${DAY}, options, () => scheduler.wait(id % 20));
                    return (await Promise.all(Array.from({ length: 100 }, (_, id) => scheduler.wait(id % 20).then(() => lock(id))))).length;
                },
                async abandon(_, env) {
                    routes.many({ nodeTimeout: ${DAY} }, env, "abandoned");
                    await scheduler.wait(50);
                },
                async unbound(_, __, name, { waitUntil }) {
                    const options = { nodeTimeout: ${DAY}, waitUntil, releaseInBackground: name === "hurried" };
                    const { state } = await runOnce(redlatch, name, 1, ${DAY}, options, () => {});
                    return [state, await redlatch.using(name, ${DAY}, options, () => "held")];
                },
                keep: async (_, __, name) => kept.push(await redlatch.acquire(name, 3_600_000, { nodeTimeout: ${DAY} })),
                // Only the check for locks of ended requests reads this clock.
                async later(_, __, ms) {
                    const { now } = Date;
                    Date.now = () => now() + Number(ms);
                    await new Redlatch([{ send: async () => "OK" }], { plain: true }).tryAcquire("other", ${MINUTE}, { nodeTimeout: ${DAY} }).finally(() => (Date.now = now));
                    return kept.map((lock) => lock.isValid);
                },
            };
            export default {
                async fetch(request, env, ctx) {
                    const [, route, argument] = new URL(request.url).pathname.split("/");
                    const options = { nodeTimeout: ${DAY}, signal: request.signal, waitUntil: (work) => ctx.waitUntil(work) };
                    return Response.json((await routes[route](options, env, argument, ctx)) ?? null);
                },
            };`);
        worker = await startWorkerd("edge-worker.js", ["enable_request_signal"]);
    });

    after(() => worker?.close());

    for (const route of ["using", "acquire"]) {
        test(`the lock of \`${route}\` is released when the caller goes away`, async () => {
            assert.equal(await call(`leave/${route}`), "gone");
            await freed(fleet.servers, route);
        });
    }

    test("with `ctx.waitUntil` unbound, calls finish their work before they return, and warn", async () => {
        for (const name of ["unbound", "hurried"]) {
            assert.deepEqual(await call(`unbound/${name}`), ["ran", "held"]);
            assert.deepEqual([await isDone(client(), name, 1), (await client().inspect(name)).state], [true, "free"]);
        }
        await until("it has warned", () => /`waitUntil` has no effect; pass `\(work\) => ctx.waitUntil\(work\)`.*Illegal invocation/.test(worker.log()));
    });

    test("an old Worker locks, although its warm-up fails", async (t) => {
        writeFileSync("no-url.js", "export const { URL } = globalThis; globalThis.URL = undefined;");
        writeFileSync("old-worker.js", `
            import { URL } from "./no-url.js";
            import { Redlatch, upstash } from "redlatch";
            globalThis.URL = URL;
            const redlatch = new Redlatch(${JSON.stringify(access)}.map((node) => upstash(node)), { nodeTimeout: ${DAY} });
            export default { fetch: () => redlatch.using("old", ${DAY}, () => new Response("locked")) };`);
        const old = await startWorkerd("old-worker.js", [], "2022-06-01");
        t.after(old.close);
        assert.equal(await (await ask(old.url)).text(), "locked");
    });

    test("the work's signal aborts in a Worker from before 2022", async (t) => {
        writeFileSync("older-worker.js", `
            import { Redlatch, upstash } from "redlatch";
            const redlatch = new Redlatch(${JSON.stringify(access)}.map((node) => upstash(node)), { nodeTimeout: ${DAY} });
            export default {
                fetch() {
                    const stopping = new AbortController();
                    return redlatch.using("older", ${DAY}, { signal: stopping.signal }, (signal) => {
                        const seen = [signal.aborted];
                        signal.addEventListener("abort", () => seen.push(signal.aborted));
                        stopping.abort();
                        return Response.json([...seen, signal.aborted]);
                    });
                },
            };`);
        const old = await startWorkerd("older-worker.js", [], "2021-11-02");
        t.after(old.close);
        assert.deepEqual(JSON.parse(await (await ask(old.url)).text()), [false, true, true]);
    });

    test("a wait over sockets keeps to the budget of requests", async () => {
        await all("SET", "sockets", "another");
        const { name, connections } = await call("sockets");
        assert.ok(name === "ContendedError" && connections <= 40, `${name} after ${connections}`);
    });

    test("a lock whose timers have ended with its request is forgotten, but not before it has expired", async () => {
        await call("keep/kept");
        assert.deepEqual([await call("later/600000"), await call("later/7200000")], [[true], [false]]);
    });

    test("an invocation that ends with a full window and open requests holds up no other", async () => {
        link([0, 1, 2], (body) => (body.includes("abandoned") ? never() : undefined));
        await call("abandon");
        assert.equal(await call("many/next"), 100);
    });

    test("a hundred locks pass through six connections while a node hangs", async (t) => {
        t.after(limitConnections(fleet.nodes.map(({ stub }) => stub)));
        t.after(hold([2]));
        assert.equal(await call("many/limited"), 100);
    });
});

describe("a lease", () => {
    const env = () => ({ ...process.env, REDLATCH_NODES: fleet.config.redis.map((port) => `redis://127.0.0.1:${port}`).join() });

    test("is extended and released by a later invocation", async () => {
        const first = await client().acquire("handed", MINUTE, patience);
        const text = JSON.stringify(handOver(first));
        assert.throws(() => handOver(first), InvalidRequestError);
        const second = await adopt(client(), text, patience);
        assert.ok(second.fence === first.fence && second.remaining() < MINUTE && !first.isValid);
        await second.extend();
        await (await adopt(client(), handOver(second), patience)).release();
        await freed(fleet.servers, "handed");
    });

    test("goes to the command and comes from it, in both forms", async () => {
        const name = "deploy 100% é=";
        for (const flags of [[], ["--json"]]) {
            const acquired = await run(CLI, ["acquire", "--ttl", "10m", "--node-timeout", "1m", ...flags, name], { env: env() });
            const lock = await adopt(client(), `\ufeff${acquired.out}\r\n`, patience);
            assert.deepEqual(lock.resources, [name]);
            await lock.extend();
            writeFileSync("lease.json", JSON.stringify(handOver(lock)));
            const { code, log } = await run(CLI, ["release", "--node-timeout", "1m", "--lease-file", "lease.json"], { env: env() });
            assert.equal(code, 0, log);
        }
    });

    test("of a reader stays one", async () => {
        const shared = { ...patience, shared: true };
        const [one, other] = [await client().acquire("read", MINUTE, shared), await client().acquire("read", MINUTE, shared)];
        const adopted = await adopt(client(), handOver(one), patience);
        await adopted.extend();
        await adopted.release();
        await other.extend();
    });

    test("that has expired is lost, and other input is refused without being repeated", async () => {
        const lease = handOver(await client().acquire("stale", MINUTE, patience));
        await assert.rejects(adopt(client(), { ...lease, valid_until_ms: Date.now() }), LostError);
        for (const input of ["sesame", "null", "", undefined, { ...lease, version: 2 }, { ...lease, ttl_ms: "sesame" }, { ...lease, token: "sesame" }]) {
            await assert.rejects(adopt(client(), input), (error) => error instanceof InvalidRequestError && !error.message.includes("sesame"));
        }
    });
});

describe("one database", () => {
    const redis = () => new Redis({ url: access[0].url, token: access[0].token, enableTelemetry: false });
    const locks = (node) => new Redlatch([node]).using("one", MINUTE, patience, () => "held");

    test("is named by the variables of Upstash or Vercel", async () => {
        for (const prefix of ["UPSTASH_REDIS_REST", "KV_REST_API"]) {
            const env = { [`${prefix}_URL`]: access[0].url, [`${prefix}_TOKEN`]: access[0].token };
            assert.equal(await locks(upstashFromEnv(env)), "held");
        }
        assert.throws(() => upstashFromEnv({ KV_REST_API_URL: access[0].url }), /UPSTASH_REDIS_REST_URL/);
    });

    test("needs `insecure` for a token over HTTP, unless it is on this machine", () => {
        const node = (host, insecure) => upstash({ url: `http://${host}`, token: "secret", insecure });
        for (const host of ["localhost", "LOCALHOST:80/a@b", "127.0.0.1:80", "127.9.8.7", "[::1]", "[::1]:80"]) node(host);
        const others = ["localhost.example.com", "a.localhost", "127.0.0.1.example.com", "128.0.0.1", "0127.0.0.1", "0.0.0.0", "[::]", "[::1:1]"];
        for (const host of [...others, "example.com/@localhost", "example.com\\@localhost"]) {
            assert.throws(() => node(host), /plain HTTP/, host);
            node(host, true);
        }
        for (const host of ["localhost@example.com", "localhost:80@example.com", "example.com#@localhost"]) assert.throws(() => node(host), InvalidRequestError, host);
    });

    test("is named by a client of @upstash/redis, and other uses of that client say so", async () => {
        assert.equal(await locks(upstash(redis())), "held");
        for (const Library of [Redlatch, Redlock]) assert.throws(() => new Library([redis()]), /upstash\(client\)/);
    });

    test("is shared with @upstash/lock", async () => {
        const [redlatch, theirs] = [new Redlatch([upstash(redis())]), new UpstashLock({ id: "moving", redis: redis(), lease: MINUTE, retry: { attempts: 1 } })];
        await redlatch.using("moving", MINUTE, patience, async () => assert.equal(await theirs.acquire(), false));
        assert.equal(await theirs.acquire(), true);
        await assert.rejects(redlatch.tryAcquire("moving", MINUTE, patience), ContendedError);
        assert.equal(await theirs.release(), true);
    });
});

test("a database that is rate-limited ends the wait, also in a pipeline", async () => {
    link([0, 1, 2], () => [200, "Your database has been temporarily rate-limited, please contact support."]);
    const redlatch = client();
    const refused = (name) => assert.rejects(redlatch.acquire(name, DAY, { ...patience, wait: DAY }), /rate-limited/);
    await refused("alone");
    await Promise.all(["one", "other"].map(refused));
});

test("the flag for key locking can be turned off", async () => {
    const echo = async (_, { body }) => Response.json({ result: JSON.parse(body)[1] });
    const node = upstash({ url: "https://a.upstash.io", token: "secret", fetch: echo, keyLocking: false });
    assert.deepEqual([await node.send(["EVAL", "return 1", "0"], {}), node.scriptHeader], ["return 1", undefined]);
});
