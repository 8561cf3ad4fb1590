import type { Signal } from "./node.js";

/** The callbacks that wait for a signal. @internal */
interface Waiting {
    readonly callbacks: Set<() => void>;
    stop(): void;
}

const waiting = new WeakMap<Signal, Waiting>();

/**
 * Calls back when the signal aborts, until the result is called. A signal gets one listener,
 * however many locks wait: a service often has one signal for all, and Node warns of more than ten
 * listeners.
 */
export function onAbort(signal: Signal | undefined, callback: () => void): () => void {
    if (signal === undefined) return ignore;
    let all = waiting.get(signal);
    if (!all) {
        const callbacks = new Set<() => void>();
        const abort = (): void => {
            for (const each of [...callbacks]) each();
        };
        signal.addEventListener("abort", abort, { once: true });
        all = { callbacks, stop: () => signal.removeEventListener("abort", abort) };
        waiting.set(signal, all);
    }
    const { callbacks, stop } = all;
    // Wrap the callback, because the same one may be registered twice.
    const each = (): void => callback();
    callbacks.add(each);
    return () => {
        if (callbacks.delete(each) && callbacks.size === 0) {
            stop();
            waiting.delete(signal);
        }
    };
}

export function ignore(): void {}
