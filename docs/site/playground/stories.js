// The faults that a visitor can add, the stories that are made of them, and their pictures' data.
import { read } from "../../../harness/simulator/src/report/page/history.mjs";

/** @typedef {{ at_us: number, for_us: number, target: object, kind: string | object }} Fault */
/** @typedef {{ seed: number, faults: Fault[] }} Plan */

export const MS = 1e6;
/** As in `src/lib.rs`. */
export const LENGTH = 7_000 * MS;
const NAMES = { c0: "A", c1: "B", c2: "C", n0: "node 1", n1: "node 2", n2: "node 3", n3: "node 4", n4: "node 5", r0: "data" };

const pause = (client) => ({ target: { client }, kind: "pause", for_us: 2_500_000 });
const crash = (node) => ({ target: { node }, kind: { crash: { keep: "nothing" } }, for_us: 150_000 });
const setAhead = (node) => ({ target: { node }, kind: { jump: { by_us: 2_000_000 } }, for_us: 0 });
const speedUp = (node) => ({ target: { node }, kind: { rate: { ppm: 4_000_000 } }, for_us: 2_500_000 });
const at = (ms, fault) => ({ ...fault, at_us: ms * 1_000 });

export const FAULTS = [
    { name: "Pause client", targets: ["A", "B", "C"], fault: pause },
    { name: "Crash node", targets: [1, 2, 3, 4, 5], fault: crash },
    { name: "Clock +2 s", targets: [1, 2, 3, 4, 5], fault: setAhead },
    { name: "Clock drift ×5", targets: [1, 2, 3, 4, 5], fault: speedUp },
];

export const STORIES = [
    { name: "A client is paused", seed: 212, faults: [at(1_100, pause(1))] },
    { name: "Nodes lose their data", seed: 122, faults: [0, 1, 2, 3, 4].map((node) => at(600 + node * 300, crash(node))) },
    { name: "No faults", seed: 212, faults: [] },
];

/**
 * Returns what `draw` and `verdictOf` take. Time runs evenly in it, and fences are counted.
 *
 * @param {object} history The result of the simulator.
 */
export function storyOf(history) {
    for (const fault of history.faults) {
        fault.text = fault.text.replace(/^n\d/, (node) => NAMES[node]).replace("+400 %", "×5").replace("jumps by +2000 ms", "+2 s");
    }
    const story = read({ ...history, names: NAMES });
    const fences = [...new Set(story.leases.map(({ fence }) => fence))].sort((a, b) => a - b);
    const share = (time) => Math.min(1, Math.max(0, time / LENGTH));
    story.end = LENGTH;
    story.fence = (fence) => `#${fences.indexOf(fence) + 1}`;
    // A crash and a pause are seen where they happen.
    story.faults = story.faults.filter(({ text }) => text.includes("clock"));
    story.scale = { gaps: [], pace: 1 / LENGTH, place: share, time: (place) => place * LENGTH };
    return story;
}
