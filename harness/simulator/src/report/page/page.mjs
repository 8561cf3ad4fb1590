// The page around the picture: what was run, the steps in words, and ways to move and zoom.

import { PIPE_DELAY, headlineOf, nameOf, read, steps, timeOf } from "./history.mjs";
import { COLOURS, STYLE, draw, gutterOf } from "./timeline.mjs";

const $ = (id) => document.getElementById(id);
const element = (name, textContent) => Object.assign(document.createElement(name), { textContent });
/** The history on display (`report`), and the result of `read` for it (`story`). */
let report, story;

const root = document.documentElement;
for (const [name, [day, night]] of Object.entries(COLOURS)) root.style.setProperty(`--${name}`, `light-dark(${day}, ${night})`);
document.head.append(Object.assign(document.createElement("style"), { textContent: STYLE }));

// The picture. `#wide` is as wide as the whole run, and the browser scrolls it. Only the visible
// part is drawn: `from` and `to` are its ends, as places between 0 and 1.
const stage = $("stage");
const items = () => $("steps").querySelector("ol");
let gutter = 0, from = 0, to = 1, here = -1, list = [];
const plot = () => Math.max(80, stage.clientWidth - gutter);
const whole = () => plot() / (to - from);
const view = () => ({ width: plot() + gutter, from, to, details: $("details").checked });
function paint() {
  $("picture").style.width = `${plot() + gutter}px`;
  $("picture").innerHTML = draw(story, { ...view(), cursor: list[here]?.time });
}
function moveTo(begin, end) {
  const length = Math.min(1, Math.max(1 / 5_000, end - begin));
  from = Math.min(1 - length, Math.max(0, begin));
  to = from + length;
  $("wide").style.width = `${whole() + gutter}px`;
  stage.scrollLeft = from * whole();
  paint();
}
/** Zooms around the point at the fraction `part` of the visible width. */
function zoomBy(factor, part = 0.5) {
  const length = (to - from) / factor, middle = from + (to - from) * part;
  moveTo(middle - length * part, middle + length * (1 - part));
}
stage.addEventListener("scroll", () => {
  const begin = stage.scrollLeft / whole();
  // Ignore a difference of up to one pixel, because the browser rounds the scroll position.
  if (Math.abs(begin - from) * whole() > 1) requestAnimationFrame(() => moveTo(begin, begin + to - from));
});
const all = () => moveTo(0, 1);
function showStory() {
  draw(story);
  const { focus, scale } = story, begin = scale.place(focus.from);
  // On a narrow screen, show only the beginning of the busiest part. Always show a violation's
  // whole range.
  const part = report.violation ? 1 : Math.min(1, plot() / 700);
  moveTo(begin, begin + (scale.place(focus.to) - begin) * part);
  if (report.violation) return select(list.findIndex((step) => step.isViolation));
  const first = items().children[list.findIndex((step) => step.time >= focus.from)];
  if (first) items().scrollTop = first.offsetTop - items().offsetTop;
}

// The steps in words.
function tell() {
  list = steps(story, { details: $("details").checked });
  const buttons = list.map(({ time, who, text, isFinding }, index) => {
    const item = document.createElement("li"), button = document.createElement("button");
    button.append(element("i", timeOf(story, time)), element("b", who === "harness" ? "" : nameOf(story, who)), element("span", text));
    button.className = isFinding ? "bad" : "";
    button.dataset.step = index;
    item.append(button);
    return item;
  });
  items().replaceChildren(...buttons);
}
/** Lists the steps again, and keeps the selection and the scroll position. */
function retell() {
  const topOf = (index) => items().children[index].getBoundingClientRect().top - items().getBoundingClientRect().top;
  const isVisible = (index) => index >= 0 && topOf(index) >= 0 && topOf(index) < items().clientHeight;
  const anchor = isVisible(here) ? here : list.findIndex((_, index) => topOf(index) >= 0);
  const before = list, top = anchor >= 0 ? topOf(anchor) : 0;

  tell();
  mark(nearestStep(before[here]));
  const moved = nearestStep(before[anchor]);
  if (moved >= 0) items().scrollTop += topOf(moved) - top;
  paint();
}
/** Returns the index of a step of an earlier list, or else of the step that follows it. */
function nearestStep(old) {
  if (!old) return -1;
  const isSame = ({ time, who, text }) => time === old.time && who === old.who && (who || text === old.text);
  const matches = [list.findIndex(isSame), list.findIndex(({ time }) => time >= old.time)];
  return matches.find((index) => index >= 0) ?? list.length - 1;
}
function mark(index) {
  items().querySelector(".here")?.classList.remove("here");
  here = index;
  items().children[index]?.firstChild.classList.add("here");
}
/** Marks a step, and scrolls the list and the picture to it. */
function select(index) {
  mark(index);
  const button = items().children[index]?.firstChild;
  // Set `scrollTop`, so that only the list scrolls to the step, and not the whole page.
  const box = items().getBoundingClientRect(), own = button?.getBoundingClientRect();
  if (own && (own.top < box.top || own.bottom > box.bottom)) items().scrollTop += own.top - box.top - (box.height - own.height) / 2;
  const place = story.scale.place(list[index]?.time ?? story.focus.from);
  if (button && (place < from || place > to)) moveTo(place - (to - from) / 2, place + (to - from) / 2);
  else paint();
}

