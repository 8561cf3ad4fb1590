// Turns the events of a history into what a picture shows: who held a lock from when to when, and
// what the nodes kept.
//
// A history is `{ events, nodes, clients, resources, majority }`. Events are those of
// `history.jsonl`. The optional fields are `faults`, `violation`, `problems`, `names` (such as
// `{ c0: "worker A" }`) and the others that `page.rs` writes.

/** Times from here on mean "never". */
const NEVER = 1e18;
/** The model checker counts steps instead of time. Each step adds this much to `time_ns`. */
const STEP = 1e6;
/** How late a live run may record a lease, because it reads the client's reports from a pipe. */
export const PIPE_DELAY = 20e6;

/**
 * Returns how far a clock has jumped, given its previous state `clock` and its offset `ahead` from
 * true time at `now`. Drift does not count as a jump.
 */
const jumpOf = (clock, now, ahead) => ahead - clock.ahead - ((now - clock.since) * clock.ppm) / 1e6;

/**
 * Converts a history to the *story* that `draw` and `steps` take: the waits, leases, keys and
 * faults as spans of time.
 */
export function read(history) {
  const lanes = {}, messages = new Map(), faults = [], leases = [];
  const lane = (id) =>
    (lanes[id] ??= { id, waits: [], leases: [], keys: [], down: [], paused: [], quarantined: [], accesses: [] });
  for (const [kind, count] of [["c", history.clients], ["n", history.nodes], ["r", history.resources]]) {
    for (let i = 0; i < (count ?? 0); i++) lane(kind + i);
  }

  const end = (span, now) => {
    if (span && span.to > now) span.to = now;
  };
  const endWait = (at, now, isGranted) => {
    const wait = at.waits.at(-1);
    if (!wait || wait.to !== Infinity) return undefined;
    return Object.assign(wait, { to: now, isGranted });
  };
  const endLease = (at, now, how) => {
    const lease = at.leases.at(-1);
    if (!lease?.isOpen) return;
    lease.isOpen = false;
    lease.how = lease.to <= now ? "expires" : how;
    end(lease, now);
  };
  const message = (number, changes) => Object.assign(messages.get(number) ?? {}, changes);

  const take = {
    acquire(at, now, { resource }, index) {
      endLease(at, now, "ends");
      at.waits.push({ from: now, to: Infinity, resource, index });
    },
    granted(at, now, { token, fence, until }, index) {
      endLease(at, now, "ends");
      const wait = endWait(at, now, true);
      const lease = { from: now, to: until, asked: wait?.from ?? now, resource: wait?.resource ?? 0, isOpen: true };
      Object.assign(lease, { client: at.id, isShared: at.isReader, token, fence, index });
      at.leases.push(lease);
      leases.push(lease);
    },
    extended(at, _now, { until }) {
      if (at.leases.at(-1)?.isOpen) at.leases.at(-1).to = until;
    },
    failed: (at, now) => endWait(at, now, false),
    hung: (at, now) => endWait(at, now, false),
    reader: (at) => Object.assign(at, { isReader: true }),
    lost: (at, now) => endLease(at, now, "is lost"),
    release(at, now) {
      endWait(at, now, false);
      endLease(at, now, "is released");
    },
    crashed(at, now, _, index) {
      endWait(at, now, false);
      endLease(at, now, "ends with the client");
      at.down.push({ from: now, to: Infinity, index });
    },
    restarted(at, now) {
      // Crashes can overlap. A node records a restart for each, and a client only one for all.
      const open = at.down.filter((span) => span.to > now);
      for (const span of at.id[0] === "n" ? open.slice(0, 1) : open) end(span, now);
      at.restarted = now;
    },
    sent(at, now, event, index) {
      messages.set(event.message, { ...event, client: at.id, node: `n${event.node}`, sent: now, index });
    },
    executed(at, now, { message: number, answered }) {
      message(number, { executed: now, answered });
      if (answered === "accepted") at.restarted = undefined;
    },
    answer: (_, now, event) => message(event.message, { heard: now }),
    dropped: (_, now, event) => message(event.message, { lost: now }),
    key(at, now, { resource, owner, until }, index) {
      const keys = (at.keys[resource] ??= []);
      const key = keys.at(-1), to = until || NEVER;
      if (key?.to > now && key.owner === owner) return void (key.to = to);
      end(key, now);
      if (owner) keys.push({ from: now, to, owner, index });
    },
    quarantined(at, now, { until }, index) {
      const last = at.quarantined.at(-1);
      if (last?.to >= now) return void (last.to = until);
      // Start the span at the restart, if there was one: the event is only recorded when the first
      // request reaches the node, but the node has not voted since it restarted.
      at.quarantined.push({ from: at.restarted ?? now, to: until, index });
      at.restarted = undefined;
    },
    // A clock has jumped or changed its rate. Move the end of each lease, quarantine and key that
    // this clock measures to the true time at which the clock will now reach that end.
    clock(at, now, { ahead, ppm }) {
      const old = at.clock ?? { since: now, ahead, ppm };
      const jump = jumpOf(old, now, ahead);
      const ends = [at.leases.at(-1)?.isOpen && at.leases.at(-1), at.quarantined.at(-1), ...at.keys.map((keys) => keys?.at(-1))];
      for (const span of ends.filter((span) => span?.to > now && span.to < NEVER)) {
        const left = Math.max(0, (span.to - now) * (1 + old.ppm / 1e6) - jump), pace = 1 + ppm / 1e6;
        span.to = pace > 0 ? now + left / pace : left && NEVER;
      }
      at.clock = { since: now, ahead, ppm };
    },
    fault_began(_at, now, { fault: number }, index) {
      const { text = `fault ${number}`, who = [], effect } = history.faults?.[number] ?? {};
      const fault = { number, text, from: now, to: effect === "moment" ? now : Infinity, index };
      faults.push(fault);
      if (effect === "stops") for (const id of who) lane(id).paused.push(fault);
    },
    fault_ended(_, now, { fault: number }) {
      end(faults.findLast((fault) => fault.number === number), now);
    },
    read: (at, now, event, index) => at.accesses.push({ ...event, at: now, index }),
    written: (at, now, event, index) => at.accesses.push({ ...event, at: now, index, isWrite: true }),
  };
  for (const [index, event] of history.events.entries()) {
    take[event.f]?.(lane(event.process), event.time_ns, event, index);
  }

  const of = (kind) =>
    Object.values(lanes).filter(({ id }) => id[0] === kind).sort((a, b) => a.id.slice(1) - b.id.slice(1));
  const { events, standing = 0, violation } = history;
  const story = { history, lanes, leases, faults, messages: [...messages.values()], clients: of("c"), nodes: of("n") };
  story.resources = Math.max(1, of("r").length);
  story.from = events[standing]?.time_ns ?? 0;
  story.end = Math.max(events.at(-1)?.time_ns ?? 0, violation?.time_ns ?? 0, story.from + 1);
  // Leave a margin, so that the first event is not drawn at the left edge.
  story.begin = story.from - (story.end - story.from) / 40;
  story.isSteps = history.axis === "steps" || !events.length;
  for (const lease of leases) {
    if (lease.isOpen && lease.to <= story.end) lease.how = "expires";
    lease.unbacked = unbacked(story, lease);
  }
  story.findings = findings(history);
  const overlaps = meetings(leases);
  story.meetings = overlaps.filter((meeting) => isCertain(story, meeting));
  story.uncertainOverlaps = overlaps.length - story.meetings.length;
  story.focus = focus(story);
  story.to = Math.max(story.end, story.focus.to);
  story.fence = shortener([...leases, ...of("r").flatMap(({ accesses }) => accesses)].map(({ fence }) => fence));
  return story;
}

