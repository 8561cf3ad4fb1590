// Joins the writes of commands that are ready at the same moment. ioredis makes a system call for
// each command, which takes longer than everything else about a lock.

/** The node begins to work on so many commands while the next are written. */
const MAX_CORKED = 64;

interface Corkable {
    cork(): void;
    uncork(): void;
}

/**
 * Returns a function to call before each write to the client's socket. The first write goes out at
 * once, so a single caller waits for nothing. The others follow after the pending microtasks.
 */
export function corkOf(client: object): () => void {
    let writes = 0;
    let corked: Corkable | undefined;
    /** Sends what was held back, and holds back the next writes to `stream`. */
    const flush = (stream?: Corkable): void => {
        corked?.uncork();
        corked = stream;
        corked?.cork();
    };
    return () => {
        if (writes === 0) {
            // A promise, because fake timers of tests may replace `queueMicrotask`.
            void Promise.resolve().then(() => {
                writes = 0;
                flush();
            });
        }
        if (writes++ % MAX_CORKED === 1) flush((client as { stream?: Corkable }).stream);
    };
}
