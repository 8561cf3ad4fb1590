// The examples of both READMEs, the quick start and the recipes, run as they stand but for the
// addresses.
import assert from "node:assert/strict";
import { mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { after, before, test } from "node:test";
import { openPage } from "../../../../tests/kit/browser.js";
import { startFleet } from "../../../../tests/kit/fleet.js";
import { FRESH, fromRoot } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { run, start, stop, until } from "../../../../tests/kit/processes.js";
import { bun, deno } from "../../../../tests/kit/tools.js";
import { startMiniflare, startWorkerd } from "../../../../tests/kit/worker.js";
import "./installed.js";

const readmes = ["node_modules/redlatch/README.md", fromRoot("README.md"), fromRoot("docs/quick-start.md"), fromRoot("docs/node-services.md"), fromRoot("docs/testing.md"), fromRoot("examples/worker-recipes/README.md"), fromRoot("docs/migrating.md")].map((file) => readFileSync(file, "utf8")).join("\n");
// The command's tests run the examples in Python and the shell.
const examples = [...readmes.matchAll(/<!-- run: (?!python |sh )(\w+) -->\n```\w+\n([\s\S]*?)```/g)].map(([, kind, code]) => ({ kind, code }));
const [, preamble, ...recipes] = readFileSync(fromRoot("docs/recipes.md"), "utf8").split("```js\n").map((rest) => rest.split("```")[0]);
const end = "if (typeof db === 'object') await db.quit();\n";
// An indented block is an excerpt of the Worker that events.test.js runs.
const programs = recipes.filter((code) => !code.startsWith(" "));
const frameworks = readFileSync(fromRoot("examples/frameworks/README.md"), "utf8");
// Its last two examples have the preamble of the recipes.
programs.push(...frameworks.split("```js\n").slice(-2).map((rest) => rest.split("```")[0]));
examples.push(...programs.map((code) => ({ kind: "node", code: preamble + code + end })));
const [, quickStart] = readFileSync(fromRoot("docs/quick-start.md"), "utf8").split("## Node.js\n");
/** The three statements of the quick start for Node.js. */
const [importing, connecting, locking] = /```js\n([^]*?)```/.exec(quickStart)[1].split(/(?<=;)\n+/);
const hosts = ["a.example.com", "b.example.com", "c.example.com"];
let proxies;
let pages;

before(async () => {
    [proxies, pages] = await Promise.all([startFleet(["stub", "stub", "stub"]), startFleet(["webdis", "webdis", "webdis"])]);
});

after(() => Promise.all([proxies?.close(), pages?.close()]));

/** The code with addresses of this machine. */
function here(code) {
    for (const [index, host] of hosts.entries()) {
        const [{ kind: _upstash, ...upstash }, { kind: _webdis, ...webdis }] = [proxies.config.nodes[index], pages.config.nodes[index]];
        code = code
            .replaceAll(new RegExp(`upstash\\(\\{ url: "https://${host}"[^}]*\\}\\)`, "g"), `upstash(${JSON.stringify(upstash)})`)
            .replaceAll(new RegExp(`webdis\\(\\{ url: "https://${host}"[^}]*\\}\\)`, "g"), `webdis(${JSON.stringify(webdis)})`)
            .replaceAll(`{ host: "${host}", port: 6379 }`, `{ host: "127.0.0.1", port: ${proxies.config.redis[index]} }`)
            .replaceAll(`redis://${host}:6379`, `redis://127.0.0.1:${proxies.config.redis[index]}`);
    }
    code = code.replaceAll("connect(env.REDIS_URL", 'connect("redis://localhost"');
    code = code.replaceAll("redis://localhost", `redis://127.0.0.1:${proxies.config.redis[0]}`);
    const { url, token } = proxies.config.nodes[0];
    code = code.replaceAll('"https://a.example.com", { token: process.env.TOKEN', `"${url}", { token: "${token}"`);
    assert.ok(!/example\.com|localhost|\b6379\b/.test(code), code);
    return code;
}

/** Asks the same question twice, with the setting that makes Next.js cache the most. */
const checksInNext = `
    import { Redlatch, upstash } from "redlatch";
    export const fetchCache = "force-cache";
    export async function POST() {
        const redlatch = new Redlatch([upstash({ url: "https://a.example.com", token: "" })]);
        const state = async () => (await redlatch.inspect("cached")).state;
        return Response.json([await redlatch.using("cached", 60_000, { nodeTimeout: 20_000 }, state), await state()]);
    }`;

/** Next.js bundles the package once for a page and once for a route handler. */
const sharedInNext = `
    import { ContendedError, Redlatch, runOnce, upstash } from "redlatch";
    export async function probe(name) {
        globalThis.shared ??= new Redlatch([upstash({ url: "https://a.example.com", token: "" })], { nodeTimeout: 20_000 });
        const job = async () => (await runOnce(globalThis.shared, name, 1, 600_000, () => {})).state;
        const again = () => globalThis.shared.tryAcquire(name, 60_000).catch((error) => error instanceof ContendedError);
        return [await job(), await job(), await globalThis.shared.using(name, 60_000, again)].join();
    }`;
const probing = 'import { probe } from "../probe.js"; export const dynamic = "force-dynamic";';
const [, locks, route] = frameworks.split("```js\n").map((rest) => rest.split("```")[0]);

/** It runs in the edge runtime. */
const middleware = `
    ${importing}
    export const config = { matcher: ["/rest", "/tcp"] };
    async function overRest() {
        ${connecting.replace('"redis://localhost", {', '"https://a.example.com", { token: process.env.TOKEN,')}
        ${locking}
    }
    async function overTcp() { ${connecting} ${locking} }
    export async function middleware({ nextUrl }) {
        const example = nextUrl.pathname === "/rest" ? overRest : overTcp;
        return new Response(await example().then(() => "ran", (error) => error.message));
    }`;

/** Next.js renders this page at its first request, and then caches it. */
const cachedPage = `
    ${importing}
    export const revalidate = 3600;
    export const generateStaticParams = () => [];
    export default async function Page({ params }) {
        const isRest = (await params).transport === "rest";
        const redlatch = await (isRest ? connect("https://a.example.com", { token: process.env.TOKEN }) : connect("redis://localhost"));
        return redlatch.using("page", 60_000, (signal, lock) => "fence " + lock.fence);
    }`;
const filesOfNext = {
    "cached/[transport]/page.js": cachedPage,
    "edge/route.js": `${examples.find(({ kind }) => kind === "next").code} export const runtime = "edge";`,
    "../middleware.js": middleware,
    "first/route.js": `${importing} ${connecting} export async function POST() { ${locking} return new Response("ran"); }`,
    "locks.js": locks,
    "report/route.js": route,
    "check/route.js": checksInNext,
    "probe.js": sharedInNext,
    "layout.js": "export default ({ children }) => <html><body>{children}</body></html>;",
    "page/page.js": `${probing} export default async () => probe("page");`,
    "route/route.js": `${probing} export const GET = async () => new Response(await probe("route"));`,
};

const runs = {
    async node(file) {
        const REDLATCH_NODES = proxies.config.redis.map((port) => `redis://127.0.0.1:${port}`).join();
        const { code, out, log } = await run(process.execPath, [file], { env: { ...process.env, REDLATCH_NODES } });
        assert.equal(code, 0, log);
        assert.match(out, /fence \d+/);
    },
    async deno(file) {
        const { code, out, log } = await run(deno(), ["run", "--allow-net", "--allow-env", "--node-modules-dir=manual", "--no-lock", "--cached-only", file]);
        assert.equal(code, 0, log);
        assert.match(out, /fence \d+/);
    },
    async bun(file) {
        const { code, out, log } = await run(bun(), [file]);
        assert.equal(code, 0, log);
        assert.match(out, /fence \d+/);
    },
    async next(file) {
        const folder = "next";
        mkdirSync(join(folder, "app/lock"), { recursive: true });
        renameSync(file, join(folder, "app/lock/route.js"));
        for (const [name, code] of Object.entries(filesOfNext)) {
            mkdirSync(dirname(join(folder, "app", name)), { recursive: true });
            writeFileSync(join(folder, "app", name), here(code));
        }
        writeFileSync(join(folder, "package.json"), JSON.stringify({ private: true, type: "module" }));
        // Everything that is imported has to lie in it.
        const root = fromRoot("");
        writeFileSync(join(folder, "next.config.js"), `export default { turbopack: { root: ${JSON.stringify(root)} } };\n`);
        const next = fileURLToPath(import.meta.resolve("next/dist/bin/next"));
        const options = { cwd: folder, env: { ...process.env, NEXT_TELEMETRY_DISABLED: "1", REDIS_URL: `redis://127.0.0.1:${proxies.config.redis[0]}` } };
        const { code, log } = await run(process.execPath, [next, "build"], { ...options, env: { ...options.env, REDIS_URL: undefined } });
        assert.equal(code, 0, log);
        const httpPort = await port();
        const server = start(process.execPath, [next, "start", "--port", String(httpPort)], options);
        try {
            const answer = (path) => fetch(`http://127.0.0.1:${httpPort}/${path}`, { signal: AbortSignal.timeout(10_000) }).then((response) => response.text());
            for (const path of ["lock", "edge"]) {
                const first = await until(`Next answers (${server.log})`, () => answer(path));
                assert.match(first, /^fence \d+\n$/);
                assert.notEqual(await answer(path), first);
            }
            assert.deepEqual(await (await fetch(`http://127.0.0.1:${httpPort}/check`, { method: "POST" })).json(), ["held", "free"]);
            assert.ok((await (await fetch(`http://127.0.0.1:${httpPort}/report`, { method: "POST" })).json()).fence > 0, server.log);
            for (const path of ["page", "route"]) {
                assert.match(await (await fetch(`http://127.0.0.1:${httpPort}/${path}`)).text(), /ran,done,true/, server.log);
            }

            const post = async (path) => (await fetch(`http://127.0.0.1:${httpPort}/${path}`, { method: "POST" })).text();
            assert.deepEqual([await post("first"), await post("rest")], ["ran", "ran"], server.log);
            await until("both have printed their fence", () => server.log.match(/fence \d+/g)?.length === 2);
            assert.match(await post("tcp"), /no sockets.*connect\("https:\/\/HOST", \{ token \}\).*Node\.js runtime/);

            const cachedFence = async () => /fence \d+/.exec(await answer("cached/tcp"))[0];
            assert.equal(await cachedFence(), await cachedFence());
            // The page on frameworks warns of this.
            assert.equal((await fetch(`http://127.0.0.1:${httpPort}/cached/rest`)).status, 500);
            await until("Next.js names the cause", () => server.log.includes("static to dynamic"));
        } finally {
            await stop(server);
        }
    },
    async worker(file) {
        const { url, close } = await startWorkerd(file);
        try {
            assert.match(await (await fetch(url)).text(), /^fence \d+\n$/);
        } finally {
            await close();
        }
    },
    async cron(file) {
        const { url, close } = await startMiniflare(file, { unsafeTriggerHandlers: true });
        try {
            assert.equal(await (await fetch(`${url}/cdn-cgi/local/scheduled?time=${Date.UTC(2026, 11, 24, 3)}`)).text(), "ok");
            assert.equal(await proxies.actions.redis({ node: 0, args: ["EXISTS", "lock:report@2026-12-24"] }), 1);
        } finally {
            await close();
        }
    },
    async durable(file) {
        const bindings = { REDIS_URL: `redis://127.0.0.1:${proxies.config.redis[0]}` };
        const durableObjects = { REPORTS: { className: "Report", useSQLite: true } };
        const { url, close } = await startMiniflare(file, { bindings, durableObjects });
        try {
            // The object outlives its first request.
            for (const request of ["first", "second"]) {
                const answer = await (await fetch(url)).text();
                assert.match(answer, /^fence \d+\n$/, `the ${request} answer is ${answer}`);
            }
        } finally {
            await close();
        }
    },
    async page(file) {
        // With the policy that the README asks for, beside what lets an inline script run.
        const policy = { "content-security-policy": "script-src 'self' 'unsafe-inline' 'wasm-unsafe-eval'" };
        const { page, log, close } = await openPage(FRESH, file, policy);
        try {
            await page.waitForFunction(() => /^fence \d+$/.test(document.title)).catch((cause) => {
                throw new Error(log.join("\n"), { cause });
            });
        } finally {
            await close();
        }
    },
};

test("there are examples of every kind", () => {
    assert.deepEqual(new Set(examples.map(({ kind }) => kind)), new Set(Object.keys(runs)));
});

for (const [index, { kind, code }] of examples.entries()) {
    test(`example ${index + 1}, for ${kind}`, async () => {
        const file = `readme-${index + 1}.${kind === "page" ? "html" : "js"}`;
        writeFileSync(file, here(code));
        await runs[kind](file);
    });
}

test("the quick start for Node.js runs in workerd, with its lock in a handler", async (t) => {
    const handler = `export default { async fetch() { ${locking} return new Response("ran"); } };`;
    writeFileSync("readme-first.js", here(`${importing} ${connecting} ${handler}`));
    const { url, log, close } = await startWorkerd("readme-first.js");
    t.after(close);

    assert.equal(await (await fetch(url)).text(), "ran", log());
    await until("it has printed its fence", () => /fence \d+/.test(log()));
});

test("the example for vitest passes with the test double in place of its mock", async () => {
    const [, fake, body] = /(const fake = .*)\n.*\n\}\);\n([^]*?)```/.exec(frameworks);
    mkdirSync("mocked/report", { recursive: true });
    writeFileSync("mocked/locks.js", `import { FakeRedlatch } from "redlatch/testing"; ${fake} export const locks = async () => fake;`);
    writeFileSync("mocked/report/route.js", route);
    writeFileSync("mocked/main.js", `import { expect } from "expect"; import { locks } from "./locks.js"; import { POST } from "./report/route.js";
        const test = (_, work) => work().then(() => console.log("passed")); ${body}`);
    const { out, log } = await run(process.execPath, ["mocked/main.js"]);
    assert.equal(out, "passed\n", log);
});
