// Decides when the process may exit. The sockets themselves do not keep it alive.
import { type Timer, keepProcess } from "../base/clock.js";
import { isNode } from "./builtins.js";

declare const process: { on(event: "exit", listener: () => void): void };

const reasons = new Set<object>();
/**
 * A `MessagePort` that keeps the process alive when a test has mocked the timers. With
 * `mock.timers` of `node:test`, no real timer is left, so Node.js would exit in the middle of a
 * call. See the test "a script stays for its call, and then ends" in connect.test.js.
 */
let port: unknown;
let timers: { readonly start: unknown; readonly areMocks: boolean } | undefined;
let exitListeners: Set<() => void> | undefined;

/**
 * Sets whether Node.js must stay alive for this `reason`. Needed only with mocked timers, because
 * real timers keep the process alive anyway.
 */
export function keepNode(reason: object, isKept: boolean): void {
    const wasKept = reasons.size > 0;
    if (!wasKept && !hasMockTimers()) return;

    if (isKept) reasons.add(reason);
    else reasons.delete(reason);
    if (wasKept === reasons.size > 0) return;

    port ??= globalThis.MessageChannel && new MessageChannel().port1;
    keepProcess(port as Timer, isKept);
}

/** If the timers are mocked, keeps Node.js alive until `work` has settled. Returns `work`. */
export function awaited<T>(work: Promise<T>): Promise<T> {
    if (!hasMockTimers()) return work;

    const end = (): void => keepNode(work, false);
    keepNode(work, true);
    work.then(end, end);
    return work;
}

/** Sets whether `listener` is called when the process exits. */
export function callAtExit(listener: () => void, isCalled: boolean): void {
    if (!isCalled) return void exitListeners?.delete(listener);

    if (!exitListeners) {
        exitListeners = new Set();
        process.on("exit", () => {
            for (const each of exitListeners ?? []) each();
        });
    }
    exitListeners.add(listener);
}

/**
 * Returns `true` if a test has mocked the timers of Node.js. `port` is used only in that case,
 * because it makes each lock a few percent slower.
 */
function hasMockTimers(): boolean {
    if (timers?.start === setTimeout) return timers.areMocks;

    const timer = setTimeout(() => {});
    clearTimeout(timer);
    // A real timer of Node.js 26 has `_idleTimeout` (`lib/internal/timers.js`), and a mocked timer
    // does not.
    timers = { start: setTimeout, areMocks: isNode() && !("_idleTimeout" in Object(timer)) };
    return timers.areMocks;
}
