// Uses the playground of the built website in Chromium: `just test-stage test-site`.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { gzipSync } from "node:zlib";
import { html, launch, serve } from "./browser.js";

const PHONE = { width: 390, height: 844 };
const WIDE = { width: 1280, height: 900 };
const [NAIVE, REDLATCH] = [0, 1];

let browser, site;

before(async () => {
    [browser, site] = await Promise.all([launch(), serve(html)]);
});

after(async () => {
    await browser?.close();
    site?.close();
});

/**
 * Opens the playground. With reduced motion, time moves only with the slider.
 *
 * @param {import("node:test").TestContext} t
 * @param {{ viewport?: { width: number, height: number }, hasModule?: boolean }} options
 */
async function open(t, { viewport = WIDE, hasModule = true } = {}) {
    const page = await browser.newPage({ viewport, reducedMotion: "reduce" });
    t.after(() => page.close());
    const problems = [], responses = [];
    page.on("console", (message) => ["error", "warning"].includes(message.type()) && problems.push(message.text()));
    page.on("pageerror", (error) => problems.push(String(error)));
    page.on("request", (request) => /^http/.test(request.url()) && !request.url().startsWith(`${site.origin}/`) && problems.push(request.url()));
    page.on("response", (response) => responses.push(response));
    if (!hasModule) await page.route("**/*.wasm", (route) => route.fulfill({ status: 404 }));

    await page.goto(`${site.origin}/`);
    const root = page.locator(".playground");
    await root.locator(".pictures").scrollIntoViewIfNeeded();
    if (hasModule) await root.locator(".pictures .timeline").first().waitFor();

    const slider = root.getByRole("slider");
    const press = (name) => root.getByRole("button", { name, exact: true }).click();
    const reason = (lock) => root.locator(".reasons p").nth(lock);
    return {
        page,
        root,
        problems,
        responses,
        press,
        reason,
        verdicts: () => root.locator(".verdict").allTextContents(),
        isRed: async (lock) => (await root.locator(".verdict").nth(lock).locator(".bad").count()) > 0,
        /** Presses these buttons at one position of the slider, and moves it to the end. */
        async strike(ms, names) {
            await slider.fill(String(ms * 1e6));
            for (const name of names) await press(name);
            await slider.press("End");
        },
        /** Returns the tooltips of Redlatch's picture that match `pattern`. */
        async tips(pattern) {
            const all = await root.locator(".pictures .timeline").nth(REDLATCH).locator("title").allTextContents();
            return all.filter((tip) => pattern.test(tip));
        },
        /** Checks a lock's sentence, and that its link leads to a heading of the manual. */
        async assertReason(lock, pattern, address) {
            assert.match(await reason(lock).textContent(), pattern);
            assert.equal(await reason(lock).locator("a").getAttribute("href"), address);
            const [file, heading] = address.split("#");
            assert.ok(readFileSync(join(html, file), "utf8").includes(`id="${heading}"`), `${address} does not exist`);
        },
    };
}

const FENCE = "/using.html#protect-a-write-with-the-fence";
const GUARD = "/nodes.html#restart-guard";
const onThreeNodes = (fault) => [1, 2, 3].map((node) => `${fault} ${node}`);

test("a paused client's work outlasts its lock, and only Redlatch rejects its write", async (t) => {
    const { page, verdicts, isRed, assertReason, problems, responses } = await open(t, { viewport: PHONE });
    assert.deepEqual(await verdicts(), ["two holders, 1 update lost", "work outlasts its lock, 1 late write rejected"]);
    assert.ok(await isRed(REDLATCH));
    for (const lock of [NAIVE, REDLATCH]) await assertReason(lock, /^B was paused for longer than its lock lasted/, FENCE);

    assert.deepEqual(problems, []);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), PHONE.width);
    // As a web server sends it.
    const bodies = await Promise.all(responses.map((response) => response.body()));
    const size = bodies.reduce((sum, body) => sum + gzipSync(body).length, 0);
    assert.ok(size > 100_000 && size < 500_000, `the start page has ${size} bytes`);
});

test("Redlatch notices restarts by default, and the guard is a switch", async (t) => {
    const { root, press, verdicts, tips, reason, assertReason } = await open(t);
    await press("Nodes lose their data");
    assert.equal(await root.getByRole("switch", { name: "restart guard" }).isChecked(), false);
    assert.deepEqual(await verdicts(), ["two holders, 1 update lost", "one client at a time"]);
    assert.deepEqual(await tips(/does not vote/), []);
    await assertReason(NAIVE, /nodes restarted without their data/, FENCE);
    await assertReason(REDLATCH, /waits 6 s/, GUARD);

    await root.getByRole("switch").check();
    assert.deepEqual(await verdicts(), ["two holders, 1 update lost", "one client at a time"]);
    assert.equal((await tips(/does not vote/)).length, 5);
    assert.equal(await reason(REDLATCH).textContent(), "");
});

