// Opens timelines in Chromium and tries things: node timeline.mjs CHROMIUM MODULES (CHECK PAGE)...
// Ends with 0 if all work; says on stderr what does not. MODULES is the folder in which `just
// setup` has installed playwright-core.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { pathToFileURL } from "node:url";

const [executablePath, modules, ...tries] = process.argv.slice(2);
const { chromium } = createRequire(resolve(modules, "package.json"))("playwright-core");
const WIDE = { width: 1400, height: 900 };

const box = (page, selector) => page.locator(selector).first().evaluate((element) => element.getBoundingClientRect().toJSON());
const text = (page, selector) => page.locator(selector).first().textContent();
const press = async (page, keys) => {
  await page.focus("#stage");
  for (const key of keys) await page.keyboard.press(key);
};
const near = (one, other, what) => assert.ok(Math.abs(one - other) < 2, `${what}: ${one}, not ${other}`);
const background = (page) => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
const VIOLATION = "#picture .redline";
const isInSight = async (page, selector) => {
  const [stage, own] = [await box(page, "#stage"), await box(page, selector)];
  return own.x >= stage.x && own.right <= stage.right;
};
const settled = (page) => page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))));

const checks = {
  async shows(page) {
    assert.match(await text(page, "#headline"), /^c1 believes until 412/);
    assert.match(await text(page, "#rule"), /^I1 witness While a client relies/);
    const names = await page.locator("#picture .name").evaluateAll((all) => all.map((name) => name.lastChild.data));
    assert.deepEqual(names, ["faults", "c0", "c1", "n0", "n1", "n2"]);
    assert.ok(await isInSight(page, VIOLATION));
    assert.ok(await page.locator("#picture rect.red").isVisible(), "no majority keeps the key");
    assert.match(await text(page, "#steps .bad.here"), /c1 believes until 412/);
    assert.match(await text(page, "#replay"), /^redlatch-harness replay /);
  },

  async moves(page) {
    await page.click("#all");
    await press(page, ["v"]);
    assert.ok(await isInSight(page, VIOLATION));
    const width = () => page.evaluate(() => document.getElementById("wide").clientWidth);
    const before = await width();
    for (const [there, back] of [["#in", "#out"], ["+", "-"]]) {
      const act = (what) => (what.startsWith("#") ? page.click(what) : press(page, [what]));
      await act(there);
      assert.ok((await width()) > before * 1.3, there);
      await act(back);
      near(await width(), before, back);
    }
    for (const back of [() => press(page, ["v"]), () => page.click("#story")]) {
      await press(page, ["+", "+", "+"]);
      await page.evaluate(() => (document.getElementById("stage").scrollLeft = 0));
      await settled(page);
      assert.equal(await page.locator(VIOLATION).evaluateAll((all) => all.length), 0, "it is out of sight");
      await back();
      assert.ok(await isInSight(page, VIOLATION));
    }
    for (const all of ["#all", "0"]) {
      await page.click("#in");
      await (all === "0" ? press(page, [all]) : page.click(all));
      near(await width(), (await box(page, "#stage")).width, "the whole run fits");
    }
  },

  async themes(page) {
    await page.emulateMedia({ colorScheme: "light" });
    const light = await background(page);
    await page.click("#theme");
    const dark = await background(page);
    assert.notEqual(dark, light);
    await page.click("#theme");
    assert.equal(await background(page), light);
    await page.reload();
    await page.emulateMedia({ colorScheme: "dark" });
    assert.equal(await background(page), dark, "the system's setting counts");
  },

  async saves(page) {
    const [download] = await Promise.all([page.waitForEvent("download"), page.click("#save")]);
    const file = await readFile(await download.path(), "utf8");
    assert.ok(!file.includes("var(--") && file.includes("prefers-color-scheme:dark"), "it needs no page around it");
    const isXml = (text) => !new DOMParser().parseFromString(text, "image/svg+xml").querySelector("parsererror");
    assert.ok(await page.evaluate(isXml, file));
  },

  async tells(page) {
    await page.check("#details");
    const steps = await page.locator("#steps button").evaluateAll((all) =>
      all.map((step) => [...step.children].map((part) => part.textContent).join(" ").replace("\u2060", "")));
    assert.deepEqual(steps, EVERYTHING);
    await page.uncheck("#details");
    const fewer = await page.locator("#steps li").count();
    assert.ok(fewer > 5 && fewer < EVERYTHING.length);
    // Whatever stands for an event says what it is.
    const silent = await page.locator("#picture [data-event]").evaluateAll((all) => all.filter((it) => !it.querySelector("title")?.textContent).length);
    assert.equal(silent, 0);
  },

  async reports(page) {
    await page.click("#all");
    assert.deepEqual(await page.locator("#problems li").allTextContents(), [
      "update lost (I7 resource), 1 time: 520.0 msc0 wrote late",
      "two holders (I2 mutex, a warning), 3 times: 110.0 ms210.0 ms310.0 msc1 was granted r0 too early",
    ]);
    assert.deepEqual(await page.locator("#steps .bad i").allTextContents(), ["110.0 ms", "210.0 ms", "310.0 ms", "520.0 ms"]);
    assert.equal(await page.locator("#picture .finding").count(), 3);
    assert.equal(await page.locator("#picture g:has(> .meeting)").count(), 3, "the judge counts three overlaps");
    assert.match(await text(page, "#part"), /^Not marked: 1 overlap of up to 20 ms/);

    await press(page, ["+", "+", "+", "+", "+"]);
    await page.locator("#problems button", { hasText: "110.0 ms" }).click();
    assert.equal(await text(page, "#steps .here"), "110.0 mstwo holders: c1 was granted r0 too early");
    assert.ok(await isInSight(page, "#picture .finding"));
  },

  async names(page) {
    assert.equal(await text(page, "#headline"), "At 520.0 ms, c0 overwrote what c1 had written to r0 at 500.0 ms, without having read it");
  },

  async stays(page) {
    await page.uncheck("#details");
    await page.locator("#steps button").nth(60).click();
    const place = async () => [await text(page, "#steps .here i"), await page.locator("#stage").evaluate((stage) => stage.scrollLeft)];
    const top = async (selector) => (await box(page, selector)).top - (await box(page, "#steps ol")).top;
    const [before, selectedTop] = [await place(), await top("#steps .here")];
    for (const isChecked of [true, false]) {
      await page.setChecked("#details", isChecked);
      assert.deepEqual(await place(), before);
      near(await top("#steps .here"), selectedTop, "the selected step");
    }

    // If the reader has scrolled away from the selection, the first visible step stays.
    const first = page.locator("#steps li").nth(12);
    await first.evaluate((step) => (step.parentNode.scrollTop = step.offsetTop - step.parentNode.offsetTop - 2));
    const [time, firstTop] = [await first.locator("i").textContent(), await top("#steps li >> nth=12")];
    await page.check("#details");
    const tops = await page.locator("#steps li", { has: page.getByText(time, { exact: true }) }).evaluateAll((all) =>
      all.map((step) => step.getBoundingClientRect().top - step.parentNode.getBoundingClientRect().top));
    assert.ok(tops.some((own) => Math.abs(own - firstTop) < 2), `${time} is at ${tops}, not ${firstTop}`);
  },

  async links(page) {
    const here = () => text(page, "#steps .here");
    await page.locator("#picture [data-event]", { hasText: "holds the lock" }).first().click({ force: true });
    assert.match(await here(), /gets the lock/, "a click on a thing marks its step");
    await page.locator("#steps button").first().click();
    assert.match(await here(), /asks for the lock/);
    assert.equal(await page.locator("#picture .cursor").count(), 1, "and a step is marked in the picture");
    await press(page, ["ArrowDown", "ArrowDown", "ArrowUp"]);
    assert.equal(await here(), await text(page, "#steps li:nth-child(2)"));
  },

  async fits(page) {
    for (const width of [1400, 1000, 700, 390]) {
      await page.setViewportSize({ width, height: 800 });
      await settled(page);
      const wide = await page.evaluate(() => document.documentElement.scrollWidth);
      assert.ok(wide <= width, `a page ${width} wide is ${wide} wide`);
      assert.ok(await isInSight(page, VIOLATION));
    }
  },

  async replaces(page) {
    const events = [{ time_ns: 1e6, process: "c0", f: "granted", token: "c0.1/1", until: 9e6 }, { time_ns: 5e6, process: "c0", f: "release" }];
    await page.evaluate((history) => show(history), { title: "another", tier: "test", nodes: 1, clients: 1, resources: 1, majority: 1, events });
    assert.deepEqual(await page.locator("#picture .name").allTextContents(), ["c0: when it waits for the lock, and when it holds itc0", "n0: whose key it keepsn0"]);
    assert.equal(await page.locator("#steps .bad, #rule b").count(), 0, "nothing is left of the history before");
    assert.ok(await page.locator("#again").isHidden());
  },

  async obeys(page) {
    assert.equal(await page.evaluate(() => window.evil), undefined);
    for (const id of ["#headline", "#replay", "#what"]) assert.match(await text(page, id), /<script>window\.evil=1<\/script>/);
    assert.equal(await page.locator("img").count(), 0);
    assert.match(await text(page, "#picture"), /<scrip/, "also not in the picture");
  },

  async draws(page) {
    await page.click("#all");
    await page.click("#in");
    assert.ok((await page.locator("#picture svg").count()) === 1);
  },

  async says(page) {
    assert.equal(await text(page, "#steps li"), "step 1n0 says no");
    assert.ok(await page.locator("#chart").isHidden(), "there is nothing to draw");
  },

  async confines(page) {
    const refused = await page.evaluate(async () => {
      const said = new Promise((done) => addEventListener("securitypolicyviolation", (event) => done(event.effectiveDirective), { once: true }));
      fetch("http://127.0.0.1:9/").catch(() => {});
      return said;
    });
    assert.equal(refused, "connect-src");
    return { complaints: true, asked: "http://127.0.0.1:9/" };
  },
};

