// The protocol's rules of endings, in virtual time: ends each call in each way, lets its program
// exit at that instant, and reads the nodes. No call has a `waitUntil`.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { FRESH } from "../kit/paths.js";
import { layouts } from "./endings/nodes.js";
import { Program, calls, endings } from "./endings/program.js";
import { firstSeed, howToRepeat } from "./seed.js";
import { simulated } from "./simulated.js";
import { imitate, pendingEvents, random, run, sleep } from "./world.js";

const require = createRequire(`${FRESH}/`);
const api = require("redlatch");
const { FakeRedlatch } = require("redlatch/testing");
const REPEAT = howToRepeat("node tests/simulation/endings.test.js");
/** A call is stopped once in each of these steps. By the last one, most calls have ended. */
const STEPS = 12;
const STEP_MS = 40;

Error.stackTraceLimit = 0;

for (const ending of Object.keys(endings)) {
    test(`a program may exit when its work ${ending}`, async () => {
        const found = new Map();
        for (const testCase of cases(Object.keys(calls), ending)) {
            for (const finding of await play(testCase)) {
                const kind = `${finding} (${testCase.call}, ${testCase.link})`;
                if (!found.has(kind)) found.set(kind, `${kind}: ${JSON.stringify(testCase)}`);
            }
        }
        assert.ok(found.size === 0, [...found.values(), REPEAT].join("\n"));
    });
}

// The hung node's request fails first, and that makes the client repeat its release.
test("a worker's release is confirmed after a computation beside a hung node", async () => {
    const fitting = cases(["acquire"], "computes beyond a node timeout").filter(
        ({ link, layout }) => link === "worker" && layout === "hung",
    );
    for (const testCase of fitting) {
        for (let seed = firstSeed; seed < firstSeed + 50; seed += 1) {
            assert.deepEqual(await play({ ...testCase, seed }), [], REPEAT);
        }
    }
});

simulated("no timer outlives a call of the test double", async (context) => {
    context.mock.method(process, "emitWarning", () => {});
    imitate("node");
    const names = ["it", "it#1", "it#2", "it@1"];
    const troubles = {
        none() {},
        outage: (client) => client.fail(),
        rival: (client) => names.map((name) => client.contend(name)),
        loss: (client) => Promise.all(names.map((name) => client.lose(name))),
    };
    // A leader would wait for the end of its trouble.
    for (const call of Object.keys(calls).filter((name) => name !== "lead")) {
        for (const [trouble, cause] of Object.entries(troubles)) {
            for (const when of ["before", "during"]) {
                const client = new FakeRedlatch();
                if (when === "before") await cause(client);
                const work = async () => when === "during" && cause(client);
                await calls[call]({ api, client }, {}, work).catch(() => {});
                await sleep(1);
                assert.equal(pendingEvents(), 0, `${trouble} ${when} ${call}`);
            }
        }
    }
});

/** Ends the call when its work has ended. */
const hasty = (begin, options, work) =>
    new Promise((resolve) => {
        begin(options, (signal) => work(signal).then(resolve)).catch(resolve);
    });

/** Each wraps a call, and imitates a client that breaks one clause. */
const bugs = [
    { finding: "the lock is still taken", call: "using", ending: "returns", bug: hasty },
    { finding: "a finished job lacks a mark", call: "once", ending: "returns", bug: hasty },
    {
        finding: "success after a loss",
        call: "lead",
        ending: "loses its lock before the release",
        bug: hasty,
    },
    {
        finding: "an unfinished job is marked",
        call: "once",
        ending: "fails",
        bug: (begin, options, work) => begin(options, (signal) => work(signal).catch(() => {})),
    },
    {
        finding: "the lock is freed during the work",
        call: "using",
        ending: "returns",
        bug: (begin, options, work) =>
            begin(options, (signal, lock) => Promise.all([work(signal), lock.release()])),
    },
    {
        finding: "work begins after the stop",
        call: "semaphore",
        ending: "is stopped",
        bug: (begin, options, work) => begin({ ...options, signal: undefined }, work),
    },
    {
        finding: "the call ends late",
        call: "using",
        ending: "returns",
        bug: (begin, options, work) =>
            begin(options, work).finally(() => sleep(3 * options.nodeTimeout)),
    },
];

for (const { finding, call, ending, bug } of bugs) {
    test(`a planted bug shows as: ${finding}`, async () => {
        for (const testCase of cases([call], ending)) {
            if ((await play({ ...testCase, bug })).includes(finding)) return;
        }
        assert.fail(`it is not found\n${REPEAT}`);
    });
}

/** Returns each combination of the conditions, with a seed. */
function cases(names, ending) {
    const conditions = {
        call: names,
        link: ["socket", "late socket", "worker"],
        layout: Object.keys(layouts),
        hasScripts: [true, false],
        isTaken: [false, true],
        step: ending === "is stopped" ? [...Array(STEPS).keys()] : [0],
    };
    let all = [{ ending }];
    for (const [name, values] of Object.entries(conditions)) {
        all = all.flatMap((partial) => values.map((value) => ({ ...partial, [name]: value })));
    }
    return all.map((testCase, index) => ({ ...testCase, seed: firstSeed + index }));
}

async function play(testCase) {
    // Only a real turn of the event loop lets the module free the clients of earlier cases.
    await new Promise(setImmediate);
    let findings = ["the call hangs"];
    await run(testCase.seed, async () => {
        const moment = (testCase.step + random()) * STEP_MS;
        findings = await new Program(api, { ...testCase, moment }).run();
    });
    return findings;
}