test("the grace covers a holder that cannot notice a restart, if its work ends in time", async (t) => {
    const { root, press, strike, verdicts } = await open(t);
    await press("No faults");
    await strike(1_800, ["Pause client A", ...[1, 2, 3, 4, 5].map((node) => `Crash node ${node}`)]);
    assert.equal((await verdicts())[REDLATCH], "one client at a time");

    await root.getByRole("switch").check();
    assert.match((await verdicts())[REDLATCH], /^work outlasts its lock/);
});

for (const [fault, ms] of [["Clock +2 s", 3_000], ["Clock drift ×5", 3_500]]) {
    test(`"${fault}" on a majority is explained as a known limit`, async (t) => {
        const { press, strike, verdicts, assertReason } = await open(t);
        await press("No faults");
        await strike(ms, onThreeNodes(fault));
        assert.match((await verdicts())[REDLATCH], /^two holders(?!.*lost)/);
        await assertReason(REDLATCH, /clocks ran ahead.*known limit.*fence to protect your data/, FENCE);
    });
}

test("the buttons stay in place while the same fault strikes three clocks", async (t) => {
    const { root, press, strike, tips } = await open(t);
    const place = () => root.locator(".faults").evaluate((faults) => faults.getBoundingClientRect().top + scrollY);
    await press("No faults");
    const before = await place();
    await strike(3_000, onThreeNodes("Clock +2 s"));
    assert.equal(await place(), before);
    assert.equal((await tips(/^node 1, node 2, node 3: clock/)).length, 1);
});

test("a grant that a pause has delayed is blamed on that pause", async (t) => {
    const { strike, press, assertReason } = await open(t);
    await press("No faults");
    await strike(700, [1, 2, 3, 4, 5].map((node) => `Clock drift ×5 ${node}`));
    await strike(2_100, ["Pause client A", "Pause client B"]);
    await strike(5_300, ["Pause client B", "Pause client A"]);
    await assertReason(NAIVE, /^[AB] was paused for longer/, FENCE);
});

test("a key's tooltip names its client as the lanes do", async (t) => {
    const { tips } = await open(t);
    const owners = (await tips(/the key (of|for)/)).map((tip) => /the key \w+ (\w+)/.exec(tip)[1]);
    assert.deepEqual(new Set(owners), new Set(["A", "B", "C"]));
});

test("the bars have a legend", async (t) => {
    const { root } = await open(t);
    const legend = await root.getByRole("list", { name: "Legend" }).innerText();
    for (const word of ["holds the lock", "key", "down", "rejected", "Two holders"]) assert.ok(legend.includes(word), word);
});

test("faults add up until the visitor asks for an empty run", async (t) => {
    const { press, strike, tips, verdicts, isRed } = await open(t);
    const stopped = async () => (await tips(/is down|does not run/)).map((tip) => tip.replace(/ (is|does).*/, ""));

    // The story has ended, so this strikes before the story's own fault.
    await press("Crash node 5");
    assert.deepEqual(await stopped(), ["B", "node 5"]);
    await strike(500, onThreeNodes("Crash node"));
    assert.deepEqual(await stopped(), ["B", "node 1", "node 2", "node 3", "node 5"]);

    await press("No faults");
    assert.deepEqual(await stopped(), []);
    assert.deepEqual(await verdicts(), ["one client at a time", "one client at a time"]);
    assert.equal(await isRed(REDLATCH), false);
});

test("a node comes back after a double click on its crash", async (t) => {
    const { root, tips } = await open(t);
    await root.getByRole("slider").fill("2000000000");
    await root.getByRole("button", { name: "Crash node 1" }).dblclick();
    const spans = await tips(/^node 1 is down/);
    assert.equal(spans.length, 2);
    for (const span of spans) assert.match(span, / to (2150\.0 ms|2\.150* s)$/);
});

test("the page says so if the module does not load", async (t) => {
    const { root, problems } = await open(t, { hasModule: false });
    assert.match(await root.getByRole("alert").textContent(), /did not load/);
    assert.ok(await root.getByRole("button", { name: "Crash node 1" }).isDisabled());
    assert.deepEqual(problems.filter((problem) => !problem.includes("404")), []);
});
