// Draws a story, the result of `read` in `history.mjs`, as SVG. Works in browsers and in Node:
// `svg.mjs` is an example.

import { lockOf, nameOf, timeOf } from "./history.mjs";

/**
 * Every colour, as `[light theme, dark theme]`. The clients' six colours, `a0` to `a5`, can be told
 * apart with any kind of colour vision. Red marks what went wrong.
 */
export const COLOURS = {
  page: ["#ffffff", "#14171a"],
  lane: ["#f5f6f8", "#1c2024"],
  ink: ["#1c2126", "#e8ebed"],
  soft: ["#56616b", "#a7b0b8"],
  line: ["#dde1e5", "#30373d"],
  quiet: ["#98a2ab", "#6b767f"],
  red: ["#c40d2e", "#ff6b7a"],
  on: ["#ffffff", "#101418"],
  a0: ["#2b6cb8", "#78a6e4"],
  a1: ["#b35f00", "#efb04c"],
  a2: ["#1a7f5f", "#4cb898"],
  a3: ["#994785", "#d68fc4"],
  a4: ["#17768f", "#7fcbee"],
  a5: ["#716417", "#c6b758"],
};
const CLIENT_COLOURS = 6;

const FONT = 'ui-sans-serif,system-ui,-apple-system,"Segoe UI",Roboto,"Noto Sans",Helvetica,Arial,sans-serif';
const ofClients = [...Array(CLIENT_COLOURS).keys()].map(
  (i) => `.timeline .f${i}{fill:var(--a${i})}.timeline .s${i}{stroke:var(--a${i});fill:none}`,
);
/** The stylesheet of the picture. Colours are variables such as `--ink`. */
export const STYLE = `.timeline{font:12px ${FONT}}
.timeline text{fill:var(--ink)}
.timeline .label{pointer-events:none}
.timeline .page{fill:var(--page)}
.timeline .lane{fill:var(--lane)}
.timeline .name{font-size:13px;font-weight:600;text-anchor:end}
.timeline .row{font-size:10px;text-anchor:end;fill:var(--soft)}
.timeline .tick{font-size:11px;text-anchor:middle;fill:var(--soft)}
.timeline .grid{stroke:var(--line)}
.timeline .gap{fill:var(--page);opacity:.7}
.timeline .on{fill:var(--on);font-weight:600}
.timeline .wait{stroke-width:2;opacity:.6}
.timeline .key{opacity:.8}
.timeline .kept{opacity:.35}
.timeline .message{stroke-width:1.1;opacity:.75}
.timeline .again{stroke-dasharray:4 3}
.timeline .cross{stroke:var(--ink);stroke-width:2;fill:none}
.timeline .down{fill:url(#hatch);stroke:var(--quiet);stroke-dasharray:4 3}
.timeline .hatch{fill:var(--quiet);opacity:.55}
.timeline .fault{fill:var(--quiet);opacity:.4}
.timeline .red{fill:var(--red)}
.timeline .redline{stroke:var(--red);stroke-width:2;fill:none}
.timeline .redtext{fill:var(--red);font-weight:700;font-size:12px}
.timeline .meeting{fill:var(--red);fill-opacity:.16;stroke:var(--red)}
.timeline .future{fill:var(--page);opacity:.55}
.timeline .cursor{stroke:var(--ink);stroke-dasharray:3 3}
.timeline .halo{paint-order:stroke;stroke:var(--page);stroke-width:3px;stroke-linejoin:round}
${ofClients.join("\n")}`;

