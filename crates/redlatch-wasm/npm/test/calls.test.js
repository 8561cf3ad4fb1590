// What a caller sees besides the lock: requests, errors, events.
import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { suite, test } from "node:test";
import { ContendedError, LostError, NoQuorumError, Redlatch, ioredis, runOnce, upstash, upstashFromEnv, webdis } from "redlatch";
import { rejection } from "../../../../tests/kit/processes.js";
import { useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime();

const released = { result: [1] };

/** Nodes behind HTTP that answer commands like this, and how often they were asked. */
function httpNodes(answer, count = 3) {
    const sent = { requests: 0 };
    const fetch = async (_url, init) => {
        sent.requests += 1;
        const args = JSON.parse(init.body);
        // A release has fewer arguments after its keys.
        const isRelease = args[3 + Number(args[2]) + 3] === undefined;
        // There is nothing to delete while the lock is taken, and these nodes have no queue.
        const { status = 200, ...body } = !isRelease ? answer() : answer === taken ? { result: [0] } : released;
        return { status, text: async () => JSON.stringify(body) };
    };
    const nodes = Array.from({ length: count }, (_, index) => upstash({ url: `https://n${index}`, token: "t", fetch }));
    return { nodes, sent };
}

/** The lock is taken, as a script answers it. */
const taken = () => ({ result: [0, 60_000, 0, Date.now() * 1000] });

suite("requests", () => {
    for (const [host, isUpstash] of [["eu1-lock-1.upstash.io", true], ["upstash.io.example", false]]) {
        for (const batch of [false, true]) {
            test(`${host}${batch ? ", in batches," : ""} locks ${isUpstash ? "only the keys" : "as it likes"} while a script runs`, async () => {
                const sent = [];
                const fetch = async (_url, init) => {
                    sent.push(...[JSON.parse(init.body)].flat(batch ? 1 : 0));
                    return { status: 200, text: async () => JSON.stringify(batch ? [released, released] : released) };
                };
                const node = upstash({ url: `https://${host}`, token: "t", fetch, batch });
                const { signal } = new AbortController();
                await Promise.all([node.send(["EVAL", "return 1", "0"], { signal }), node.send(["SET", "a", "b"], { signal })]);
                const script = `${isUpstash ? "#!lua flags=allow-key-locking\n" : ""}return 1`;
                assert.deepEqual(sent, [["EVAL", script, "0"], ["SET", "a", "b"]]);
            });
        }
    }

    for (const count of [1, 3, 5]) {
        test(`a lock that is taken costs at most 40 with ${count} nodes behind HTTP`, async () => {
            const { nodes, sent } = httpNodes(taken, count);
            const error = await rejection(new Redlatch(nodes).acquire("report", 60_000, { wait: 2000 }));
            assert.ok(error instanceof ContendedError, `${error}`);
            assert.ok(sent.requests >= 4 * count && sent.requests <= 40, `${sent.requests}`);
        });
    }

    test("a long wait asks every 5 s at least", async (t) => {
        t.mock.timers.enable({ apis: ["setTimeout", "Date"], now: Date.now() });
        const { nodes, sent } = httpNodes(taken);
        const clock = { date: () => Date.now(), performance: () => Date.now() };
        const waiting = rejection(new Redlatch(nodes, { clock }).acquire("report", 3_600_000, { wait: 3_600_000 }));
        const turn = () => new Promise((resolve) => setImmediate(resolve));
        for (let seconds = 0; seconds < 60; seconds += 1) {
            await turn();
            t.mock.timers.tick(1000);
        }
        assert.ok(sent.requests >= 60 && sent.requests <= 78, `${sent.requests}`);
        t.mock.timers.tick(3_600_000);
        await turn();
        t.mock.timers.tick(3_600_000);
        assert.ok((await waiting) instanceof Error);
    });

    for (const status of [401, 403]) {
        test(`access that is denied with ${status} is not asked for again`, async () => {
            const { nodes, sent } = httpNodes(() => ({ status, error: "Unauthorized" }));
            const error = await rejection(new Redlatch(nodes).acquire("report", 60_000));
            assert.ok(error instanceof NoQuorumError && error.message.includes(`HTTP ${status}`), `${error}`);
            assert.ok(sent.requests <= 9, `${sent.requests} for the lists, an acquire and its release`);
        });
    }
});

suite("errors", () => {
    const node = { send: async () => [0, 60_000, 0, Date.now() * 1000] };

    test("name the resource, and where it was asked for", async () => {
        async function writeReport() {
            await new Redlatch([node]).tryAcquire("report", 1000);
        }
        const error = await rejection(writeReport());
        assert.match(error.message, /^`report` is locked by another client for up to 60\.0 s: node 1 rejected \(for 60\.0 s\)$/);
        assert.match(error.stack, /^ContendedError: `report`[^]* writeReport /);
    });

    test("quote a gateway, but not the path, and keep the status as their code", async () => {
        const fetch = async () => new Response("NO ROUTE for /sesame", { status: 404 });
        for (const adapter of [upstash, webdis]) {
            const node = adapter({ url: "https://a/sesame", token: "token", fetch });
            await assert.rejects(node.send(["PING"], {}), { message: "HTTP 404: NO ROUTE for …", code: "HTTP_404" });
        }
    });

    test("give no reason if all nodes have accepted too late", async () => {
        let now = Date.now();
        const clock = { date: () => now, performance: () => now };
        const slow = { send: async ([command]) => (command === "SET" ? ((now += 60_000), "OK") : [1]) };
        const error = await rejection(new Redlatch([slow], { plain: true, clock }).tryAcquire("report", 1000));
        assert.deepEqual([error.message, error.votes[0].vote], ["`report` was not locked in time; ask for a longer ttl", "accepted"]);
    });

    test("advise no longer ttl for a job, which has none", async () => {
        let now = Date.now();
        const clock = { date: () => now, performance: () => now };
        const send = async ([command]) => {
            if (command !== "SET") return [1];
            now += 60_000;
            return "OK";
        };
        const redlatch = new Redlatch([{ send }], { plain: true, clock });
        const error = await rejection(runOnce(redlatch, "report", 1, 600_000, { wait: 0 }, () => {}));
        assert.equal(String(error), "TooLateError: job `report@1` was not locked in time; check the slow nodes");
    });

    test("say what to write instead", async () => {
        const of = (options) => rejection(new Redlatch([node]).acquire("a", 1000, options));
        const clients = [
            [() => new Redlatch(node), /must be a list/],
            [() => new Redlatch([]), /1 to 16 nodes, not 0/],
            [() => new Redlatch(["redis://a"]), /node 1 is a text; .*upstash\(/],
            [() => new Redlatch([{ call() {} }]), /wrap it: `ioredis\(client\)`/],
            [() => new Redlatch([{ sendCommand() {} }]), /wrap it: `nodeRedis\(client\)`/],
            [() => new Redlatch([{}]), /no method `send`/],
            [() => new Redlatch([node], { prefix: "a" }), /no option `prefix`; there are .*keyPrefix/],
            [() => upstash({ url: "https://a", token: undefined }), /`token` of a node is missing; is its environment variable set/],
            [() => upstash({ url: undefined, token: "t" }), /`url` of a node is missing/],
            [() => upstash({ UPSTASH_REDIS_REST_URL: "https://a" }), /needs an object with a `url`.*upstashFromEnv/],
            [() => upstash("https://me:sesame@a"), /^(?!.*sesame).*needs an object/],
            [() => upstash({ url: "https://a", token: { get() {} } }), /must be a string/],
            [() => webdis("https://a"), /needs an object/],
            [() => upstashFromEnv({ env: {}, get() {} }), /pass its `env`/],
            [() => upstashFromEnv(Promise.resolve({})), /await it/],
            [() => upstashFromEnv({ toObject() {} }), /Deno\.env\.toObject/],
            [() => upstashFromEnv({ url: "https://a", token: "t" }), /pass it to `upstash`/],
            ...[undefined, null, "a", new Request("https://a"), { waitUntil() {} }].map((it) => [() => upstashFromEnv(it), /second argument/]),
            [() => upstashFromEnv({ env: "production", STORE: { get() {} } }), /names no database/],
            [() => webdis({ url: "a" }), /must begin with https/],
            [() => ioredis({ options: { keyPrefix: "a" }, call() {} }), /keyPrefix/],
        ];
        for (const [make, message] of clients) assert.throws(make, { name: "InvalidRequestError", message });
        assert.match((await of({ wait: -1 })).message, /wait must be a number of at least 0, and is -1/);
        assert.match((await rejection(new Redlatch([node]).acquire("a", 3_155_760_000_001))).message, /100 years/);
        assert.match((await rejection(new Redlatch([node]).acquire([], 1000))).message, /at least one resource/);
    });

    test("reading a fence that was not asked for throws", async () => {
        const redlatch = new Redlatch([{ send: async () => [1, Date.now() * 1000] }]);
        assert.ok((await redlatch.acquire("a", 1000)).fence > 0);
        const lock = await redlatch.acquire("b", 1000, { fence: false });
        assert.throws(() => lock.fence, /fence: false/);
    });
});

test("events tell what happens to a lock", async () => {
    const seen = [];
    for (const event of ["acquired", "contended", "at-risk", "lost", "released"]) {
        subscribe(`redlatch:${event}`, (message) => seen.push([event, message]));
    }
    const fence = 1_790_000_000_000_000;
    const [granted, done, taken, gone] = [[1, fence], [1], [0, 500, fence, 1], [0]];
    const answers = [granted, done, granted, taken, done, gone, done];
    const redlatch = new Redlatch([{ send: async () => answers.shift() }], { acceptOtherNodes: true });
    const lock = await redlatch.acquire("report", 1000);
    await lock.release();
    const lost = await redlatch.acquire("other", 1000);
    await rejection(redlatch.tryAcquire("report", 1000));
    assert.ok((await rejection(lost.extend())) instanceof LostError);
    assert.deepEqual(seen, [
        ["acquired", { resources: ["report"], fence }],
        ["released", { resources: ["report"], fence }],
        ["acquired", { resources: ["other"], fence }],
        ["contended", { resources: ["report"] }],
        ["lost", { resources: ["other"], fence, loss: "gone" }],
    ]);
});
