// Opens every page of the built website in Chromium: `just test-stage test-site`. Pages must show
// no errors, link to nothing that is missing, load nothing from other hosts, and fit on a phone.
import assert from "node:assert/strict";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { html, launch, serve } from "./browser.js";
import { linkRepository } from "./repository.js";

const PHONE = { width: 390, height: 844 };
const LAPTOP = { width: 1280, height: 800 };

let browser;

/** Waits until Vue has taken over the page, if it is one of ours. */
const untilReady = (page) => page.waitForFunction(() => { const app = document.getElementById("app"); return !app || app.__vue_app__; });

/** Opens all pages of a folder, and returns what is wrong with them. */
async function problemsOf(folder) {
    const { origin, close } = await serve(folder);
    const problems = [];
    const anchors = new Map();
    const links = [];
    const context = await browser.newContext({ viewport: PHONE });
    const pages = readdirSync(folder, { recursive: true }).filter((file) => file.endsWith(".html"));
    const open = async (file) => {
        const page = await context.newPage();
        const report = (problem) => problems.push(`${file}: ${problem}`);
        page.on("console", (message) => ["error", "warning"].includes(message.type()) && report(message.text()));
        page.on("pageerror", (error) => report(error));
        page.on("request", (request) => {
            const url = request.url();
            if (/^(?:http|ws)/.test(url) && !url.startsWith(`${origin}/`)) report(`loads ${url}`);
        });
        await page.goto(`${origin}/${file}`);
        await untilReady(page);
        const seen = await page.evaluate(() => ({
            width: document.documentElement.scrollWidth,
            ids: [...document.querySelectorAll("[id]")].map(({ id }) => id),
            links: [...document.querySelectorAll("a[href]")].map(({ href }) => href),
        }));
        if (seen.width > PHONE.width) report(`is ${seen.width} px wide on a phone`);
        anchors.set(`/${file}`, new Set(seen.ids));
        links.push(...seen.links.map((href) => ({ href, report })));
        await page.close();
    };
    const queue = pages.values();
    await Promise.all(Array.from({ length: 4 }, async () => { for (const file of queue) await open(file); }));
    await context.close();
    for (const { href, report } of links) {
        const { origin: host, pathname, hash } = new URL(href);
        if (host !== origin) continue;
        const path = decodeURIComponent(pathname).replace(/\/$/, "/index.html");
        const known = anchors.get(path);
        if (!existsSync(join(folder, path))) report(`links to ${pathname}, which does not exist`);
        else if (known && hash && !known.has(decodeURIComponent(hash.slice(1)))) report(`links to ${pathname}${hash}, which does not exist`);
    }
    close();
    return { pages, problems: [...new Set(problems)] };
}

before(async () => {
    browser = await launch();
});

after(() => browser?.close());

test("every page works, on a phone as well", async () => {
    const { pages, problems } = await problemsOf(html);
    assert.ok(pages.includes("index.html") && pages.length > 20, `only ${pages.length} pages`);
    assert.deepEqual(problems, []);
});

test("the search finds a page", async () => {
    const { origin, close } = await serve(html);
    const page = await browser.newPage();
    await page.goto(`${origin}/`);
    await untilReady(page);
    await page.locator("#local-search button").click();
    await page.locator(".VPLocalSearchBox input").fill("restart guard");
    await page.locator(".VPLocalSearchBox .result", { hasText: "Restart guard" }).first().click();
    await page.waitForURL(/nodes\.html#restart-guard$/);
    await page.close();
    close();
});

test("no code of the quick start is cut off or wrapped on a laptop", async () => {
    const { origin, close } = await serve(html);
    const page = await browser.newPage({ viewport: LAPTOP });
    await page.goto(`${origin}/quick-start.html`);
    await untilReady(page);
    await page.addStyleTag({ content: ".vp-doc pre code { white-space: pre !important }" });
    const blocks = page.locator(".vp-doc pre");
    const cutOff = () => blocks.evaluateAll((all) => all.filter((block) => block.scrollWidth > block.clientWidth).map((block) => block.textContent));
    assert.deepEqual(await cutOff(), []);

    // The canary.
    await blocks.first().locator(".line").first().evaluate((line) => line.append("x".repeat(90)));
    assert.equal((await cutOff()).length, 1);
    await page.close();
    close();
});

test("the long lines of a guide are wrapped on a laptop", async () => {
    const { origin, close } = await serve(html);
    const page = await browser.newPage({ viewport: LAPTOP });
    await page.goto(`${origin}/using.html`);
    await untilReady(page);
    const overflows = await page.locator(".vp-doc pre").evaluateAll((all) => all.map((block) => block.scrollWidth - block.clientWidth));
    assert.equal(Math.max(...overflows), 0);
    await page.close();
    close();
});

test("the menu leads to edge workers and the checklist, and the manual to the playground", async () => {
    const { origin, close } = await serve(html);
    const page = await browser.newPage({ viewport: LAPTOP });
    const links = [
        [".VPNavBarMenu", "Edge workers", "/edge.html"],
        [".VPNavBarMenu", "Checklist", "/production.html"],
        [".vp-doc", "playground", "/#break-it"],
    ];
    for (const [part, name, target] of links) {
        await page.goto(`${origin}/how-it-works.html`);
        await untilReady(page);
        await page.locator(part).getByRole("link", { name }).click();
        await page.waitForURL(origin + target);
    }
    await page.close();
    close();
});

test("the install steps link to the repository, once it has an address", () => {
    for (const file of ["../../README.md", "../quick-start.md"]) {
        const text = readFileSync(join(import.meta.dirname, file), "utf8");
        assert.equal(linkRepository(text, 'repository = "https://repository.example/redlatch"'), text);
        const linked = linkRepository(text, 'repository = "https://git.test/redlatch"');
        assert.match(linked, /lone \[this repository\]\(https:\/\/git\.test\/redlatch\)/, file);
    }
});

test("a bad page is noticed", async () => {
    const folder = mkdtempSync(join(tmpdir(), "redlatch-site-"));
    try {
        writeFileSync(join(folder, "good.html"), "<!doctype html><link rel=icon href=data:,><h1 id=here>Good</h1><a href='#here'>here</a>");
        writeFileSync(join(folder, "bad.html"), `<!doctype html><link rel=icon href=data:,>
            <div style="width: 500px">wide</div><a href="none.html">a</a><a href="good.html#none">b</a>
            <script>console.error("an error")</script><img src="http://other.invalid/picture.png">`);
        const { problems } = await problemsOf(folder);
        const expected = ["an error", "links to /none.html,", "links to /good.html#none,", "loads http://other.invalid/picture.png", "px wide on a phone"];
        for (const text of expected) assert.ok(problems.some((problem) => problem.includes(text)), `${text} in ${problems.join("\n")}`);
        assert.ok(problems.every((problem) => problem.startsWith("bad.html: ")), problems.join("\n"));
    } finally {
        rmSync(folder, { recursive: true });
    }
});
