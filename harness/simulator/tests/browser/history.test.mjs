// What the scripts of the page make of a history, without a browser.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

import { read, steps } from "../../src/report/page/history.mjs";
import { draw } from "../../src/report/page/timeline.mjs";

const MS = 1e6;
/** Reads `[ms, process, f, fields]` events of three nodes and two clients. */
const story = (events, more = {}) =>
  read({
    nodes: 3, clients: 2, resources: 1, majority: 2, ...more,
    events: events.map(([time, process, f, fields]) => ({ time_ns: time * MS, process, f, ...fields })),
  });
const granted = (time, client, until, fence = 0) => [time, client, "granted", { token: `${client}.1/1`, fence, until: until * MS }];
const key = (time, node, owner, until) => [time, node, "key", { resource: 0, owner: owner && `${owner}.1/1`, until: until * MS }];

test("a lease ends by its time, a release, a loss or a crash", () => {
  const table = [
    [[200, "c1", "failed"], 100, "expires"],
    [[60, "c0", "release"], 60, "is released"],
    [[60, "c0", "lost"], 60, "is lost"],
    [[160, "c0", "lost"], 100, "expires"],
    [[60, "c0", "crashed"], 60, "ends with the client"],
  ];
  for (const [event, end, how] of table) {
    const [lease] = story([granted(0, "c0", 100), event]).leases;
    assert.deepEqual([lease.to, lease.how], [end * MS, how], event.join(" "));
  }
});

test("a process that crashes twice is down until its last restart", () => {
  const table = [
    ["n0", [30, 40], [[10, 30], [20, 40]]],
    ["c0", [40], [[10, 40], [20, 40]]],
  ];
  for (const [id, restarts, expected] of table) {
    const { lanes } = story([[10, id, "crashed"], [20, id, "crashed"], ...restarts.map((time) => [time, id, "restarted"])]);
    assert.deepEqual(lanes[id].down.map(({ from, to }) => [from / MS, to / MS]), expected, id);
  }
});

test("readers share a lock and its key with each other, but not with a writer", () => {
  const events = [key(0, "n0", "c0", 100), key(0, "n1", "c0", 100), granted(1, "c0", 90), granted(2, "c1", 90)];
  for (const [readers, expected] of [[["c0", "c1"], [0, undefined]], [["c1"], [1, 2 * MS]], [["c0"], [1, 2 * MS]]]) {
    const { meetings, leases } = story([...readers.map((client) => [0, client, "reader"]), ...events]);
    assert.deepEqual([meetings.length, leases[1].unbacked], expected, readers.join());
  }
});

test("a clock that changes moves the end of a key", () => {
  const clock = (time, ahead, ppm) => [time, "n0", "clock", { ahead: ahead * MS, ppm }];
  const table = [
    [[clock(0, 0, 0), clock(50, 0, 1e6)], 75],
    [[clock(0, 7, 0), clock(50, 27, 0)], 80],
    [[clock(0, 0, 0), clock(50, 0, -1e6)], 1e12],
    // Without a first reading, a jump cannot be told from an offset.
    [[clock(50, 27, 0)], 100],
  ];
  for (const [clocks, end] of table) {
    const { nodes } = story([key(0, "n0", "c0", 100), ...clocks, [200, "c0", "failed"]]);
    assert.equal(nodes[0].keys[0][0].to, end * MS);
  }
});

test("a lease without a majority of keys is marked from then on", () => {
  const keys = [key(1, "n0", "c0", 100), key(1, "n1", "c0", 100)];
  const table = [
    [[], undefined],
    [[key(40, "n1", null, 0)], 40],
    [[key(40, "n1", "c1", 100)], 40],
    // A node that does not vote gives the lock to no other client.
    [[key(40, "n1", null, 0), [40, "n1", "quarantined", { until: 100 * MS }]], undefined],
  ];
  for (const [events, since] of table) {
    const [lease] = story([...keys, granted(2, "c0", 90), ...events, [95, "c1", "failed"]]).leases;
    assert.equal(lease.unbacked, since && since * MS);
  }
});

test("two holders are shown where they meet", () => {
  const meet = story([granted(0, "c0", 100), granted(70, "c1", 170), [200, "c1", "failed"]]);
  assert.deepEqual(meet.meetings.map(({ from, to }) => [from / MS, to / MS]), [[70, 100]]);
  assert.match(draw(meet), /two holders/);
  const part = story([granted(0, "c0", 100), [70, "c0", "release"], granted(70, "c1", 170)]);
  assert.deepEqual(part.meetings, []);
  assert.doesNotMatch(draw(part), /two holders/);
});

test("the view opens at the violation, or where most happens", () => {
  const long = [granted(10, "c0", 20), [20, "c0", "release"], [5_000, "c1", "acquire", { resource: 0 }], granted(5_001, "c1", 5_100)];
  const violation = { time_ns: 5_050 * MS, invariant: "I1 witness", client: 1, story: "" };
  const { focus } = story([...long, [5_050, "harness", "violated"]], { violation });
  assert.ok(focus.from > 4_900 * MS && focus.from <= 5_000 * MS && focus.to >= 5_050 * MS, JSON.stringify(focus));
  const faults = Array.from({ length: 60 }, (_, i) => [7_000 + i, "harness", "fault_began", { fault: i }]);
  const { focus: busy } = story([...long, ...faults, [20_000, "c1", "failed"]]);
  assert.ok(busy.from > 6_900 * MS && busy.to < 7_100 * MS, JSON.stringify(busy));
});

test("faults of one kind at the same time share a bar, and none hides another", () => {
  const texts = ["n0: clock +0.45 %", "n1: clock +0.45 %", "c0: clock -0.45 %", "n2: crash", "c0–n2: cut off", "n1: crash"];
  const began = (fault) => [fault / 10, "harness", "fault_began", { fault }];
  const drawn = draw(story([...texts.map((_, fault) => began(fault)), [100, "c1", "failed"]], { faults: texts.map((text) => ({ text })) }));
  const labels = [...drawn.matchAll(/<text x="[\d.]+" y="([\d.]+)">([^<]+)/g)];
  assert.deepEqual(labels.map(([, , text]) => text), ["n0, n1: clock +0.45 %", "c0: clock -0.45 %", "n2, n1: crash", "c0–n2: cut off"]);
  assert.equal(new Set(labels.map(([, y]) => y)).size, 4, "each has its row");
});

test("an event that is new to the page shows its name", () => {
  assert.equal(steps(story([[1, "c0", "something_new"]]))[0].text, "something new");
});

test("the picture in docs/ is what its history looks like", () => {
  const file = (path) => fileURLToPath(new URL(`../../../../${path}`, import.meta.url));
  const drawn = execFileSync("node", [file("harness/simulator/src/report/page/svg.mjs"), file("docs/two-holders.json")]);
  assert.equal(readFileSync(file("docs/two-holders.svg"), "utf8"), String(drawn));
});
