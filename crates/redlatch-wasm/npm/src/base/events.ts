// Reports to the application outside of results and errors: warnings, and events for monitoring.

interface Channel {
    readonly hasSubscribers: boolean;
    publish(message: object): void;
}

/** The globals of Node.js that this file uses. Other runtimes may lack any of them. */
interface Runtime {
    process?: {
        getBuiltinModule?(name: string): { channel(name: string): Channel } | undefined;
        emitWarning?(text: string): void;
    };
}

/** Emits a warning in the way that is usual for the runtime. */
export function warn(text: string): void {
    try {
        const { process } = globalThis as Runtime;
        (process as { emitWarning(text: string): void }).emitWarning(text);
    } catch {
        // Fall back to the console. Either the runtime has no `emitWarning`, or it is the edge
        // runtime of Next.js. There, the methods of `process` exist but throw, so a check for them
        // would not help. See `createProcessPolyfill` in `server/web/sandbox/context.js` of Next.js
        // 16.5.
        console.warn(text);
    }
}

const MAX_WARNINGS = 100;
const warnings = new Set<string>();

/**
 * Emits a warning, unless the same text was emitted recently. Use it for problems that may recur on
 * every request. @internal
 */
export function warnOnce(text: string): void {
    if (warnings.has(text)) return;

    if (warnings.size === MAX_WARNINGS) warnings.clear();
    warnings.add(text);
    warn(text);
}

/** The name of an event. Its channel is `redlatch:` followed by this name. */
export type EventName =
    | "acquired"
    | "contended"
    | "at-risk"
    | "degraded"
    | "lost"
    | "released"
    | "not-marked"
    | "other-permits"
    | "window";

const channels: { [event: string]: Channel | undefined } = {};

/** Publishes an event by `node:diagnostics_channel`, in runtimes that have it. */
export function publish(event: EventName, message: () => object): void {
    try {
        channels[event] ??= (globalThis as Runtime).process
            ?.getBuiltinModule?.("node:diagnostics_channel")
            ?.channel(`redlatch:${event}`);
    } catch {
        // Ignore the error: an event that cannot be published must not fail its lock. The methods
        // of `process` throw in the edge runtime of Next.js: see `warn`.
    }

    const channel = channels[event];
    if (channel?.hasSubscribers) channel.publish(message());
}