/**
 * Returns the time from which no majority of nodes backs a lease that its client still relies on;
 * `undefined` if there is no such time.
 */
function unbacked({ history, lanes, nodes }, { resource, token, isShared, from, to }) {
  // Live nodes are read every few milliseconds, so their keys appear late in the history.
  const LATE = 2 * STEP;
  if (!history.majority || !nodes.length) return undefined;
  // A history names only one of the readers that share a key.
  const isOwn = ({ owner }) => owner === token || (isShared && lanes[owner.split(".")[0]]?.isReader);
  const backs = nodes.map((node) => [
    ...(node.keys[resource] ?? []).filter(isOwn),
    // A node that does not vote gives the lock to no other client.
    ...node.quarantined,
    ...(history.guarded ? node.down : []),
  ]);
  const isBacked = (time) =>
    backs.filter((spans) => spans.some((span) => span.from <= time && time < span.to)).length >= history.majority;
  const ends = backs.flat().map((span) => Math.min(span.to, to)).filter((end) => end > from && isBacked(end - 1));
  const last = Math.max(from, ...ends);
  return to - last > LATE ? last : undefined;
}

/** Returns the periods in which a lock had conflicting holders, each with those holders' leases. */
function meetings(leases) {
  const pairs = [];
  for (const [index, one] of leases.entries()) {
    for (const other of leases.slice(0, index)) {
      const from = Math.max(one.from, other.from), to = Math.min(one.to, other.to);
      if (one.client === other.client || one.resource !== other.resource || from >= to) continue;
      if (one.isShared && other.isShared) continue;
      pairs.push({ resource: one.resource, from, to, holders: [other, one] });
    }
  }
  const found = [];
  for (const pair of pairs.sort((a, b) => a.from - b.from)) {
    const last = found.findLast((meeting) => meeting.resource === pair.resource);
    if (!last || pair.from > last.to) {
      found.push(pair);
      continue;
    }
    last.to = Math.max(last.to, pair.to);
    last.holders = [...new Set([...last.holders, ...pair.holders])];
  }
  return found;
}