const steppedTo = (by) => select(Math.min(list.length - 1, Math.max(0, here + by)));
const keys = { "+": () => zoomBy(1.5), "=": () => zoomBy(1.5), "-": () => zoomBy(1 / 1.5), 0: all, v: showStory };
Object.assign(keys, { ArrowUp: () => steppedTo(-1), ArrowDown: () => steppedTo(1) });
stage.addEventListener("keydown", (event) => {
  const act = event.ctrlKey || event.metaKey || event.altKey ? undefined : keys[event.key];
  if (!act) return;
  event.preventDefault();
  act();
});
stage.addEventListener(
  "wheel",
  (event) => {
    // Zoom only with Ctrl or Meta. A touchpad also reports a pinch as a wheel event with Ctrl.
    if (!event.ctrlKey && !event.metaKey) return;
    event.preventDefault();
    zoomBy(2 ** (-event.deltaY / 200), Math.min(1, Math.max(0, (event.clientX - stage.getBoundingClientRect().left - gutter) / plot())));
  },
  { passive: false },
);
stage.addEventListener("click", (event) => {
  const number = event.target.closest("[data-event]")?.dataset.event;
  if (number !== undefined) select(list.findLastIndex((step) => step.index >= 0 && step.index <= number));
});
$("steps").addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (button) select(Number(button.dataset.step));
});

const click = (id, act) => $(id).addEventListener("click", act);
click("in", () => zoomBy(1.5));
click("out", () => zoomBy(1 / 1.5));
click("all", all);
click("story", showStory);
$("details").addEventListener("change", retell);
click("theme", () => {
  const { colorScheme } = root.style;
  const isDark = colorScheme ? colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.style.colorScheme = isDark ? "light" : "dark";
});
click("copy", async () => {
  getSelection().selectAllChildren($("replay"));
  if (!navigator.clipboard) return; // The command is selected, ready for Ctrl+C.
  await navigator.clipboard.writeText(report.replay);
  $("copy").textContent = "Copied";
});
click("save", () => {
  const file = new Blob([draw(story, { ...view(), headline: headlineOf(story) })], { type: "image/svg+xml" });
  const link = Object.assign(document.createElement("a"), { href: URL.createObjectURL(file), download: "timeline.svg" });
  link.click();
  URL.revokeObjectURL(link.href);
});

// The legend.
const swatch = (inside) => `<svg class="timeline" width="56" height="20" aria-hidden="true">${inside}</svg>`;
const legend = [
  ['<path class="wait s0" d="M6 10H32"/><circle class="f0" cx="6" cy="10" r="3"/><rect class="f0" x="32" y="1" width="24" height="18" rx="5"/>', "A client waits for the lock, then holds it."],
  ['<rect class="f0" x="2" y="0" width="52" height="12" rx="4"/><rect class="red" x="22" y="14" width="32" height="5"/>', "It relies on the lock, but no majority of nodes keeps its key any more."],
  ['<rect class="meeting" x="6" y="1" width="44" height="18" rx="5"/>', "Two clients hold the same lock at the same time."],
  ['<path class="red" d="M28 14l-4 -7h8z"/>', "The harness has found a further problem at this time."],
  ['<rect class="key f0" x="2" y="4" width="28" height="12" rx="2"/><rect class="kept f1" x="32" y="4" width="22" height="12" rx="2"/>', "A node keeps a client's key. Pale: it keeps the free lock for a client that waits."],
  ['<rect class="down" x="2" y="2" width="52" height="16" rx="4"/>', "A client or a node does not run."],
  ['<path class="message s0" d="M6 2L20 18L34 2"/><circle class="f0" cx="20" cy="17" r="2.2"/><circle class="s0" cx="34" cy="3" r="2.2"/><path class="cross" d="M44 6l8 8m0-8l-8 8"/>', "A message to a node and the reply (a ring is a no); a message that is lost."],
  ['<circle class="f0" cx="16" cy="10" r="5"/><path class="redline" d="M36 5l10 10m0-10l-10 10"/>', "A write under the lock: accepted, or rejected because it came too late."],
];
$("legend").innerHTML = legend.map(([inside, text]) => `<li>${swatch(inside)}<span>${text}</span></li>`).join("");

