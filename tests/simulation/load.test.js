// The load map for the npm package, with ioredis. `load_map/map.rs` has the cells and the verdicts.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { FRESH } from "../kit/paths.js";
import { bytes, createNodes, model } from "./node.js";
import { firstSeed, howToRepeat } from "./seed.js";
import { at, imitate, run, sleep, world } from "./world.js";

const { Redlatch, ioredis } = createRequire(`${FRESH}/`)("redlatch");

const write = (text) => bytes(text.length).latin1Write(text);
const read = (length) => JSON.parse(bytes(length).latin1Slice());
const until = (time) => new Promise((resolve) => at(time, resolve));

// This runs outside of `test`, whose async hooks would take a third of the time.
imitate("node");
write(process.env.REDLATCH_LOAD_MAP ?? "");
model.start_map(firstSeed);
for (let plan = read(model.next_plan()); plan; plan = read(model.next_plan())) {
    assert.ok(await run(firstSeed, () => runPlan(plan)), "a call hangs");
    console.log(read(model.judge_plan()));
}

test("the client passes the load map", () => {
    assert.deepEqual(read(model.failed_cells()), [], howToRepeat(`node ${process.argv[1]}`));
});

async function runPlan(plan) {
    const client = new Redlatch(createNodes(plan).map((node) => ioredis(connection(node))));

    const calls = [];
    for (const [number, [startsAt, caller]] of plan.calls.entries()) {
        if (world.now < startsAt) await until(startsAt);
        calls.push(call(client, plan, number, caller));
    }
    await Promise.all(calls);
}

async function call(client, { callTtl, holderTtl, deadline, wait, end }, number, caller) {
    const controller = caller === "Impatient" ? new AbortController() : undefined;
    const timer = controller && setTimeout(() => controller.abort(), deadline);
    const options = { wait: caller === "NotWaiting" ? 0 : wait, signal: controller?.signal };

    let grantedAt;
    const work = async () => {
        grantedAt = world.now;
        if (caller === "Holder") await sleep(end - world.now);
    };
    const result = client.using(`order:${number}`, caller === "Holder" ? holderTtl : callTtl, options, work);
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
    return Object.assign(node.connect(), { call });
}
