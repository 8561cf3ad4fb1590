<!-- Five nodes and three clients in the reader's browser: the simulator runs as wasm, the harness's timeline draws what happens. -->
<script setup>
import { withBase } from "vitepress";
import { computed, onMounted, onUnmounted, ref, shallowRef } from "vue";
import { COLOURS, STYLE, draw, gutterOf } from "../../../harness/simulator/src/report/page/timeline.mjs";
import { simulator } from "./simulator.js";
import { FAULTS, LENGTH, MS, STORIES, storyOf } from "./stories.js";
import { verdictOf } from "./verdict.js";

const LEGEND = [
    ['<path class="wait s0" d="M4 9H18"/><circle class="f0" cx="4" cy="9" r="3"/><rect class="f0" x="18" y="1" width="18" height="16" rx="4"/>', "A client waits, then holds the lock"],
    ['<rect class="key f0" y="3" width="18" height="12" rx="2"/><rect class="kept f1" x="20" y="3" width="16" height="12" rx="2"/>', "A node has its key; pale: for a waiter"],
    ['<rect class="down" x="1" y="1" width="34" height="16" rx="4"/>', "Paused, or down"],
    ['<rect class="fault" y="1" width="36" height="16" rx="3"/>', "A clock fault, or a node in quarantine"],
    ['<circle class="f0" cx="18" cy="9" r="5"/>', "A write"],
    ['<circle class="red" cx="8" cy="9" r="5"/><path class="redline" d="M22 4l10 10m0-10l-10 10"/>', "A lost update; a rejected write"],
    ['<rect class="f0" width="36" height="11" rx="3"/><rect class="red" x="14" y="13" width="22" height="5"/>', "No majority has the holder's key"],
    ['<rect class="meeting" x="1" y="1" width="34" height="16" rx="4"/>', "Two holders"],
];

const pictures = ref();
const plan = shallowRef(STORIES[0]);
const isGuarded = ref(false);
const locks = computed(() => [
    { name: "A naive lock", isNaive: true, isGuarded: false },
    { name: "Redlatch", isNaive: false, isGuarded: isGuarded.value },
]);
/** The index of the lock whose picture a narrow screen shows. */
const shown = ref(0);
const width = ref(0);
const now = ref(0);
const isPlaying = ref(false);
/** Unset until the module has loaded. */
const simulate = shallowRef();
const hasFailed = ref(false);
let frame;

/** What became of the plan, for each of the locks. */
const runs = computed(() => (simulate.value ? locks.value.map((lock) => storyOf(simulate.value(plan.value, lock))) : []));
const drawn = computed(() => runs.value.map((story) => width.value && draw(story, { width: width.value, details: false })));
const gutter = computed(() => (runs.value[0] ? gutterOf(runs.value[0]) : 0));
const verdicts = computed(() => runs.value.map((story, index) => verdictOf(story, locks.value[index], now.value)));

