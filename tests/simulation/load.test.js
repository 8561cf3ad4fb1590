// The load map and its oracle for the npm package, with ioredis. `load_map` has the plans and the
// verdicts.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { FRESH } from "../kit/paths.js";
import { bytes, createNodes, model } from "./node.js";
import { firstSeed, howToRepeat } from "./seed.js";
import { at, imitate, run, sleep, world } from "./world.js";

const write = (text) => bytes(text.length).latin1Write(text);
const read = (length) => JSON.parse(bytes(length).latin1Slice());
const until = (time) => new Promise((resolve) => at(time, resolve));

// The oracle's switch. It replaces the module's decisions on the window's size and the queue's
// order, so that the package needs no switch of its own.
const MAX_WINDOW = 512;
let hasFixedWindow = false;
WebAssembly.Instance = new Proxy(WebAssembly.Instance, {
    construct(Instance, args) {
        const { exports } = new Instance(...args);
        const limit = (name) => (...args) => {
            const size = exports[name](...args);
            return hasFixedWindow ? MAX_WINDOW : size;
        };
        const next = (...args) => (hasFixedWindow ? nextInFixedWindow(...args.slice(2)) : exports.core_next_call(...args));
        return { exports: { ...exports, core_open_window: limit("core_open_window"), core_window_input: limit("core_window_input"), core_next_call: next } };
    },
});

/** As `Policy::next` with the switch. Returns `Nothing`, `OldestFirst` or `OldestRetry`. */
function nextInFixedWindow(firsts, retries, queuedFirsts, queuedRetries) {
    const isFree = firsts + retries < MAX_WINDOW;
    const mayBegin = queuedFirsts > 0 && (isFree || firsts < MAX_WINDOW / 2);
    if (queuedRetries > 0 && isFree && (!mayBegin || retries <= firsts)) return 2;
    return mayBegin ? 1 : 0;
}

const { Redlatch, ioredis } = createRequire(`${FRESH}/`)("redlatch");

// This runs outside of `test`, whose async hooks would take a third of the time.
imitate("node");
const failedCells = await runSuite(model.start_map, process.env.REDLATCH_LOAD_MAP);
const failedSituations = await runSuite(model.start_oracle, process.env.REDLATCH_LOAD_ORACLE);

test("the client passes the load map", () => {
    assert.deepEqual(failedCells, [], howToRepeat(`node ${process.argv[1]}`));
});

test("the client fails no more calls than with a fixed window", () => {
    assert.deepEqual(failedSituations, [], howToRepeat(`node ${process.argv[1]}`));
});

async function runSuite(start, selection = "") {
    write(selection);
    start(firstSeed);
    for (let plan = read(model.next_plan()); plan; plan = read(model.next_plan())) {
        hasFixedWindow = plan.hasFixedWindow;
        assert.ok(await run(firstSeed, () => runPlan(plan)), "a call hangs");
        console.log(read(model.judge_plan()));
    }
    return read(model.failures());
}

async function runPlan(plan) {
    const client = new Redlatch(createNodes(plan).map((node) => ioredis(connection(node))));

    const calls = [];
    for (const [number, [startsAt, ...rest]] of plan.calls.entries()) {
        if (world.now < startsAt) await until(startsAt);
        calls.push(call(client, plan, number, rest));
    }
    await Promise.all(calls);
}

async function call(client, { deadline, end }, number, [caller, name, shared, ttl, wait]) {
    const controller = caller === "Impatient" ? new AbortController() : undefined;
    const timer = controller && setTimeout(() => controller.abort(), deadline);

    let grantedAt;
    const work = async () => {
        grantedAt = world.now;
        if (caller === "Holder") await sleep(end - world.now);
    };
    const result = client.using(`order:${name}`, ttl, { wait, shared, signal: controller?.signal }, work);
    const isOk = await result.then(() => true, () => caller === "Impatient" && grantedAt !== undefined);

    clearTimeout(timer);
    model.note_outcome(number, grantedAt ?? world.now, isOk);
}

/** Runs each command immediately. The link keeps their order, and no other client can tell. */
function connection(node) {
    const call = (name, ...rest) => new Promise((resolve, reject) => {
        const args = [name.toUpperCase(), ...rest];
        write(args.join("\0"));
        const { runsAt, repliesAt, error } = read(model.transmit(node.index, world.now));

        const reply = error ? { error } : node.execute(args, undefined, runsAt);
        at(repliesAt, () => (reply?.error ? reject(new Error(reply.error)) : resolve(reply)));
    });
    // Without `duplicate`, waiters poll, as they do in the other worlds.
    const client = Object.assign(node.connect(), { call });
    delete client.duplicate;
    return client;
}