/**
 * Returns each occurrence of each problem. `isViolation` marks the one that the page opens with.
 *
 * @returns {{
 *   time: number, name: string, invariant: string, text: string, isViolation: boolean
 * }[]}
 */
function findings({ violation, problems = [] }) {
  const found = problems.flatMap(({ name, example, repeats }) => {
    const { invariant, time_ns, story } = example;
    const again = repeats.map((time) => ({ time, name, invariant, text: `${name}, again`, isViolation: false }));
    return [{ time: time_ns, name, invariant, text: `${name}: ${story}`, isViolation: false }, ...again];
  });
  if (!violation) return found;

  const { invariant, time_ns: time, story: text } = violation;
  const own = found.find((finding) => finding.time === time && finding.invariant === invariant);
  return [...found.filter((finding) => finding !== own), { time, name: invariant, invariant, text, isViolation: true }];
}

/**
 * Returns whether an overlap of holders is real. In a live run, an overlap within `PIPE_DELAY`
 * counts only if the judge has found it too.
 */
function isCertain({ history, findings }, { from, to }) {
  if (history.tier !== "live" || to - from > PIPE_DELAY) return true;
  const confirming = findings.filter(({ invariant, isViolation }) => isViolation || invariant === "I2 mutex");
  return confirming.some(({ time }) => from <= time && time <= to);
}

/**
 * Returns the time range to show first: the violation and what led to it, or else the range in
 * which faults, overlaps and rejected accesses are densest.
 */
function focus({ history, leases, lanes, nodes, faults, meetings, begin, end, isSteps }) {
  const { violation } = history;
  if (!violation) {
    // The number of faults, overlaps and rejected accesses that fit on a screen.
    const MANY = 8;
    const rejected = Object.values(lanes).flatMap((lane) => lane.accesses.filter((access) => !access.accepted));
    const moments = [...faults, ...meetings].map((span) => span.from).concat(rejected.map((access) => access.at)).sort((a, b) => a - b);
    if (moments.length <= MANY) return { from: begin, to: end };
    const lengths = moments.slice(MANY).map((time, index) => time - moments[index]);
    const length = Math.min(...lengths), first = moments[lengths.indexOf(length)];
    return { from: Math.max(begin, first - length / 20), to: Math.min(end, first + length * 1.05) };
  }
  const at = violation.time_ns;
  const own = lanes[`c${violation.client}`]?.leases.findLast((lease) => lease.from <= at);
  const isOn = (span) => span.from <= at && at <= span.to;
  const holders = [own, ...leases.filter(isOn)].filter(Boolean);
  // Finds the latest earlier lease of the resource with the same fence or a larger one.
  const overtaken = ({ resource, from, fence }) =>
    leases.findLast((other) => fence && other.resource === resource && other.from < from && other.fence >= fence);
  const involved = [...holders, ...holders.map(overtaken).filter(Boolean)];
  const keys = nodes.flatMap((node) => node.keys.flat()).filter(isOn);
  const start = Math.min(at, ...involved.map((lease) => lease.asked), ...keys.map((key) => key.from));
  const length = Math.max(at - start, isSteps ? 3 * STEP : STEP);
  const last = Math.max(at, ...involved.map((lease) => lease.to));
  return { from: Math.max(begin, start - length / 24), to: Math.min(last, at + length / 4) + length / 12 };
}

/**
 * Returns a function that formats a fence without the leading digits that all `fences` share, such
 * as `…501`.
 */
function shortener(fences) {
  const texts = [...new Set(fences.filter(Boolean).map(String))];
  const longest = Math.max(0, ...texts.map((text) => text.length));
  let same = 0;
  while (same < longest - 3 && texts.every((text) => text[same] === texts[0][same] && text.length === longest)) same++;
  // U+2060, the word joiner, prevents a line break after the ellipsis.
  return (fence) => (same > 2 ? `…\u2060${String(fence).slice(same)}` : String(fence));
}

