// The same scenario in every runtime, from the packed tarball.
import assert from "node:assert/strict";
import { suite, test } from "node:test";
import { openPage } from "../../../../tests/kit/browser.js";
import { startFleet } from "../../../../tests/kit/fleet.js";
import { CUTS, startCutter } from "../../../../tests/kit/network.js";
import { run } from "../../../../tests/kit/processes.js";
import { faultNames } from "../../../../tests/kit/stub.js";
import { bun, deno } from "../../../../tests/kit/tools.js";
import { ask, startMiniflare, startWorkerd } from "../../../../tests/kit/worker.js";
import { stored } from "./installed.js";

const runtimes = {
    async Node(config) {
        return program(await run(process.execPath, [stored("node.js"), JSON.stringify(config)]));
    },
    async Deno(config) {
        const args = ["run", "--allow-net", "--node-modules-dir=manual", "--no-lock", "--cached-only"];
        return program(await run(deno(), [...args, stored("deno.js"), JSON.stringify(config)]));
    },
    async workerd(config, t) {
        return worker(await startWorkerd(stored("worker.js")), config, t);
    },
    async miniflare(config, t) {
        return worker(await startMiniflare(stored("worker.js")), config, t);
    },
    async Chromium(config) {
        const { page, log, close } = await openPage(import.meta.dirname, "programs/page.html");
        try {
            await page.waitForFunction(() => globalThis.play !== undefined);
            return await page.evaluate((config) => globalThis.play(config), config);
        } catch (error) {
            throw new Error(log.join("\n"), { cause: error });
        } finally {
            await close();
        }
    },
};

const kinds = {
    Node: ["webdis", "stub", "peer", "webdis", "stub"],
    // Pages of other origins cannot ask the server that npm has.
    Chromium: ["webdis", "stub", "webdis"],
};

function program({ code, out, log }) {
    assert.equal(code, 0, log);
    return JSON.parse(out);
}

async function worker({ url, log, close }, config, t) {
    try {
        await t.test("one client serves many requests at once", async () => {
            const one = async () => {
                const response = await ask(url, { method: "POST", body: JSON.stringify(config) });
                assert.equal(response.status, 200, `${await response.clone().text()} ${log()}`);
                return (await response.json()).fence;
            };
            const fences = await Promise.all(Array.from({ length: 20 }, one));
            assert.equal(new Set(fences).size, 20);
        });
        const response = await ask(`${url}/scenario`, { method: "POST", body: JSON.stringify(config) });
        assert.equal(response.status, 200, `${await response.clone().text()} ${log()}`);
        return await response.json();
    } finally {
        await close();
    }
}

// The scenario mostly waits for renewals and timeouts, and each runtime has its own servers.
suite("the scenario", { concurrency: 2 }, () => {
    for (const [runtime, play] of Object.entries(runtimes)) {
        test(`in ${runtime}`, { concurrency: 1 }, async (t) => {
            const fleet = await startFleet(kinds[runtime] ?? ["webdis", "stub", "peer"]);
            t.after(fleet.close);

            const results = await play({ ...fleet.config, faultNames, name: runtime }, t);
            assert.ok(results.length > 0, "no step was run");
            for (const { name, error } of results) {
                await t.test(name, () => {
                    if (error !== undefined) assert.fail(error);
                });
            }
        });
    }
});

test("each `fetch` reports a broken connection in words that the package knows", async (t) => {
    const fleet = await startFleet(["stub", "webdis"]);
    t.after(fleet.close);

    const resource = "cut-short";
    const inDeno = [deno(), "run", "--allow-net", "--node-modules-dir=manual", "--no-lock", "--cached-only"];
    for (const [runtime, ...args] of [[process.execPath], [bun()], inDeno]) {
        for (const cut of CUTS) {
            await Promise.all(fleet.nodes.map(async ({ access, redis }) => {
                const cutter = await startCutter(t, new URL(access.url).port, resource, cut);
                const config = JSON.stringify({ ...access, resource, url: `http://127.0.0.1:${cutter.port}` });
                const { code, log } = await run(runtime, [...args, stored("steps.js"), config]);
                assert.deepEqual([code, cutter.cuts, await redis.client.exists(resource)], [0, 3, 0], `${runtime}, ${cut}: ${log}`);
            }));
        }
    }
});