/** What the page says about a history in which everything happens. */
const EVERYTHING = [
  "1.0 ms c0 asks for the lock; sends acquire c0.1/1 to n0, n1 (lost), n2, and n0 (again)",
  "2.0 ms n0 accepts acquire c0.1/1; its key is c0.1/1 until 52.0 ms",
  "2.0 ms n2 accepts acquire c0.1/1; its key is c0.1/1 until 52.0 ms; the reply to acquire is lost",
  "3.0 ms n0 accepts acquire c0.1/1",
  "3.0 ms c0 hears that n0 accepted acquire",
  "4.0 ms c0 has no majority, and will try again",
  "5.0 ms c0 gets the lock, fence …500 until 50.0 ms",
  "6.0 ms c0 asks for more time",
  "7.0 ms c0 has the lock until 60.0 ms now",
  "8.0 ms c0 learns that the lock was not extended",
  "9.0 ms r0 c0 reads, fence …500: accepted",
  "10.0 ms r0 c0 writes, fence …500: accepted, and overwrites an update that it has not read",
  "11.0 ms r0 c1 writes: rejected",
  "12.0 ms  fault: n1 crash, all lost",
  "12.0 ms n1 crashes",
  "13.0 ms  fault: c1 pause",
  "14.0 ms n0 its clock jumps by 20.0 ms",
  "20.0 ms n1 is back",
  "20.0 ms  over: n1 crash, all lost",
  "21.0 ms n1 may have lost keys, and does not vote until 40.0 ms",
  "22.0 ms n2 its key is c1.1/1 until 70.0 ms",
  "25.0 ms  over: c1 pause",
  "26.0 ms c0 learns that the lock is lost",
  "27.0 ms c0 hears that n0 accepted acquire",
  "28.0 ms c1 asks for the lock",
  "29.0 ms c1 crashes",
  "30.0 ms c1 is back",
  "31.0 ms  all faults are over: from now on, everyone must get the lock",
  "60.0 ms c1 releases the lock",
  "61.0 ms c1 knows that a majority released it",
];

async function attempt(browser, name, file) {
  const check = checks[name];
  assert.ok(check, "there is no such check");
  const page = await browser.newPage({ viewport: WIDE });
  const complaints = [], asked = [];
  page.on("console", (message) => complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(String(error)));
  page.on("dialog", (dialog) => complaints.push(`dialog: ${dialog.message()}`));
  page.on("request", (request) => asked.push(request.url()));
  const url = pathToFileURL(file).href;
  await page.goto(url);
  const expected = (await check(page)) ?? {};
  if (!expected.complaints) assert.deepEqual(complaints, [], "the page complains");
  const elsewhere = asked.filter((asked) => asked !== url && asked !== expected.asked);
  assert.deepEqual(elsewhere, [], "the page asks for something else");
  await page.close();
}

assert.ok(tries.length > 0 && tries.length % 2 === 0, "checks and pages");
const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
try {
  for (let i = 0; i < tries.length; i += 2) {
    try {
      await attempt(browser, tries[i], tries[i + 1]);
    } catch (error) {
      console.error(`${tries[i]} on ${tries[i + 1]}: ${error.stack}`);
      process.exitCode = 1;
    }
  }
} finally {
  await browser.close();
}
