// The example worker, as a person sees it.
import assert from "node:assert/strict";
import { delimiter, dirname } from "node:path";
import { after, before, test } from "node:test";
import { chromium as playwright } from "playwright-core";
import { testRefresh } from "../../../../tests/kit/refresh.js";
import { chromium, webdis } from "../../../../tests/kit/tools.js";
import "./installed.js";

let example;
let browser;

before(async () => {
    process.env.PATH = `${dirname(webdis())}${delimiter}${process.env.PATH}`;
    const { startExample } = await import("example-worker/start.js");
    example = await startExample({ seconds: 3600 });
    browser = await playwright.launch({ executablePath: chromium(), args: ["--no-sandbox", "--disable-gpu"] });
});

after(async () => {
    await browser?.close();
    await example?.close();
});

testRefresh(() => example);

test("the requests of its page share one token", async () => {
    await example.logIn();
    const page = await browser.newPage();
    await page.goto(example.url);
    await page.click("#go");
    await page.waitForFunction(() => document.querySelectorAll("li").length === 6);
    if (process.env.REDLATCH_SCREENSHOT) await page.screenshot({ path: process.env.REDLATCH_SCREENSHOT });
    const rows = await page.locator("li").allTextContents();
    assert.equal(new Set(rows.map((row) => /^has token (\d+) /.exec(row)?.[1] ?? assert.fail(row))).size, 1);
    assert.equal(example.provider.refreshes, 1);
});
