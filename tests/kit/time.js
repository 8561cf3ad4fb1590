// Virtual time for a test process and its Redis servers.
//
// The clock advances by at most one tick whenever the process and each server have had a turn. So
// an answer takes a few ticks, however slow the machine is and however long it stands still.
// While no I/O happens, the ticks are longer, because each one costs a write and many wake-ups.
import { existsSync, mkdtempSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import net from "node:net";
import { join } from "node:path";

const TICK_MS = 5;
/** The longest tick. Another program that writes to this process may wait that long for a timer. */
const IDLE_TICK_MS = 50;
/** Redis may reply to a `PING` before a command that it has read with it, so one is not enough. */
const QUIET_ROUNDS = 2;
/** Ends the wait for silence if clients never pause. A new HTTP request takes about five rounds. */
const MAX_ROUNDS = 20;
const FOREVER_MS = 2 ** 31 - 1;
const real = { setTimeout, clearTimeout, setInterval, setImmediate, now: performance.now.bind(performance) };

let isVirtual = false;
let isFrozen = false;
let elapsed = 0;
/** The file from which libfaketime reads the servers' time. */
let clockFile;
/** When each timer is due, and its callback, by its handle. */
const timers = new Map();
/** Each resolves when a server has had a turn. */
const turns = new Set();
/** How many I/O events came from the sockets of `ignoreEvents`. */
let ignoredEvents = 0;
/** The count of the other events when the servers were last found idle. */
let eventsWhenIdle;
/** The pending result of `untilIdle`. Callers share it, so that they continue in their order. */
let idle;

/**
 * Replaces timeouts, `Date.now` and `performance.now`. Servers that start later get the same
 * time, unless `servers` is false. Other programs keep real time, which is never slower.
 */
export function useVirtualTime({ servers = true } = {}) {
    const [wall, steady] = [Date.now(), real.now()];
    isVirtual = true;
    const wallClock = () => wall + Math.floor(elapsed);
    Date.now = wallClock;
    performance.now = () => steady + elapsed;
    globalThis.setTimeout = startTimer;
    globalThis.clearTimeout = globalThis.clearInterval = stopTimer;
    AbortSignal.timeout = (ms) => {
        const controller = new AbortController();
        startTimer(() => controller.abort(new DOMException("The operation timed out", "TimeoutError")), ms).unref();
        return controller.signal;
    };
    if (servers) shareTimeWithNewServers();
    run(wallClock);
}

/** Gives this process's virtual time to the servers that start from now on. */
export function shareTimeWithNewServers() {
    const folder = mkdtempSync("/dev/shm/redlatch-");
    process.once("exit", () => rmSync(folder, { recursive: true, force: true }));
    clockFile = join(folder, "clock");
    setServers(Date.now());
}

export const isTimeVirtual = () => isVirtual;

/** Lets time pass while no timer fires, as work that blocks the thread does. */
export function block(ms) {
    elapsed += ms;
}

/**
 * Stops time until the test ends, or the result is called.
 *
 * Node's mocked timers cannot do this beside real connections, because their `clearTimeout` ignores
 * a timer from before. The idle timeout of a connection of `fetch` would then end a later request.
 */
export function freezeTime(test) {
    if (!isVirtual) throw new Error("real time cannot be frozen; call `useVirtualTime` first");

    const resume = () => {
        isFrozen = false;
    };
    isFrozen = true;
    test.after(resume);
    return resume;
}

/**
 * Waits until the servers have handled the commands in flight, and this process their replies. That
 * includes commands that pass a relay or a stub, or follow `NOSCRIPT`, but none that wait for a
 * timer, or that a test holds back. In real time it does not wait.
 */
export function untilIdle() {
    idle ??= visitUntilQuiet().finally(() => (idle = undefined));
    return idle;
}

/** Declares that the replies on a fixture's own socket are no sign of a client's activity. */
export function ignoreEvents(socket) {
    socket.on("data", () => (ignoredEvents += 1));
}

/** Lets the process end although a test has abandoned a lock, whose timers would keep it alive. */
export function dropTimers() {
    for (const handle of timers.keys()) stopTimer(handle);
}

/** Returns the environment that gives a server this process's time. */
export function serverEnvironment() {
    if (clockFile === undefined) return process.env;
    const folders = ["/usr/lib", "/usr/lib64", "/usr/local/lib", ...readdirSync("/usr/lib").map((name) => `/usr/lib/${name}`)];
    const librariesIn = (folder) => [`${folder}/faketime/libfaketime.so.1`, `${folder}/libc.so.6`];
    const libraries = folders.map(librariesIn).find((files) => files.every(existsSync));
    if (libraries === undefined) throw new Error("libfaketime is not here; `just setup` installs it");
    // The reasons for these are in harness/src/live/node/clock.rs.
    const faketime = { FAKETIME_TIMESTAMP_FILE: clockFile, FAKETIME_NO_CACHE: "1", FAKETIME_DONT_FAKE_MONOTONIC: "1" };
    return { ...process.env, ...faketime, LD_PRELOAD: libraries.join(":"), FAKETIME_FMT: "%s", TZ: "UTC0" };
}

/** Lets each tick wait for this running server, except while a signal has stopped it. */
export function waitForServer(server, port) {
    if (!isVirtual) return;
    for (const name of ["faketime_shm", "sem.faketime_sem"]) rmSync(`/dev/shm/${name}_${server.pid}`, { force: true });

    let isStopped = false;
    /** Ends the turn of each `PING` in flight, the oldest first. */
    const pending = [];
    const socket = net.connect({ port, host: "127.0.0.1", noDelay: true }).unref();
    const turn = () => isStopped || new Promise((resolve) => {
        pending.push(resolve);
        socket.write("PING\r\n");
    });
    const endTurns = () => pending.forEach((end) => void end());
    turns.add(turn);

    ignoreEvents(socket);
    socket.on("error", () => {});
    socket.on("data", (bytes) => {
        const replies = bytes.toString().split("\n").length - 1;
        for (const end of pending.splice(0, replies)) end();
    });
    socket.on("close", () => {
        turns.delete(turn);
        endTurns();
    });

    const kill = server.kill.bind(server);
    server.kill = (signal) => {
        isStopped = signal === "SIGSTOP";
        endTurns();
        return kill(signal);
    };
}

function startTimer(wake, ms, ...args) {
    // A real timer that never fires keeps the process alive, and has `ref` and `unref`.
    const handle = real.setInterval(() => {}, FOREVER_MS);
    handle.refresh = () => (timers.set(handle, { due: elapsed + (Number(ms) || 0), wake: () => wake(...args) }), handle);
    return handle.refresh();
}

function stopTimer(handle) {
    timers.delete(handle);
    real.clearTimeout(handle);
}

async function run(wallClock) {
    let last = real.now();
    let events = 0;
    let quietTicks = 0;
    const tickMs = () => (quietTicks < QUIET_ROUNDS ? TICK_MS : idleTickMs());

    for (;;) {
        await new Promise((resolve) => real.setTimeout(resolve, Math.ceil(tickMs()) - 1).unref());
        const before = events;
        events = await visitServers();
        quietTicks = events === before ? quietTicks + 1 : 0;
        if (isFrozen) continue;

        const now = real.now();
        elapsed += Math.min(now - last, tickMs());
        last = now;
        if (clockFile !== undefined) setServers(wallClock());
        const due = [...timers].filter(([, { due }]) => due <= elapsed).sort(([, one], [, other]) => one.due - other.due);
        // As between real timers, promises are resolved between these.
        for (const [handle, timer] of due) real.setImmediate(() => timers.get(handle) === timer && (stopTimer(handle), timer.wake()));
        if (due.length > 0) quietTicks = 0;
    }
}

/** Returns the length of an idle tick, which delays no timer by more than a normal tick does. */
function idleTickMs() {
    let ms = IDLE_TICK_MS;
    for (const { due } of timers.values()) ms = Math.min(ms, due - elapsed);
    return Math.max(ms, TICK_MS);
}

async function visitUntilQuiet() {
    let events = await countEvents();
    // Without a reply since then, no call has got a majority. This keeps polling cheap.
    if (!isVirtual || events === eventsWhenIdle) return;

    let quietRounds = 0;
    for (let round = 0; quietRounds < QUIET_ROUNDS && round < MAX_ROUNDS; round += 1) {
        const before = events;
        events = await visitServers();
        quietRounds = events === before ? quietRounds + 1 : 0;
    }
    eventsWhenIdle = events;
}

/** Gives each server a turn, and then counts the events. */
async function visitServers() {
    await Promise.all([...turns].map((turn) => turn()));
    return countEvents();
}

/** Returns how many I/O events this process has had so far, apart from the ignored ones. */
async function countEvents() {
    // libuv counts the events of a poll only after their callbacks.
    await new Promise((resolve) => real.setImmediate(resolve));
    return performance.nodeTiming.uvMetricsInfo.events - ignoredEvents;
}

function setServers(ms) {
    // In the middle of a millisecond, because libfaketime reads the fraction as a float.
    writeFileSync(`${clockFile}.new`, `${Math.floor(ms / 1000)}.${String(ms % 1000).padStart(3, "0")}5\n`);
    // A server must never see half of it.
    renameSync(`${clockFile}.new`, clockFile);
}