export const nameOf = ({ history }, id) => history.names?.[id] ?? id;
export const timeOf = ({ isSteps }, time) =>
  time >= NEVER ? "for ever" : isSteps ? `step ${Math.round(time / STEP)}` : `${(time / 1e6).toFixed(1)} ms`;
export const lockOf = ({ resources }, resource) => (resources > 1 ? `r${resource}` : "the lock");

/**
 * Returns the page's headline. For a lost write, it names the overwritten client, which the judge's
 * sentence does not.
 *
 * @returns {string}
 */
export function headlineOf(story) {
  const { violation, proven } = story.history;
  if (!violation) return proven?.split("\n\n")[0] ?? "Nothing is violated.";

  const isViolation = (write) => write.lost_update && write.at === violation.time_ns && write.client === violation.client;
  for (const { id, accesses } of Object.values(story.lanes)) {
    const writes = accesses.filter((access) => access.isWrite && access.accepted);
    const place = writes.findIndex(isViolation);
    // The page of a long run may lack the earlier write.
    if (place < 1) continue;

    const [lost, late] = writes.slice(place - 1);
    const name = ({ client }) => nameOf(story, `c${client}`);
    const overwritten = `what ${name(lost)} had written to ${nameOf(story, id)} at ${timeOf(story, lost.at)}`;
    return `At ${timeOf(story, late.at)}, ${name(late)} overwrote ${overwritten}, without having read it`;
  }
  return violation.story;
}

/** The kinds of event that show the protocol's inner steps. They are listed only with `details`. */
const DETAILS = new Set(
  "retrying extend extended sent executed answer dropped key fence calls notified quarantined released clock read".split(" "),
);
const isDetail = (event) => DETAILS.has(event.f) || (event.f === "written" && event.accepted && !event.lost_update);

/**
 * Returns the history as a list of steps, `{ time, who, text, index }`. Consecutive events of one
 * process at the same time are joined into one step.
 */
export function steps(story, { details = true } = {}) {
  const { history, from } = story;
  const { events, story: sentences = [] } = history;
  const list = [];
  const add = (time, who, text, index, isFirst = false) => {
    const last = list.at(-1);
    if (!last || last.time !== time || last.who !== who) return list.push({ time, who, text, index });
    last.text = isFirst ? `${text}; ${last.text}` : `${last.text}; ${text}`;
  };
  const ends = story.leases.filter((lease) => lease.how === "expires" && lease.to <= story.end);
  const expired = ends.map((lease) => ({ time_ns: lease.to, process: lease.client, f: "lapsed", ...lease }));
  const all = [...events.map((event, index) => ({ ...event, index })), ...expired].sort((a, b) => a.time_ns - b.time_ns);
  if (sentences.length) {
    sentences.forEach((text, number) => {
      const time = (number + 1) * STEP;
      add(time, "", text, events.findIndex((event) => event.time_ns === time));
    });
  } else {
    const say = describe(story, details);
    for (const event of all) {
      if (event.time_ns < from || (!details && isDetail(event))) continue;
      // If `describe` has no sentence for this kind of event, show the event's name.
      const text = event.f in say ? say[event.f](event) : event.f.replaceAll("_", " ");
      // Attribute a fault to the harness, because its text already names the target.
      const who = event.f.startsWith("fault_") ? "harness" : event.process;
      if (text) add(event.time_ns, who, text, event.index, event.f === "executed");
    }
  }
  for (const { time, text, isViolation } of story.findings) {
    const place = list.findLastIndex((step) => step.time <= time) + 1;
    list.splice(place, 0, { time, who: "", text, index: -1, isFinding: true, isViolation });
  }
  return list;
}

