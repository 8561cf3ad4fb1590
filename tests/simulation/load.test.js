// The load map and its oracle for the npm package, with ioredis. `load_map` has the plans and the
// verdicts.
import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { createRequire } from "node:module";
import { test } from "node:test";
import { FRESH } from "../kit/paths.js";
import { bytes, createNodes, model } from "./node.js";
import { firstSeed, howToRepeat } from "./seed.js";
import { at, compute, imitate, run, sleep, wallClock, world } from "./world.js";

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

const { Redlatch, ioredis, once } = createRequire(`${FRESH}/`)("redlatch");

// This runs outside of `test`, whose async hooks would take a third of the time.
imitate("node");
const failedCells = await runSuite(model.start_map, process.env.REDLATCH_LOAD_MAP);
const failedSituations = await runSuite(model.start_oracle, process.env.REDLATCH_LOAD_ORACLE);

test("the client passes the load map", () => {
    assert.deepEqual(failedCells, [], howToRepeat(`node ${process.argv[1]}`));
});

test("the client fails no more calls than the oracle's reference", () => {
    assert.deepEqual(failedSituations, [], howToRepeat(`node ${process.argv[1]}`));
});

async function runSuite(start, selection = "") {
    write(selection);
    start(firstSeed);
    for (let plan = read(model.next_plan()); plan; plan = read(model.next_plan())) {
        hasFixedWindow = plan.isReference;
        assert.ok(await run(firstSeed, () => runPlan(plan)), "a call hangs");
        console.log(read(model.judge_plan()));
    }
    return read(model.failures());
}

async function runPlan(plan) {
    // Without subscriptions, waiters poll, as they do in the other worlds.
    const nodes = createNodes(plan).map((node) => ({ ...ioredis(connection(node)), subscribe: undefined }));
    const client = new Redlatch(nodes);
    for (const [start, end] of plan.stalls) at(start, () => compute(Math.max(end - world.now, 0)));

    const calls = [];
    for (const [number, [startsAt, ...rest]] of plan.calls.entries()) {
        if (world.now < startsAt) await until(startsAt);
        calls.push(call(client, plan, number, rest));
    }
    await Promise.all(calls);
}

async function call(client, { deadline, end, nodeTimeout }, number, [caller, stays, isJob, name, shared, ttl, wait]) {
    const controller = caller === "Impatient" ? new AbortController() : undefined;
    const timer = controller && setTimeout(() => controller.abort(), deadline);

    let grantedAt;
    const work = async () => {
        grantedAt = world.now;
        if (stays) await sleep(end - world.now);
    };
    const options = { wait, nodeTimeout: nodeTimeout ?? undefined };
    const result = isJob
        ? once(client, "order", name, ttl, options, work)
        : client.using(`order:${name}`, ttl, { ...options, shared, signal: controller?.signal }, work);
    const isOk = await result.then(() => grantedAt !== undefined, () => caller === "Impatient" && grantedAt !== undefined);

    clearTimeout(timer);
    model.note_outcome(number, grantedAt ?? world.now, isOk);
}

/** Runs each command immediately. The link keeps their order, and no other client can tell. */
function connection(node) {
    const call = (name, ...rest) => new Promise((resolve, reject) => {
        const args = [name.toUpperCase(), ...rest];
        write(args.join("\0"));
        const { runsAt, repliesAt, error, runId } = read(model.transmit(node.index, world.now));
        if (runId) {
            model.restart(node.index, wallClock(runsAt), runId);
            client.stream = createSocket();
        }

        const reply = error ? { error } : node.execute(args, undefined, runsAt);
        at(repliesAt, () => (reply?.error ? reject(new Error(reply.error)) : resolve(reply)));
    });

    // These parts of ioredis show the package a new connection, on which it reads `INFO`.
    const info = (section) => call("INFO", section);
    const commandQueue = Object.assign([], { toArray: () => [] });
    const parts = { status: "ready", commandQueue, stream: createSocket(), info };
    const client = Object.assign(node.connect(), { call, ...parts });
    return client;
}

function createSocket() {
    return Object.assign(new EventEmitter(), { writable: true, cork() {}, uncork() {} });
}
