// examples/self-test, in a Worker with the deployed clock.
import assert from "node:assert/strict";
import { cpSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { createCall } from "example-self-test/call.js";
import { CHECKS, runCheck } from "example-self-test/checks.js";
import { startRedis } from "../../../../tests/kit/fleet.js";
import { startRelay } from "../../../../tests/kit/network.js";
import { port } from "../../../../tests/kit/ports.js";
import { folder, run, until } from "../../../../tests/kit/processes.js";
import { close, listen, send, startUpstash, text } from "../../../../tests/kit/stub.js";
import { packaged } from "../../../../tests/kit/tools.js";
import { startDeployed } from "../../../../tests/kit/worker.js";
import "./installed.js";

const EXAMPLE = "example-self-test";
const SECRET = "correct-secret";
const TOKEN = "correct-token";

/** A check, a fault of Redis as a change to its scripts, and what the check says about it. */
const CANARIES = [
    ["fences", /return\{1,\w+,/g, "return{1,4e15,", /came after fence/],
    ["waiter", /KEYS\[1\],\w+,'PX',500/g, "KEYS[1],'another holder'", /did not get the lock/],
    ["renewal", /'PEXPIRE',KEYS\[1\],/g, "'EXISTS',KEYS[1],"],
    ["loss", /redis\.call\('GET',KEYS\[1\]\)/g, "($& or nil)", /confirmed a deleted lock/],
    ["readers", /\+0\.5/g, "+0", /of 2 readers entered/],
    ["job", /'fffffffe'/g, "'00000001'", /not marked/],
    ["expiry", /'PX',ARGV\[\d\]/g, "'PX',1", /was gone after/],
];

const WAITERS = { waiter: 1, readers: 3 };

// workerd closes idle connections, and may meet a request then. Canaries get no second run.
const { fetch } = globalThis;
globalThis.fetch = (url, init) =>
    fetch(url, { ...init, headers: { ...init.headers, connection: "close" } });

describe("the self-test", { concurrency: true }, () => {
    for (const transport of ["TCP", "REST"]) {
        test(`passes over ${transport}, 80 ms away, and leaves only its own keys`, async (t) => {
            const { redis, stub } = await startDatabase(t);
            const network = await startRelay(t, redis.port);
            network.roundTrip = 80;
            stub.link.delay = 80;
            const tcp = { REDIS_URL: `redis://127.0.0.1:${network.port}` };
            const url = await deploy(t, transport === "TCP" ? tcp : rest(stub.url));

            let result;
            do result = await selfTest(url);
            while (/UNSURE/.test(result.log) && !/FAILED/.test(result.log));

            assert.match(result.log, /^(passed .*\n){7}$/);
            assert.equal(result.code, 0);
            for (const key of await redis.client.keys("*")) {
                assert.match(key, /redlatch-self-test:[0-9a-f-]{36}:/);
                assert.notEqual(await redis.client.pttl(key), -1);
            }
        });
    }

    for (const [name, from, to, expected] of CANARIES) {
        test(`finds a Redis that breaks the check "${name}"`, async (t) => {
            const { redis, stub } = await startDatabase(t);
            const url = await deploy(t, rest(await startRewriter(t, stub.url, from, to)));

            const newCall = () => releaseOnceQueued(createCall(url, SECRET), redis, WAITERS[name]);
            // Any scale but 1 gets no second run. A key that expires at once can have a long ttl.
            const options = { wait: 6000, scale: name === "expiry" ? 20 : 1.1 };

            let result;
            do result = await runCheck(CHECKS[name], newCall, options);
            while (result.verdict === "UNSURE");

            assert.equal(result.verdict, "FAILED");
            // On a busy machine, a lock with a short ttl can fail before the fault shows.
            if (expected) assert.match(result.detail, expected);
        });
    }

    test("answers only with its secret, and prints no password", async (t) => {
        const { redis } = await startDatabase(t);
        const REDIS_URL = `redis://user:wrong-password@127.0.0.1:${redis.port}`;
        const url = await deploy(t, { REDIS_URL });
        const withoutSecret = await deploy(t, { REDIS_URL, SELF_TEST_SECRET: "" });

        for (const worker of [url, withoutSecret]) {
            for (const secret of ["", "undefined", "wrong"]) {
                await assert.rejects(createCall(worker, secret)("inspect"), /rejected the secret/);
            }
        }

        const { code, log } = await selfTest(url);
        assert.equal(code, 1);
        assert.match(log, /^FAILED .*WRONGPASS.*\n(skipped .*\n){6}$/);
        assert.doesNotMatch(log, /wrong-password|correct-secret|evict/);
    });

    for (const [page, expected] of [
        ["error code: 1102", /for its CPU time/],
        ['<span class="cf-error-code">1102</span>', /for its CPU time/],
        ["error code: 1101", /status 503 \(Cloudflare's error 1101\)/],
    ]) {
        test(`explains the page ${page}`, async (t) => {
            const url = await serve(t, (_, response) => response.writeHead(503).end(page));
            const { detail } = await runCheck(CHECKS.fences, () => createCall(url, SECRET));
            assert.match(detail, expected);
        });
    }

    test("has correct types", async () => {
        const tsc = packaged("typescript", "bin/tsc");
        const options =
            "--strict --noEmit --allowJs --checkJs --skipLibCheck --module nodenext --lib es2023 --types node";
        const { code, log } = await run(process.execPath, [
            tsc,
            ...options.split(" "),
            `${EXAMPLE}/run.js`,
        ]);
        assert.equal(code, 0, log);
    });

    test("fails for a package that does not round up its timers, like 0.1.6", async (t) => {
        const copy = folder();
        cpSync(EXAMPLE, copy, { recursive: true });
        cpSync("node_modules/redlatch", join(copy, "node_modules/redlatch"), { recursive: true });

        const dist = join(copy, "node_modules/redlatch/dist");
        for (const name of readdirSync(dist).filter((it) => it.endsWith(".js"))) {
            const code = readFileSync(join(dist, name), "utf8");
            writeFileSync(join(dist, name), code.replace("delay = Math.ceil(ms)", "delay = ms"));
        }

        const { stub } = await startDatabase(t);
        const url = await deploy(t, rest(stub.url), copy);
        const newCall = () => createCall(url, SECRET, 8000);
        const { verdict, detail } = await runCheck(CHECKS.renewal, newCall);
        assert.equal(verdict, "FAILED");
        assert.match(detail, /no answer/);
    });
});

function selfTest(url) {
    return run(process.execPath, [`${EXAMPLE}/run.js`, url], { env: { SELF_TEST_SECRET: SECRET } });
}

function rest(url) {
    return { REDIS_URL: url, REDIS_TOKEN: TOKEN };
}

async function deploy(t, given, example = EXAMPLE) {
    const variables = { SELF_TEST_SECRET: SECRET, ...given };
    const worker = await startDeployed(join(example, "worker.ts"), { variables });
    t.after(worker.close);
    return worker.url;
}

async function startDatabase(t) {
    const redis = await startRedis(await port());
    const stub = await startUpstash(redis.port, TOKEN);
    t.after(() => Promise.all([stub.close(), redis.close()]));
    return { redis, stub };
}

async function serve(t, handler) {
    const server = await listen(handler);
    t.after(() => close(server));
    return `http://127.0.0.1:${server.address().port}`;
}

/** Forwards REST to `url`, and changes the scripts on their way. */
function startRewriter(t, url, from, to) {
    return serve(t, async (request, response) => {
        try {
            const body = (await text(request)).replace(from, to);
            const { "content-length": _, ...headers } = request.headers;
            const answer = await fetch(url + request.url, { method: "POST", headers, body });
            send(response, answer.status, await answer.json());
        } catch {
            response.destroy();
        }
    });
}

/** Delays a release until `count` waiters have queued, or one has ended. */
function releaseOnceQueued(call, { client }, count = 0) {
    let hasEnded = false;

    async function haveQueued() {
        const [queue = "none"] = await client.keys("redlatch:queue:*");
        return (await client.zcount(queue, 2e15, 3e15)) >= count;
    }

    return async (step, ...args) => {
        if (step === "release") await until("all have queued", () => hasEnded || haveQueued());
        try {
            return await call(step, ...args);
        } finally {
            if (args[0]?.wait) hasEnded = true;
        }
    };
}
