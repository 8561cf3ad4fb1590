// Virtual time and seeded randomness for the whole process.
//
// Each event is one turn of the event loop, and belongs to an invocation of a worker or to none. An
// invocation that has ended gets no further turn.
import crypto from "node:crypto";

/** Each run begins earlier, so that the package discards the random bytes of the one before. */
let epoch = 1_800_000_000_000;
/** A run that takes longer hangs. */
const MAX_MS = 3_600_000;

/** The program's clocks are behind by `lag`, until the next event. */
export const world = { now: 0, lag: 0, invocation: undefined, trace: undefined };
let state = 0;
/** The latest comes first. */
let events = [];

/** Runs `main` from time zero, and resolves to whether it has ended within `maxEvents`. */
export async function run(seed, main, maxEvents = Infinity) {
    [world.now, world.invocation, state, events] = [0, undefined, Math.imul(seed, 0x9e3779b1), []];
    world.lag = 0;
    epoch -= 1000;
    let isOver = false;
    let eventsLeft = maxEvents;
    const ended = main();
    ended.catch(() => {}).then(() => (isOver = true));
    for (await turn(); !isOver; await turn()) {
        let event = events.pop();
        while (event && (!event.wake || event.invocation?.hasEnded)) event = events.pop();
        if (!event || event.time > MAX_MS || eventsLeft === 0) return false;
        eventsLeft -= 1;
        [world.now, world.invocation] = [Math.max(world.now, event.time), event.invocation];
        world.lag = 0;
        event.wake(event.time);
    }
    return ended.then(() => true);
}

/** Resolves when all other microtasks have run. */
const turn = () => new Promise((resolve) => queueMicrotask(() => process.nextTick(resolve)));

/** Calls `wake` with its time. That is before now if the process was busy. */
export function at(time, wake, invocation = null) {
    const event = { time, wake, invocation };
    let [low, high] = [0, events.length];
    while (low < high) {
        const middle = (low + high) >> 1;
        if (events[middle].time > time) low = middle + 1;
        else high = middle;
    }
    events.splice(low, 0, event);
    return event;
}

/** Blocks the event loop. A Worker's clocks, from which its timers count, stand still meanwhile. */
export function compute(ms) {
    world.now += ms;
    if ("WebSocketPair" in globalThis) world.lag += ms;
}

export function random() {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return (Math.imul(state ^ (state >>> 15), 0x85ebca6b) >>> 0) / 2 ** 32;
}

export const pick = (...choices) => choices[Math.floor(random() * choices.length)];
export const sleep = (ms) => new Promise((wake) => setTimeout(wake, ms));
export const all = (count, task) => Promise.all(Array.from({ length: count }, (_, index) => task(index)));
/** It has as many connections as one on Cloudflare. */
export const createInvocation = () => ({ connections: 6, open: new Set(), waiting: new Set(), background: [], requests: 0 });
export const pendingEvents = () => events.filter((event) => event.wake).length;
export const wallClock = () => epoch + Math.floor(world.now);
export const note = (text) => world.trace?.push(`${world.now.toFixed(1).padStart(9)} ${text()}`);

/** Makes the runtime look like Cloudflare's, like another that isolates requests, or like Node. */
export function imitate(runtime) {
    delete globalThis.WebSocketPair;
    delete globalThis.EdgeRuntime;
    if (runtime === "other edge") globalThis.EdgeRuntime = "simulated";
    if (runtime === "workerd") globalThis.WebSocketPair = WebSocketPair;
}

class WebSocketPair {
    0 = this;
    #owner = world.invocation;

    get readyState() {
        if (world.invocation !== this.#owner) throw "Cannot perform I/O on behalf of a different request";
        return 1;
    }
}

/** Node's own takes most of the time of a run. */
class AbortController {
    #listeners = new Set();
    signal = Object.assign(new AbortSignal(), {
        addEventListener: (_, listener) => this.#listeners.add(listener),
        removeEventListener: (_, listener) => this.#listeners.delete(listener),
    });

    abort(reason = "aborted") {
        if (this.signal.reason !== undefined) return;
        this.signal.reason = reason;
        for (const listener of this.#listeners) listener();
    }
}

class AbortSignal {
    get aborted() {
        return this.reason !== undefined;
    }
}

globalThis.AbortController = AbortController;
globalThis.setTimeout = (wake, ms) => at(world.now - world.lag + Math.max(ms || 0, 1), () => wake(), world.invocation);
globalThis.clearTimeout = (timer) => timer && (timer.wake = undefined);
[Date.now, performance.now, Math.random] = [() => wallClock() - world.lag, () => world.now - world.lag, random];
crypto.randomFillSync = (bytes) => (bytes.set(bytes.map(() => random() * 256)), bytes);