async function load() {
    try {
        simulate.value = await simulator();
    } catch {
        hasFailed.value = true;
        return;
    }
    playFrom(0);
}
/** With reduced motion, shows the end at once. */
function playFrom(time) {
    stop();
    const isStill = matchMedia("(prefers-reduced-motion: reduce)").matches;
    now.value = isStill ? LENGTH : time;
    if (!isStill) play();
}
function play() {
    cancelAnimationFrame(frame);
    isPlaying.value = true;
    let last = performance.now();
    const advance = (time) => {
        // The first frame's time can lie before the call of `play`.
        now.value = Math.min(LENGTH, now.value + Math.max(0, time - last) * MS);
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
function tell(story) {
    plan.value = story;
    playFrom(0);
}
/**
 * Adds a fault at the slider's position. A stopped run stays there, so that several faults can
 * strike together. After the end, the fault strikes at 1 s, and the run is replayed from there.
 */
function strike(fault) {
    const hasEnded = now.value === LENGTH;
    const at = hasEnded ? 1_000 * MS : now.value;
    plan.value = { seed: plan.value.seed, faults: [...plan.value.faults, { ...fault, at_us: Math.round(at / 1_000) }] };
    if (hasEnded) playFrom(at);
}

const colours = Object.entries(COLOURS).map(([name, [day, night]]) => `--${name}:light-dark(${day},${night})`).join(";");
const observers = [];
let style;
onMounted(() => {
    style = Object.assign(document.createElement("style"), { textContent: STYLE });
    document.head.append(style);
    observers.push(new ResizeObserver(() => (width.value = pictures.value.firstElementChild.clientWidth)));
    observers.push(new IntersectionObserver(([{ isIntersecting }], observer) => {
        if (!isIntersecting) return;
        observer.disconnect();
        load();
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
        <p v-if="hasFailed" class="bad" role="alert">The simulator did not load. It needs WebAssembly. Reload the page to try again.</p>
        <fieldset class="choices" :disabled="!simulate">
            <button v-for="story in STORIES" :key="story.name" :aria-pressed="story === plan" @click="tell(story)">{{ story.name }}</button>
            <label><input v-model="isGuarded" type="checkbox" role="switch"> Redlatch's restart guard (off by default)</label>
        </fieldset>
        <div class="locks">
            <button v-for="(lock, index) in locks" :key="lock.name" :aria-pressed="index === shown" @click="shown = index">
                <b>{{ lock.name }}</b>
                <span class="verdict">
                    <span v-for="({ text, isBad }, place) in verdicts[index]?.facts" :key="place" :class="isBad ? 'bad' : 'good'">{{ place ? ", " : "" }}{{ text }}</span>
                </span>
            </button>
        </div>
        <div ref="pictures" class="pictures">
            <div v-for="(lock, index) in locks" :key="lock.name" :class="{ shown: index === shown }">
                <div v-html="drawn[index]"></div>
                <div v-show="now < LENGTH" class="future" :style="{ left: `${gutter}px`, transform: `translateX(${(now / LENGTH) * (width - gutter)}px)` }"></div>
            </div>
        </div>
        <div class="reasons">
            <p v-for="({ reason }, index) in verdicts" :key="index" :class="{ shown: index === shown }">
                <template v-if="reason">{{ reason.cause }} <a :href="withBase(reason.remedy.link)">{{ reason.remedy.text }}</a>.</template>
            </p>
        </div>
        <fieldset class="time" :disabled="!simulate">
            <button :aria-label="isPlaying ? 'Stop' : 'Play'" @click="toggle">
                <svg viewBox="0 0 16 16" width="16" height="16"><path :d="isPlaying ? 'M3 2h4v12H3zM9 2h4v12H9z' : 'M4 2l10 6-10 6z'" /></svg>
            </button>
            <input v-model.number="now" type="range" min="0" :max="LENGTH" step="any" aria-label="Time" @input="stop">
            <span>{{ (now / MS / 1_000).toFixed(1) }} s</span>
        </fieldset>
        <fieldset class="faults" :disabled="!simulate">
            <div v-for="{ name, targets, fault } in FAULTS" :key="name" role="group" :aria-label="name">
                <span>{{ name }}</span>
                <button v-for="(target, index) in targets" :key="target" :aria-label="`${name} ${target}`" @click="strike(fault(index))">{{ target }}</button>
            </div>
        </fieldset>
        <ul class="legend" aria-label="Legend">
            <li v-for="[shapes, text] in LEGEND" :key="text">
                <svg class="timeline" width="36" height="18" aria-hidden="true" v-html="shapes"></svg>{{ text }}
            </li>
        </ul>
        <p class="terms">
            Redlatch has its defaults, and renews its lock as <code>using</code> does. The ttl is 1.5 s. A crashed node loses its
            data. Redlatch's holders <a :href="withBase('/using.html#claim-a-row')">claim the data</a> with their fence before they read.
        </p>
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
.playground fieldset {
    min-width: 0;
    border: 0;
}
.playground fieldset:disabled {
    opacity: 0.5;
}
.playground label {
    display: flex;
    align-items: center;
    gap: 6px;
    margin-left: auto;
    font-size: 14px;
    line-height: 38px;
}
.playground button:enabled:hover,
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
.playground .pictures,
.playground .reasons {
    display: grid;
    grid-template-columns: repeat(2, minmax(0, 1fr));
    gap: 24px;
}
.playground .locks {
    margin: 24px 0 8px;
}
/* It has room for a row of clock faults, so that the buttons below do not move between clicks. */
.playground .pictures {
    min-height: 336px;
}
/* It has room for a sentence, so that the buttons below do not move when one appears. */
.playground .reasons {
    min-height: 48px;
}
.playground .reasons p {
    margin: 8px 0 0;
    font-size: 14px;
    line-height: 20px;
}
.playground .legend {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(280px, 1fr));
    gap: 4px 8px;
    margin: 24px 0 12px;
    padding: 0;
}
.playground .legend li {
    display: flex;
    align-items: center;
    gap: 8px;
}
.playground .legend li,
.playground .terms {
    margin: 0;
    font-size: 13px;
    line-height: 22px;
    color: var(--vp-c-text-2);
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
.playground .time span {
    font-size: 14px;
    font-variant-numeric: tabular-nums;
}
.playground .time input {
    flex: 1;
}
.playground input {
    accent-color: var(--vp-c-brand-1);
}
.playground .faults {
    gap: 12px 32px;
    font-size: 15px;
}
@media (max-width: 960px) {
    /* One picture at a time. The other is not hidden, because it defines the patterns of both. */
    .playground .pictures,
    .playground .reasons {
        grid-template-columns: minmax(0, 1fr);
        gap: 0;
    }
    .playground .reasons {
        min-height: 88px;
    }
    .playground .reasons p:not(.shown) {
        display: none;
    }
    .playground label {
        margin-left: 0;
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
    .playground .verdict {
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
        width: 100px;
    }
}
</style>