new ResizeObserver(() => story && moveTo(from, to)).observe(stage);

const counted = (count, what) => `${count} ${what}${count === 1 ? "" : "s"}`;

/** Returns the list item for one kind of problem, with buttons that lead to its occurrences. */
function problemItem({ name, is_warning: isWarning, example, repeats }) {
  // More buttons would push the picture off the screen. The steps list every occurrence.
  const MAX_BUTTONS = 8;
  const times = [example.time_ns, ...repeats].sort((a, b) => a - b);
  const buttons = times.slice(0, MAX_BUTTONS).map((time) => {
    const button = element("button", timeOf(story, time));
    button.addEventListener("click", () => select(list.findIndex((step) => step.isFinding && step.time === time)));
    return button;
  });

  const item = document.createElement("li");
  const kind = ` (${example.invariant}${isWarning ? ", a warning" : ""}), ${counted(times.length, "time")}: `;
  item.append(element("b", name), kind, ...buttons, times.length > MAX_BUTTONS ? "…" : "", element("p", example.story));
  return item;
}

/** Returns the sentences that say what the picture leaves out. */
function omissions() {
  const sentences = [];
  if (report.left_out) sentences.push(`This run is long: ${report.left_out} of its events are not on this page. They are in history.jsonl.`);
  if (story.uncertainOverlaps) {
    const overlaps = `${counted(story.uncertainOverlaps, "overlap")} of up to ${PIPE_DELAY / 1e6} ms`;
    sentences.push(`Not marked: ${overlaps}, which a delay of the clients' reports can explain.`);
  }
  return sentences.join(" ");
}

/** Shows a history, as `timeline_json` in Rust writes it. Can be called again with another one. */
export function show(history) {
  report = history;
  story = read(history);
  gutter = gutterOf(story);
  const { violation } = report;
  document.title = `${report.title} · ${report.tier}`;
  $("what").textContent = `${report.tier} · ${report.title}`;
  $("headline").textContent = headlineOf(story);
  $("headline").className = violation ? "bad" : "";
  const id = Object.assign(document.createElement("b"), { textContent: `${violation?.invariant} ` });
  $("rule").replaceChildren(...(violation ? [id, violation.rule] : []));
  $("facts").textContent = [
    `${counted(report.nodes, "node")}, ${report.majority} of them a majority`,
    counted(report.clients, "client"),
    counted(report.resources, "lock"),
    report.seed && `seed ${report.seed}`,
    report.commit && `commit ${report.commit}`,
  ].filter(Boolean).join(" · ");
  // In a rehearsal, the command's output follows the headline.
  const output = report.proven?.split("\n\n").slice(1).join("\n\n");
  $("output").hidden = !output;
  $("output").lastChild.textContent = output;
  $("replay").textContent = report.replay;
  $("again").hidden = !report.replay;
  $("part").textContent = omissions();
  $("problems").replaceChildren(...(report.problems ?? []).map(problemItem));
  // The headline already describes a single finding.
  $("problems").hidden = story.findings.length < 2;
  $("story").textContent = violation ? "Violation" : "Busiest part";
  $("chart").hidden = $("how").hidden = !report.events.length;

  // Start with details on if the first view then has at most 40 steps.
  const isInFocus = ({ time }) => time >= story.focus.from && time <= story.focus.to;
  $("details").checked = steps(story).filter(isInFocus).length <= 40;
  here = -1;
  tell();
  showStory();
}
