// Joins the writes of commands that are ready at the same moment. ioredis makes a system call for
// each command, which takes longer than everything else about a lock.

/**
 * This many writes of a burst are sent immediately. A few callers are thus never delayed, and their
 * releases are sent even if a signal ends the process in the same tick.
 */
const UNCORKED = 8;
/**
 * After a burst with more arguments than `UNCORKED` acquires have, all writes are buffered for
 * `BUSY_MS`.
 */
const BUSY_WORDS = 112;
const BUSY_MS = 50;
/** Flush after this many commands, so that the node can work while the rest are written. */
const MAX_CORKED = 256;

interface Corkable {
    cork(): void;
    uncork(): void;
}

interface Runtime {
    process?: { on?(event: "exit", listener: () => void): void };
}

/** The sockets that hold writes back. One listener for `exit` serves all clients. */
let held: Set<Corkable> | undefined;
let isExiting = false;

/**
 * Returns a function to call before each write to the client's socket. The first writes go out at
 * once. The others follow after the pending microtasks, or when the process exits.
 */
export function corkOf(client: object): (args: readonly string[]) => void {
    let [writes, words, uncorked, busyUntil] = [0, 0, UNCORKED, 0];
    return (args) => {
        const { stream } = client as { stream?: Corkable };
        // No microtask runs after the listeners for `exit`, which may release locks, too.
        if (!stream || isExiting) return;
        // With the first write: a listener that is added during `exit` would not be called.
        held ??= flushedAtExit();
        if (writes === 0) {
            uncorked = performance.now() < busyUntil ? 0 : UNCORKED;
            // A promise, because fake timers of tests may replace `queueMicrotask`.
            void Promise.resolve().then(() => {
                if (words > BUSY_WORDS) busyUntil = performance.now() + BUSY_MS;
                writes = words = 0;
                held?.forEach(flush);
            });
        }
        words += args.length;
        if (writes++ % MAX_CORKED !== uncorked) return;
        flush(stream);
        held.add(stream);
        stream.cork();
    };
}

function flush(stream: Corkable): void {
    if (held?.delete(stream)) stream.uncork();
}

function flushedAtExit(): Set<Corkable> {
    (globalThis as Runtime).process?.on?.("exit", () => {
        isExiting = true;
        held?.forEach(flush);
    });
    return new Set();
}
