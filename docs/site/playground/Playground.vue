<!-- Five nodes and three clients in the reader's browser: the simulator runs as wasm, the harness's timeline draws what happens. -->
<script setup>
import { computed, onMounted, onUnmounted, ref, shallowRef } from "vue";
import { read } from "../../../harness/simulator/src/report/page/history.mjs";
import { COLOURS, STYLE, draw, gutterOf } from "../../../harness/simulator/src/report/page/timeline.mjs";
import { simulator } from "./simulator.js";

const MS = 1e6;
/** As in `src/lib.rs`. */
const LENGTH = 7_000 * MS;
const NAMES = { c0: "A", c1: "B", c2: "C", n0: "node 1", n1: "node 2", n2: "node 3", n3: "node 4", n4: "node 5", r0: "data" };
const LOCKS = [{ name: "A naive lock", isNaive: true }, { name: "Redlatch", isNaive: false }];

const pause = (client) => ({ target: { client }, kind: "pause", for_us: 2_500_000 });
const crash = (node) => ({ target: { node }, kind: { crash: { keep: "nothing" } }, for_us: 150_000 });
const setAhead = (node) => ({ target: { node }, kind: { jump: { by_us: 2_000_000 } }, for_us: 0 });
const at = (ms, fault) => ({ ...fault, at_us: ms * 1_000 });
const STORIES = [
    { name: "A client is paused", seed: 212, faults: [at(1_200, pause(1))] },
    { name: "Nodes lose their data", seed: 122, faults: [0, 1, 2, 3, 4].map((node) => at(600 + node * 300, crash(node))) },
];
const FAULTS = [
    { name: "Pause client", targets: ["A", "B", "C"], fault: pause },
    { name: "Crash node", targets: [1, 2, 3, 4, 5], fault: crash },
    { name: "Clock +2 s", targets: [1, 2, 3, 4, 5], fault: setAhead },
];

const pictures = ref();
const plan = shallowRef(STORIES[0]);
/** What became of the plan, for each of the locks. */
const runs = shallowRef([]);
const width = ref(0);
const now = ref(0);
const isPlaying = ref(false);
const shown = shallowRef(LOCKS[0]);
let simulate, frame;