/** Escapes any text for use as the content of an element or as an attribute's value. */
const escaped = (text) =>
  String(text).replace(/[\p{Cc}\ufffe\uffff]/gu, "\ufffd").replace(/[&<>"']/g, (sign) => `&#${sign.charCodeAt(0)};`);
const round = (place) => Math.round(place * 10) / 10;
function tag(name, attributes, ...children) {
  const given = Object.entries(attributes).filter(([, value]) => value !== undefined);
  const text = given.map(([key, value]) => ` ${key}="${typeof value === "number" ? round(value) : escaped(value)}"`).join("");
  return `<${name}${text}>${children.join("")}</${name}>`;
}
const LETTER = 6.8;
const widthOf = (text) => text.length * LETTER + 10;
const cross = (x, y, kind = "cross", size = 4) =>
  tag("path", { class: kind, d: `M${round(x - size)} ${round(y - size)}l${size * 2} ${size * 2}m0 ${-size * 2}l${-size * 2} ${size * 2}` });

/** Removes the target from a fault's text: `c1: pause` and `node 1: pause` become `pause`. */
const withoutName = (text) => text.replace(/^(?:node )?\S+: /, "");

const HEAD = 36, PAD = 8;
const CLIENT = 36, BAR = 22, ACCESS = 28, KEY = 15, FAULT = 17;
const hueOf = (id) => Number(id.slice(1)) % CLIENT_COLOURS;

/** The stylesheet with the values of its colours, for a picture without a page around it. */
function ownStyle() {
  const [day, night] = [0, 1].map((time) => STYLE.replace(/var\(--(\w+)\)/g, (_, name) => COLOURS[name][time]));
  return `<style>${day}\n@media(prefers-color-scheme:dark){${night}}</style>`;
}

/** Returns the width of the column of names on the left, in pixels. */
export function gutterOf(story) {
  const names = ["faults", ...Object.keys(story.lanes).map((id) => nameOf(story, id))];
  return Math.max(...names.map((name) => name.length)) * 7 + 20 + (story.resources > 1 ? 14 : 0);
}

/**
 * Draws a history as an SVG element.
 *
 * `from` and `to` select the visible part, as places on `story.scale` between 0 and 1. `details`
 * adds the messages. `cursor` is a time to mark with a line. With a `headline`, the SVG includes
 * its own styles; without one, the page around it has to define `COLOURS` and `STYLE`. An element
 * that shows an event has the event's index in `data-event`.
 */
export function draw(story, { width = 960, from = 0, to = 1, details = true, cursor, headline } = {}) {
  const { history } = story;
  const gutter = gutterOf(story), plot = width - gutter - 1;
  const scale = (story.scale ??= scaleOf(story));
  const x = (time) => ((scale.place(time) - from) / (to - from)) * plot;
  const isSeen = (begin, end) => x(end) >= 0 && x(begin) <= plot;
  const time = (at) => timeOf(story, at);
  const stretch = (span) => (span.to > story.to ? `from ${time(span.from)} on` : `${time(span.from)} to ${time(span.to)}`);
  // The layers of the picture. Later layers are painted over earlier ones.
  const lanes = [], arrows = [], bars = [], lines = [], labels = [], marks = [], names = [];

  /**
   * Draws a bar with a tooltip. Its label is the first of `texts` that fits between the time `free`
   * and the bar's end.
   */
  function bar(span, y, height, kind, { texts = [], tip = "", text = "on", corner = 3, free = span.from }) {
    if (!isSeen(span.from, span.to)) return;
    const left = Math.max(x(span.from), -9), right = Math.min(x(span.to), plot + 9);
    const begin = Math.max(x(free), 0), room = Math.min(right, plot) - begin;
    const label = texts.find((text) => widthOf(text) <= room);
    const shade = text === "on" && begin >= x(story.end) ? "" : text;
    if (label) labels.push(tag("text", { class: `label ${shade}`, x: begin + 5, y: y + height / 2 + 4 }, escaped(label)));
    const length = Math.max(right - left, 2);
    const box = { class: kind, x: left, y, width: length, height, rx: Math.min(corner, length / 4) };
    bars.push(tag("g", { "data-event": span.index }, tag("title", {}, escaped(tip)), tag("rect", box)));
  }
  function lane(id, y, height, tip, name = nameOf(story, id)) {
    lanes.push(tag("rect", { class: "lane", x: 0, y, width: plot, height, rx: 3 }));
    const right = gutter - (story.resources > 1 && id[0] === "n" ? 26 : 10);
    names.push(tag("text", { class: "name", x: right, y: y + height / 2 + 4 }, tag("title", {}, escaped(tip)), escaped(name)));
  }
  /**
   * Draws the spans in which a process is paused, down or quarantined, without covering the labels
   * of the keys and locks that it has meanwhile.
   */
  function standstill({ id, leases, down, paused, quarantined }, y, height) {
    const name = nameOf(story, id);
    for (const span of [...paused, ...down]) {
      const held = leases.filter((lease) => lease.from <= span.to && lease.to > span.from).map((lease) => lease.to);
      const texts = id[0] === "c" ? [span.text ? withoutName(span.text) : "down"] : [];
      const tip = `${name} ${span.text ? "does not run" : "is down"}: ${stretch(span)}`;
      bar(span, y, height, "down", { text: "halo", corner: 4, free: Math.max(span.from, ...held), texts, tip });
    }
    for (const span of quarantined) bar(span, y, height, "fault", { tip: `${name} may have lost keys, and does not vote: ${stretch(span)}` });
  }

  let y = HEAD;
  // Leave clients' pauses out of the lane of faults: each is drawn in its client's lane.
  const others = story.faults.filter((fault) => !story.clients.some((client) => client.paused.includes(fault)));
  const rows = rowsOf(unite(others, (story.end - story.from) / 100));
  if (rows.length) {
    lane("faults", y, rows.length * FAULT + 4, "What goes wrong", "faults");
    rows.forEach((row, number) => {
      for (const [place, fault] of row.entries()) {
        const top = y + 2 + number * FAULT, { who, what, from, to } = fault;
        const texts = [who ? `${who}: ${what}` : what, what, who];
        bar(fault, top + 1, FAULT - 2, "fault", { tip: `${texts[0]}: ${stretch(fault)}`, corner: 2 });
        // A label may be longer than its bar, up to the next one.
        const left = Math.max(0, x(from)), right = Math.min(plot, row[place + 1] ? x(row[place + 1].from) : plot);
        const label = isSeen(from, to) && texts.find((text) => widthOf(text) <= right - left);
        if (label) marks.push(tag("text", { x: left + 5, y: top + FAULT - 5 }, escaped(label)));
      }
    });
    y += rows.length * FAULT + 4 + PAD;
  }

  const middle = {};
  for (const client of story.clients) {
    const { id, waits, leases } = client, name = nameOf(story, id), hue = hueOf(id);
    lane(id, y, CLIENT, `${name}: when it waits for the lock, and when it holds it`);
    middle[id] = y + 4 + BAR / 2;
    for (const wait of waits.filter((wait) => isSeen(wait.from, wait.to))) {
      const begin = x(wait.from), end = Math.min(plot + 9, x(Math.min(wait.to, story.end))), at = middle[id];
      const line = tag("path", { class: `wait s${hue}`, d: `M${round(Math.max(begin, -9))} ${at}H${round(end)}` });
      const dot = tag("circle", { class: `f${hue}`, cx: begin, cy: at, r: 3 });
      const tip = `${name} asks for ${lockOf(story, wait.resource)}${wait.isGranted === false ? ", and does not get it" : ""}: ${stretch(wait)}`;
      const failed = wait.isGranted === false ? cross(end, at, `wait s${hue}`, 3) : "";
      arrows.push(tag("g", { "data-event": wait.index }, tag("title", {}, escaped(tip)), line, dot, failed));
    }
    for (const lease of leases) {
      const lock = lockOf(story, lease.resource).replace("the ", ""), fence = lease.fence && `fence ${story.fence(lease.fence)}`;
      const texts = fence ? [`${lock}, ${fence}`, fence, lock] : [lock];
      const tip = `${name} holds ${lockOf(story, lease.resource)} (${lease.token}${fence ? `, fence ${lease.fence}` : ""}): ${stretch(lease)}`;
      bar(lease, y + 4, BAR, `f${hue}`, { texts, tip: lease.how ? `${tip}, when it ${lease.how}` : tip, corner: 5 });
      if (lease.unbacked === undefined) continue;
      const alone = { ...lease, from: lease.unbacked };
      bar(alone, y + 4 + BAR + 2, 5, "red", { tip: `${name} relies on the lock, but no majority of nodes keeps its key: ${stretch(alone)}`, corner: 1 });
    }
    standstill(client, y + 1, CLIENT - 2);
    y += CLIENT + 2;
  }
  y += PAD - 2;

  const used = Object.values(story.lanes).filter(({ accesses }) => accesses.length);
  for (const { id, accesses } of used) {
    lane(id, y, ACCESS, `${nameOf(story, id)}: what the lock protects, and who reads and writes it`);
    const seen = accesses.filter(({ at }) => isSeen(at, at)), at = y + ACCESS / 2;
    // Draw labels, and a line from the client to each write, only if few accesses are visible.
    const isSparse = seen.length <= 16;
    // Paint rejected accesses last, so that they are on top.
    const inOrder = [...seen.entries()].sort(([, one], [, other]) => other.accepted - one.accepted);
    for (const [index, access] of inOrder) {
      const { client, fence, accepted, isWrite, lost_update: isLost } = access;
      const place = x(access.at), who = `c${client}`, hue = hueOf(who);
      const did = `${isWrite ? "writes" : "reads"}${fence ? ` with fence ${fence}` : ""}`;
      const tip = `${nameOf(story, who)} ${did}: ${accepted ? "accepted" : "rejected"}${isLost ? ", and an update is lost" : ""}, ${time(access.at)}`;
      const stem = isWrite && isSparse ? [tag("path", { class: accepted ? `message s${hue}` : "redline", d: `M${round(place)} ${middle[who]}V${at}` })] : [];
      const dot = isWrite ? tag("circle", { class: isLost ? "red" : `f${hue}`, cx: place, cy: at, r: 5 }) : tag("circle", { class: `s${hue}`, cx: place, cy: at, r: 3 });
      marks.push(tag("g", { "data-event": access.index }, tag("title", {}, escaped(tip)), ...stem, accepted ? dot : cross(place, at, "redline", 5)));
      const said = isLost ? "update lost" : `${fence ? story.fence(fence) : ""} ${!accepted ? "rejected" : isWrite ? "accepted" : "read"}`.trim();
      const room = (seen[index + 1] ? x(seen[index + 1].at) : plot) - place;
      if (isSparse && widthOf(said) + 8 < room) marks.push(tag("text", { class: accepted && !isLost ? "" : "redtext", x: place + 9, y: at + 4 }, escaped(said)));
    }
    y += ACCESS + 2;
  }
  if (used.length) y += PAD - 2;

  const top = {};
  for (const node of story.nodes) {
    const { id, keys } = node, name = nameOf(story, id), height = story.resources * KEY + 6;
    lane(id, y, height, `${name}: whose key it keeps`);
    top[id] = y + 3;
    for (let resource = 0; resource < story.resources; resource++) {
      const at = y + 3 + resource * KEY;
      if (story.resources > 1) names.push(tag("text", { class: "row", x: gutter - 6, y: at + 11 }, `r${resource}`));
      for (const key of keys[resource] ?? []) {
        const who = key.owner.split(".")[0], isKept = key.owner.endsWith("/0");
        const owner = history.names?.[who] ?? key.owner;
        const tip = `${name} ${isKept ? `keeps the key for ${owner.split("/")[0]}, who waits` : `has the key of ${owner}`}: ${stretch(key)}`;
        const texts = isKept ? [`for ${nameOf(story, who)}`] : details ? [key.owner, nameOf(story, who)] : [nameOf(story, who)];
        bar(key, at, KEY - 2, `${isKept ? "kept" : "key"} f${hueOf(who)}`, { texts, tip, text: isKept ? "" : "on", corner: 2 });
      }
    }
    standstill(node, y + 1, height - 2);
    y += height + 2;
  }
  const bottom = y;

  for (const message of details ? story.messages : []) {
    const { client, node, asked, token, sent, executed, heard, lost, answered, copy } = message;
    const ends = Math.max(executed ?? sent, heard ?? sent, lost ?? sent);
    if (!isSeen(sent, ends) || !(client in middle) || !(node in top)) continue;
    const hue = hueOf(client), start = [x(sent), middle[client]];
    // A message that is lost immediately, or is still in flight, has no arrival time. Use the
    // median latency for the length of its line.
    const usual = Math.max(x(sent + story.usual) - x(sent), 8);
    const arrive = executed ? [x(executed), top[node]] : lost > sent ? [x(lost), top[node]] : [start[0] + usual / 2, (start[1] + top[node]) / 2];
    const line = ([x1, y1], [x2, y2]) => tag("path", { class: `message s${hue}${copy ? " again" : ""}`, d: `M${round(x1)} ${round(y1)}L${round(x2)} ${round(y2)}` });
    const dot = ([cx, cy], isYes) => tag("circle", { class: isYes ? `f${hue}` : `s${hue}`, cx, cy, r: 2.2 });
    const parts = [line(start, arrive)];
    if (!executed) parts.push(lost ? cross(...arrive) : "");
    else {
      const isYes = answered === "accepted";
      const back = heard ? [x(heard), middle[client]] : lost > executed ? [x(lost), middle[client]] : [arrive[0] + usual / 2, (middle[client] + top[node]) / 2];
      parts.push(dot(arrive, true), line(arrive, back), heard ? dot(back, isYes) : lost ? cross(...back) : "");
    }
    const became = !executed ? (lost ? "lost" : "under way") : `${answered} at ${time(executed)}${heard ? `, heard at ${time(heard)}` : lost ? ", the reply is lost" : ""}`;
    const tip = `${nameOf(story, client)} sends ${asked} ${token} to ${nameOf(story, node)} at ${time(sent)}: ${became}`;
    arrows.push(tag("g", { "data-event": message.index }, tag("title", {}, escaped(tip)), ...parts));
  }

  // Mark overlapping holders, the violation and the other findings.
  const flags = [];
  for (const { from: begin, to: end, holders, resource } of story.meetings.filter((meeting) => isSeen(meeting.from, meeting.to))) {
    const names = [...new Set(holders.map(({ client }) => nameOf(story, client)))];
    const tip = `${names.join(" and ")} hold ${lockOf(story, resource)} at the same time: ${stretch({ from: begin, to: end })}`;
    const frames = holders.map(({ client, from, to }) => {
      const left = x(Math.max(begin, from)), right = x(Math.min(end, to));
      return tag("rect", { class: "meeting", x: left, y: middle[client] - BAR / 2 - 4, width: Math.max(3, right - left), height: CLIENT, rx: 5 });
    });
    const places = holders.map(({ client }) => middle[client]);
    const link = tag("path", { class: "redline", d: `M${round(x(begin))} ${Math.min(...places)}V${Math.max(...places)}` });
    arrows.push(tag("g", { "data-event": holders[1].index }, tag("title", {}, escaped(tip)), ...frames, link));
    flags.push([x(begin), "two holders"]);
  }
  const { violation } = history;
  if (violation && isSeen(violation.time_ns, violation.time_ns)) {
    const place = x(violation.time_ns);
    lines.push(tag("path", { class: "redline", d: `M${round(place)} 6V${bottom}` }));
    flags.push([place, violation.invariant]);
  }
  for (const { time: at, name, isViolation } of story.findings) {
    // The page of a long run may lack the part with this finding.
    if (isViolation || at < story.from || at > story.to || !isSeen(at, at)) continue;
    const pointer = tag("path", { class: "red", d: `M${round(x(at))} ${HEAD + 2}l-4 -7h8z` });
    marks.push(tag("g", { class: "finding" }, tag("title", {}, escaped(`${name}: ${time(at)}`)), pointer));
    flags.push([x(at), name]);
  }
  const taken = [];
  for (const [place, text] of flags) {
    const left = Math.min(Math.max(place + 5, 0), plot - widthOf(text) - 6), right = left + widthOf(text);
    const begin = place + 5 > left ? place - widthOf(text) - 2 : left;
    if (taken.some(([from, to]) => from < right && begin < to)) continue;
    taken.push([begin, right]);
    marks.push(tag("text", { class: "redtext", x: begin, y: 13 }, escaped(text)));
  }
  if (cursor !== undefined) lines.push(tag("path", { class: "cursor", d: `M${round(x(cursor))} ${HEAD - 4}V${bottom}` }));
  // Fade the time after the end of the history.
  const future = tag("rect", { class: "future", x: Math.max(0, x(story.end)), y: HEAD, width: Math.max(0, plot - x(story.end)), height: bottom - HEAD });

  const hatch = tag("pattern", { id: "hatch", width: 7, height: 7, patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)" }, tag("rect", { class: "hatch", width: 2.5, height: 7 }));
  const hole = tag("clipPath", { id: "plot" }, tag("rect", { x: 0, y: 0, width: plot, height: bottom }));
  const { grid, times } = ticks(story, { x, plot, bottom, from, to });
  const inside = [...lanes, ...grid, ...arrows, ...bars, future, ...lines, ...times, ...labels, ...marks];
  const margin = headline === undefined ? 0 : 12;
  const whole = { width: width + 2 * margin, height: bottom + 2 * margin };
  const alone = margin ? [tag("title", {}, escaped(headline)), ownStyle(), tag("rect", { class: "page", x: -margin, y: -margin, ...whole, rx: 8 })] : [];
  const viewBox = [-margin, -margin, whole.width, whole.height].map(round).join(" ");
  return tag(
    "svg",
    { class: "timeline", xmlns: "http://www.w3.org/2000/svg", ...whole, viewBox },
    ...alone,
    tag("defs", {}, hatch, hole),
    tag("g", { transform: `translate(${gutter} 0)`, "clip-path": "url(#plot)" }, ...inside),
    ...names,
  );
}

/**
 * Merges faults with the same description whose starts and ends are less than `apart` from each
 * other, as in `n0, n1: crash`.
 */
function unite(faults, apart) {
  const isNear = (one, other) => one === other || Math.abs(one - other) < apart;
  const united = [];
  for (const fault of faults) {
    const what = withoutName(fault.text), who = fault.text.slice(0, -what.length - 2);
    const same = united.find((other) => other.what === what && isNear(other.from, fault.from) && isNear(other.to, fault.to));
    if (same) same.who += `, ${who}`;
    else united.push({ ...fault, who, what });
  }
  return united;
}

/** Distributes faults over rows, so that the faults in a row do not overlap. */
function rowsOf(faults) {
  const rows = [];
  for (const fault of faults) {
    const row = rows.find((row) => row.at(-1).to < fault.from);
    if (row) row.push(fault);
    else rows.push([fault]);
  }
  return rows;
}

/** Returns the grid and the time labels along the top, and marks the gaps that are compressed. */
function ticks(story, { x, plot, bottom, from, to }) {
  const APART = 76;
  const { scale, isSteps } = story;
  const unit = isSteps ? 1e6 : 1e3;
  const least = (APART / plot) * (to - from) / scale.pace;
  let step = unit;
  for (let i = 0; step < least; i++) step = unit * 10 ** Math.floor(i / 3) * [1, 2, 5][i % 3];
  const digits = Math.min(3, Math.max(0, 6 - Math.floor(Math.log10(step))));
  const grid = [], times = [], taken = [];
  /** Adds a time label, if it is visible and not too close to another label. */
  function label(place, text) {
    const half = widthOf(text) / 2 - 6;
    if (place < half || place > plot - half || taken.some((other) => Math.abs(other - place) < APART - 1)) return;
    taken.push(place);
    times.push(tag("text", { class: "tick halo", x: place, y: 29 }, text));
  }
  for (const gap of scale.gaps) {
    const left = x(gap.from), right = x(gap.to);
    if (right < 0 || left > plot) continue;
    grid.push(tag("rect", { class: "gap", x: left, y: HEAD, width: right - left, height: bottom - HEAD }));
    const length = (gap.to - gap.from) / 1e6;
    label((left + right) / 2, `⋯ ${length < 10_000 ? `${Math.round(length)} ms` : `${Math.round(length / 1e3)} s`} ⋯`);
  }
  const last = scale.time(to);
  for (let at = Math.ceil(scale.time(from) / step) * step; at <= last; at += step) {
    const gap = scale.gaps.find((gap) => gap.from < at && at < gap.to);
    if (gap) {
      at = Math.max(at, Math.ceil(gap.to / step) * step - step);
      continue;
    }
    grid.push(tag("path", { class: "grid", d: `M${round(x(at))} ${HEAD - 3}V${bottom}` }));
    label(x(at), isSteps ? timeOf(story, at) : step >= 1e9 ? `${at / 1e9} s` : `${(at / 1e6).toFixed(digits)} ms`);
  }
  return { grid, times };
}

/**
 * Returns the scale that maps times to places between 0 and 1, and back. It compresses long gaps in
 * which nothing happens.
 */
function scaleOf(story) {
  const SHARE = 0.05, MAX_GAPS = 10, STANDS_OUT = 15;
  const { begin: from, to, history, leases, isSteps, messages } = story;
  const times = [...history.events.map((event) => event.time_ns), ...leases.map((lease) => lease.to), to];
  const sorted = [...new Set(times)].filter((time) => time > from && time <= to).sort((a, b) => a - b);
  const all = sorted.map((time, index) => ({ from: sorted[index - 1] ?? from, to: time, length: time - (sorted[index - 1] ?? from) }));
  let rest = to - from;
  const gaps = [];
  for (const gap of [...all].sort((a, b) => b.length - a.length).slice(0, isSteps ? 0 : MAX_GAPS)) {
    const usual = (rest - gap.length) / Math.max(1, all.length - gaps.length - 1);
    if (gap.length < usual * STANDS_OUT || gap.length < rest * SHARE * 2) break;
    gaps.push(gap);
    rest -= gap.length;
  }
  gaps.sort((a, b) => a.from - b.from);
  const pace = (1 - gaps.length * SHARE) / Math.max(rest, 1);
  const knots = [[from, 0]];
  for (const gap of gaps) {
    const [last, place] = knots.at(-1), begin = place + (gap.from - last) * pace;
    knots.push([gap.from, begin], [gap.to, begin + SHARE]);
  }
  knots.push([to, 1]);
  const convert = (value, one, other) => {
    let next = 1;
    while (next < knots.length - 1 && knots[next][one] < value) next++;
    const [begin, end] = [knots[next - 1], knots[next]];
    const part = (value - begin[one]) / (end[one] - begin[one] || 1);
    return begin[other] + Math.min(1, Math.max(0, part)) * (end[other] - begin[other]);
  };
  const taken = messages.filter((message) => message.executed).map((message) => message.executed - message.sent).sort((a, b) => a - b);
  story.usual = taken[Math.floor(taken.length / 2)] ?? (to - from) / 40;
  return { gaps, pace, place: (time) => convert(time, 0, 1), time: (place) => convert(place, 1, 0) };
}