function describe(story, details) {
  const { history, messages } = story;
  const name = (id) => nameOf(story, id);
  const list = (words) => new Intl.ListFormat("en").format(words);
  const fence = ({ fence }) => (fence ? `, fence ${story.fence(fence)}` : "");
  const until = (time) => (story.isSteps ? "" : ` until ${timeOf(story, time)}`);
  const fault = (event) => (history.faults?.[event.fault]?.text ?? `number ${event.fault}`).replace(": ", " ");
  const byNumber = new Map(messages.map((message) => [message.message, message]));
  /**
   * Returns the group of like messages that a client sent or received (`when`) at the time of this
   * event. Only the group's first message gets the group, so that one sentence describes it; the
   * others get an empty list.
   */
  const together = ({ message: number, time_ns }, when) => {
    const first = byNumber.get(number);
    const alike = ["client", "asked", "token", when, ...(when === "heard" ? ["answered"] : [])];
    const same = first?.[when] === time_ns ? messages.filter((other) => alike.every((key) => other[key] === first[key])) : [];
    return same[0] === first ? same : [];
  };
  const waiter = (token) => token.split("/")[0];
  const lock = ({ process, time_ns }) => {
    const wait = story.lanes[process].waits.findLast(({ from }) => from <= time_ns);
    return wait ? lockOf(story, wait.resource) : "the lock";
  };
  const keys = {}, clocks = {};
  const access = (verb) => (event) =>
    `${name(`c${event.client}`)} ${verb}${fence(event)}: ${event.accepted ? "accepted" : "rejected"}` +
    (event.lost_update ? ", and overwrites an update that it has not read" : "");
  return {
    acquire: (event) => `asks for ${lockOf(story, event.resource)}`,
    granted: (event) => `gets ${lock(event)}${fence(event)}${details ? until(event.until) : ""}`,
    retrying: () => "has no majority, and will try again",
    failed: (event) => `does not get ${lock(event)}`,
    extend: () => "asks for more time",
    extended: (event) => `has the lock${until(event.until)} now`,
    at_risk: () => "learns that the lock was not extended",
    lost: () => "learns that the lock is lost",
    lapsed: (event) => `no longer holds ${lockOf(story, event.resource)}: its time is over`,
    release: (event) => `releases ${lock(event)}`,
    released: (event) => (event.confirmed ? "knows that a majority released it" : "cannot tell whether a majority released it"),
    sent(event) {
      const same = together(event, "sent");
      const to = same.map(({ node, copy, lost }) => name(node) + (copy ? " (again)" : "") + (lost === event.time_ns ? " (lost)" : ""));
      if (!same.length) return "";
      return event.asked === "connect" ? `connects to ${list(to)}` : `sends ${event.asked} ${event.token} to ${list(to)}`;
    },
    executed({ message, asked, answered }) {
      if (asked === "connect") return "";
      const verb = { accepted: "accepts", rejected: "rejects", quarantined: "may not vote on" }[answered] ?? "fails at";
      return `${verb} ${asked} ${byNumber.get(message)?.token ?? "that was sent before this page begins"}`;
    },
    answer(event) {
      const same = together(event, "heard");
      if (!same.length || same[0].asked === "connect") return "";
      return `hears that ${list(same.map(({ node }) => name(node)))} ${event.answered === "accepted" ? "accepted" : "did not accept"} ${same[0].asked}`;
    },
    dropped({ message, answer, time_ns }) {
      const { node, asked, sent } = byNumber.get(message) ?? {};
      if (!node || sent === time_ns) return "";
      return answer ? `the reply to ${asked} is lost` : `${asked} to ${name(node)} is lost`;
    },
    key({ process, resource, owner, until: end }) {
      const place = `${process} ${resource}`, now = `${owner} ${end}`;
      if ((keys[place] ?? "null 0") === now) return "";
      keys[place] = now;
      const key = `its key${story.resources > 1 ? ` of r${resource}` : ""}`;
      if (!owner) return `${key} is gone`;
      return owner.endsWith("/0") ? `${key} is kept for ${waiter(owner)}, who waits` : `${key} is ${owner}${end ? until(end) : ""}`;
    },
    fence: () => "",
    calls: (event) => `notifies ${waiter(event.token)} that the lock is free`,
    notified: (event) => `is notified by ${name(`n${event.node}`)}`,
    quarantined: (event) => `may have lost keys, and does not vote${until(event.until)}`,
    hung: () => "hangs: its operation has not ended in time",
    reader: () => "is a reader",
    crashed: () => "crashes",
    restarted: () => "is back",
    fault_began: (event) => `fault: ${fault(event)}`,
    fault_ended: (event) => (history.faults?.[event.fault]?.effect === "moment" ? "" : `over: ${fault(event)}`),
    clock({ process, time_ns, ahead, ppm }) {
      const before = clocks[process];
      clocks[process] = { since: time_ns, ahead, ppm };
      // Don't report a clock's initial state. Below, a jump of up to 1 µs is treated as rounding.
      if (!before) return "";
      const jump = jumpOf(before, time_ns, ahead);
      if (Math.abs(jump) > 1e3) return `its clock jumps by ${(jump / 1e6).toFixed(1)} ms`;
      return ppm <= -1e6 ? "its clock stands still" : `its clock runs ${Math.abs(ppm / 1e4)} % too ${ppm < 0 ? "slow" : "fast"}`;
    },
    read: access("reads"),
    written: access("writes"),
    healed: () => "all faults are over: from now on, everyone must get the lock",
    demand: () => "",
    violated: () => "",
  };
}
