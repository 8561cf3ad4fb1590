// Listens to abort signals, with one listener for each signal.
import type { Signal } from "./node.js";

/** The callbacks that wait for a signal. @internal */
interface Waiting {
    readonly callbacks: Set<() => void>;
    stop(): void;
}

const waiting = new WeakMap<Signal, Waiting>();

/**
 * Calls `callback` when the signal aborts, and returns a function that unregisters it. A signal
 * gets one listener, however many locks wait: a service often shares one signal among all calls,
 * and Node.js walks through all of a signal's listeners to add one.
 */
export function onAbort(signal: Signal | undefined, callback: () => void): () => void {
    if (signal === undefined) return ignore;

    const { callbacks, stop } = waiting.get(signal) ?? listenTo(signal);
    // Wrap the callback, so that each registration gets its own entry in the set, even if the same
    // function is registered twice.
    const wrapped = (): void => callback();
    callbacks.add(wrapped);

    return () => {
        const wasLast = callbacks.delete(wrapped) && callbacks.size === 0;
        if (wasLast) {
            stop();
            waiting.delete(signal);
        }
    };
}

/** Adds the signal's only listener, which runs all of its callbacks. */
function listenTo(signal: Signal): Waiting {
    const callbacks = new Set<() => void>();
    const listener = (): void => {
        for (const callback of [...callbacks]) callback();
    };
    signal.addEventListener("abort", listener, { once: true });

    const entry = { callbacks, stop: () => signal.removeEventListener("abort", listener) };
    waiting.set(signal, entry);
    return entry;
}

export function ignore(): void {}
