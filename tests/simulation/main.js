// Runs the packed npm package in virtual time, against the model of a node: `just simulate-npm`.
//
//   --seeds COUNT     how many situations to try
//   --seed FIRST      where to begin, instead of REDLATCH_BASE_SEED; without --seeds, prints the
//                     commands of that one
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { FRESH } from "../kit/paths.js";
import { Application, draw } from "./application.js";
import { bugs } from "./bugs.js";
import { createExcuse } from "./rates.js";
import { firstSeed, howToRepeat } from "./seed.js";
import { run, world } from "./world.js";

/** How many commands before its first finding a failure prints. */
const CONTEXT = 60;
/** How many seeds may pass before a planted bug is found. The rarest shows in about 1 of 4,000. */
const MAX_SEEDS_FOR_BUG = 100_000;

const text = { type: "string" };
const { values } = parseArgs({ options: { seeds: text, seed: text } });
const [first, count] = [Number(values.seed ?? firstSeed), Number(values.seeds ?? (values.seed ? 1 : 3000))];
if (!Number.isInteger(first + count) || count < 1) throw new Error("--seed and --seeds take whole numbers");
const require = createRequire(resolve(FRESH, "package.json"));
const api = { ...require("redlatch"), Redlock: require("redlatch/redlock").default };

async function play(seed, trace, bug) {
    let plan, application;
    world.trace = trace;
    const main = async () => {
        const planted = { ...api, ...bug?.plant(api) };
        plan = draw();
        application = new Application(planted, plan);
        if (!bug || bug.fits(plan)) await application.run();
    };
    const hasEnded = await run(seed, main);
    return { plan, trace, time: world.now, findings: hasEnded ? [...application.findings] : ["a call hangs"] };
}

// Clients with different lists warn of each other.
process.emitWarning = () => {};
Error.stackTraceLimit = 0;
const [kinds, failures] = [new Map(), new Map()];
// One seed makes no rate, and its replay has to show what it has added to one.
const excuse = count === 1 ? (result) => result : createExcuse();
for (let seed = first; seed < first + count; seed += 1) {
    // Only a real turn of the event loop lets the module free the clients of earlier seeds.
    await new Promise(setImmediate);
    const { plan, time, findings } = excuse(await play(seed));
    if (seed % 100 === 0 && (await play(seed)).time !== time) findings.push("the seed does not repeat");
    const kind = ["lists", "later", "crash", "together", "checks"].includes(plan.load) ? plan.load : `${plan.load} of ${plan.call} by ${plan.transport}`;
    kinds.set(kind, (kinds.get(kind) ?? true) && findings.length === 0);
    for (const finding of findings) failures.set(`${kind}: ${finding}`, [...(failures.get(`${kind}: ${finding}`) ?? []), seed]);
}

async function isFound(bug) {
    const excuse = createExcuse();
    for (let seed = firstSeed; seed < firstSeed + MAX_SEEDS_FOR_BUG; seed += 1) {
        const { findings } = excuse(await play(seed, undefined, bug));
        if (findings.includes(bug.finding)) return true;
    }
    return false;
}

const missed = [];
for (const bug of count > 1 ? bugs : []) {
    if (await isFound(bug)) kinds.set(`it finds that ${bug.name}`, true);
    else missed.push(bug);
}

const shown = count === 1 ? first : failures.values().next().value?.[0];
if (shown !== undefined) {
    const { plan, trace } = await play(shown, []);
    const end = trace.findIndex((line) => line.includes("FINDING")) + 1 || trace.length;
    console.log([...(count === 1 ? trace : trace.slice(0, end).slice(-CONTEXT)), `seed ${shown}: ${JSON.stringify(plan)}`].join("\n"));
}
for (const [kind, hasPassed] of [...kinds].sort()) if (hasPassed) console.log(`ok: ${kind}`);
for (const [finding, seeds] of [...failures].sort())
    console.log(`FAILED seed ${seeds[0]}, and ${seeds.length - 1} more: ${finding}; replay: just simulate-npm --seed ${seeds[0]}`);
for (const { name } of missed) console.log(`failed: it does not find that ${name}\n${howToRepeat("just simulate-npm")}`);
console.log(`${count} seeds, ${new Set([...failures.values()].flat()).size} with findings`);
process.exitCode = failures.size + missed.length > 0 ? 1 : 0;