/** Time runs evenly, and fences are counted. */
function storyOf(history) {
    for (const fault of history.faults) fault.text = fault.text.replace(/^n\d/, (node) => NAMES[node]);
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
async function run(next) {
    plan.value = next;
    simulate ??= await simulator();
    runs.value = LOCKS.map(({ isNaive }) => storyOf(simulate(next.seed, isNaive, next.faults)));
}
const drawn = computed(() => runs.value.map((story) => width.value && draw(story, { width: width.value, details: false })));
const gutter = computed(() => (runs.value[0] ? gutterOf(runs.value[0]) : 0));

const counted = (count, one, many) => `${count} ${count === 1 ? one : many}`;
/** What has gone wrong so far, and what has not. */
const verdicts = computed(() => runs.value.map(({ meetings, lanes }) => {
    const writes = lanes.r0.accesses.filter((write) => write.at <= now.value);
    const lost = writes.filter((write) => write.lost_update).length, rejected = writes.filter((write) => !write.accepted).length;
    const hadTwo = meetings.some(({ from }) => from <= now.value);
    const facts = [
        hadTwo ? "two holders" : "one holder at a time",
        lost && counted(lost, "update lost", "updates lost"),
        rejected && counted(rejected, "late write rejected", "late writes rejected"),
    ];
    return { isBad: hadTwo || lost > 0, text: facts.filter(Boolean).join(", ") };
}));

function play() {
    cancelAnimationFrame(frame);
    isPlaying.value = true;
    let last = performance.now();
    const advance = (time) => {
        now.value = Math.min(LENGTH, now.value + (time - last) * MS);
        last = time;
        isPlaying.value = now.value < LENGTH;
        if (isPlaying.value) frame = requestAnimationFrame(advance);
    };
    frame = requestAnimationFrame(advance);
}
function stop() {
    cancelAnimationFrame(frame);
    isPlaying.value = false;
}
function toggle() {
    if (isPlaying.value) return stop();
    if (now.value === LENGTH) now.value = 0;
    play();
}
async function tell(story) {
    await run(story);
    now.value = 0;
    play();
}
/** Adds a fault to what has happened so far. After the end, a new run begins with it. */
async function strike(fault) {
    if (now.value === LENGTH) now.value = 1_000 * MS;
    const at_us = Math.round(now.value / 1_000);
    await run({ seed: plan.value.seed, faults: [...plan.value.faults.filter((other) => other.at_us < at_us), { ...fault, at_us }] });
    play();
}

const colours = Object.entries(COLOURS).map(([name, [day, night]]) => `--${name}:light-dark(${day},${night})`).join(";");
const observers = [];
let style;
onMounted(() => {
    style = Object.assign(document.createElement("style"), { textContent: STYLE });
    document.head.append(style);
    observers.push(new ResizeObserver(() => (width.value = pictures.value.firstElementChild.clientWidth)));
    observers.push(new IntersectionObserver(async ([{ isIntersecting }], observer) => {
        if (!isIntersecting) return;
        observer.disconnect();
        await run(plan.value);
        if (matchMedia("(prefers-reduced-motion: reduce)").matches) now.value = LENGTH;
        else play();
    }, { threshold: 0.3 }));
    for (const observer of observers) observer.observe(pictures.value);
});
onUnmounted(() => {
    stop();
    style.remove();
    for (const observer of observers) observer.disconnect();
});
</script>

<template>
    <div class="playground" :style="colours">
        <div class="choices">
            <button v-for="story in STORIES" :key="story.name" :aria-pressed="story === plan" @click="tell(story)">{{ story.name }}</button>
        </div>
        <div class="locks">
            <button v-for="(lock, index) in LOCKS" :key="lock.name" :aria-pressed="lock === shown" @click="shown = lock">
                <b>{{ lock.name }}</b>
                <span :class="verdicts[index]?.isBad ? 'bad' : 'good'">{{ verdicts[index]?.text }}</span>
            </button>
        </div>
        <div ref="pictures" class="pictures">
            <div v-for="(lock, index) in LOCKS" :key="lock.name" :class="{ shown: lock === shown }">
                <div v-html="drawn[index]"></div>
                <div v-show="now < LENGTH" class="future" :style="{ left: `${gutter}px`, transform: `translateX(${(now / LENGTH) * (width - gutter)}px)` }"></div>
            </div>
        </div>
        <div class="time">
            <button :aria-label="isPlaying ? 'Stop' : 'Play'" @click="toggle">
                <svg viewBox="0 0 16 16" width="16" height="16"><path :d="isPlaying ? 'M3 2h4v12H3zM9 2h4v12H9z' : 'M4 2l10 6-10 6z'" /></svg>
            </button>
            <input v-model.number="now" type="range" min="0" :max="LENGTH" step="any" aria-label="Time" @input="stop">
        </div>
        <div class="faults">
            <div v-for="{ name, targets, fault } in FAULTS" :key="name" role="group" :aria-label="name">
                <span>{{ name }}</span>
                <button v-for="(target, index) in targets" :key="target" :aria-label="`${name} ${target}`" @click="strike(fault(index))">{{ target }}</button>
            </div>
        </div>
    </div>
</template>

<style>
.playground {
    margin: 24px 0 48px;
}
.playground button {
    border: 1px solid var(--vp-c-divider);
    border-radius: 8px;
    min-width: 40px;
    padding: 0 12px;
    font-size: 14px;
    line-height: 38px;
    transition: border-color 0.2s;
}
.playground button:hover,
.playground .choices [aria-pressed="true"] {
    border-color: var(--vp-c-brand-1);
    color: var(--vp-c-brand-1);
}
.playground .choices,
.playground .faults,
.playground .faults div {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 8px;
}
.playground .locks,
.playground .pictures {
    display: grid;
    grid-template-columns: repeat(2, minmax(0, 1fr));
    gap: 24px;
}
.playground .locks {
    margin: 24px 0 8px;
}
.playground .pictures {
    min-height: 307px;
}
.playground .locks button {
    border: 0;
    padding: 0;
    line-height: 24px;
    text-align: left;
    color: inherit;
    pointer-events: none;
}
.playground .locks b {
    margin-right: 8px;
    font-size: 16px;
}
.playground .bad {
    color: var(--red);
}
.playground .good {
    color: var(--vp-c-green-1);
}
.playground .pictures > div {
    position: relative;
    overflow: hidden;
    align-self: start;
}
/* What happens if nothing else goes wrong. */
.playground .future {
    position: absolute;
    top: 0;
    bottom: 0;
    width: 100%;
    pointer-events: none;
    border-left: 2px solid var(--ink);
    will-change: transform;
    background: color-mix(in srgb, var(--vp-c-bg) 82%, transparent);
}
.playground .time {
    display: flex;
    align-items: center;
    gap: 12px;
    margin: 12px 0 20px;
}
.playground .time svg {
    margin: 11px auto;
    fill: currentColor;
}
.playground .time input {
    flex: 1;
    accent-color: var(--vp-c-brand-1);
}
.playground .faults {
    gap: 12px 32px;
    font-size: 15px;
}
@media (max-width: 960px) {
    /* One picture at a time. The other is not hidden, because it defines the patterns of both. */
    .playground .pictures {
        grid-template-columns: minmax(0, 1fr);
        gap: 0;
    }
    .playground .pictures > div:not(.shown) {
        height: 0;
    }
    .playground .locks {
        gap: 8px;
    }
    .playground .locks button {
        display: flex;
        flex-direction: column;
        border: 1px solid var(--vp-c-divider);
        padding: 8px 12px;
        line-height: 20px;
        pointer-events: auto;
    }
    .playground .locks span {
        min-height: 40px;
    }
    .playground .locks [aria-pressed="true"] {
        border-color: var(--vp-c-brand-1);
    }
    .playground .faults {
        gap: 8px;
    }
    .playground .faults div {
        gap: 6px;
    }
    .playground .faults span {
        width: 92px;
    }
}
</style>
