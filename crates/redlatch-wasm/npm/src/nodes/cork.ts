// Coalesces the writes of commands that are ready at the same moment. One system call per command
// takes longer than all other work for a lock.
//
// A *corked* socket of Node.js buffers its writes until it is uncorked. A *burst* is the commands
// that are sent before the pending microtasks have run.
import { Burst, soon } from "../base/burst.js";

/**
 * This many writes of a burst are sent immediately, unless the client is busy. So with only a few
 * concurrent callers, no write is delayed, and their releases are sent even if a signal ends the
 * process in the same tick.
 */
const UNCORKED = 8;
/**
 * The client counts as busy once the commands of a burst have more than this many arguments in
 * total, which is as many as `UNCORKED` acquires have. For the next `BUSY_MS` ms, even the first
 * writes of a burst are buffered.
 */
const BUSY_ARGS = 112;
const BUSY_MS = 50;
/**
 * Flush after this many commands, so that the node works while the client prepares the rest. If all
 * callers shared one write, each side would idle while the other works.
 */
const MAX_CORKED = 24;
/**
 * Used instead of `MAX_CORKED` over TLS. With TLS, Node.js finishes even a synchronous write only
 * in the next tick, and holds back further writes until then. A process exit would lose those
 * further writes, so put more commands into the first one. See `TLSWrap::EncOut` in
 * `src/crypto/crypto_tls.cc` of Node.js.
 */
const MAX_CORKED_TLS = 256;

interface Corked {
    uncork(): void;
}

interface Runtime {
    process?: { on?(event: "exit", listener: () => void): void };
}

let allCorked: Set<Corked> | undefined;
let hasExitBegun = false;

/**
 * Returns a function to call before each write to the client's socket. Unless the client is busy,
 * the first writes of a burst go out immediately. The others follow after the pending microtasks,
 * or when the process exits.
 */
export function corkOf(client: object): (args: readonly string[]) => void {
    const burst = new Burst();
    let argsInBurst = 0;
    let corked = 0;
    let directWrites = UNCORKED;
    let busyUntil = 0;

    return (args) => {
        // `stream` is the socket of ioredis 5.11 (`Redis.js`), which writes each command separately
        // (`sendCommand`). A cluster has no `stream`. connect/connection.ts passes a stand-in.
        const { stream } = client as { stream?: Corked & { cork(): void; encrypted?: boolean } };
        if (!stream || isExiting()) return;

        // Register the `exit` listener at the first write, even if nothing is buffered: a listener
        // that is added during `exit` would not be called.
        const held = uncorkedAtExit();
        const writes = burst.count();
        if (writes === 0) {
            if (busyUntil && performance.now() >= busyUntil) busyUntil = 0;
            directWrites = busyUntil ? 0 : UNCORKED;
            argsInBurst = 0;
        }

        if (argsInBurst <= BUSY_ARGS) {
            argsInBurst += args.length;
            if (argsInBurst > BUSY_ARGS) busyUntil = performance.now() + BUSY_MS;
        }

        if (held.has(stream)) {
            corked += 1;
            const maxCorked = stream.encrypted ? MAX_CORKED_TLS : MAX_CORKED;
            if (corked % maxCorked > 0) return;
            stream.uncork();
        } else {
            if (writes < directWrites) return;

            corked = 0;
            held.add(stream);
            // Uncork in the very next microtask. Any later could be too late: after a single
            // `await`, the application may block the thread, or kill its own process with a signal.
            soon(() => {
                if (held.delete(stream)) stream.uncork();
            });
        }

        stream.cork();
    };
}

/**
 * Returns `true` while the process emits `exit`, when nothing may be buffered. `exit` listeners may
 * release locks, but no microtask runs after them.
 */
export function isExiting(): boolean {
    return hasExitBegun;
}

/**
 * Returns the set of sockets and batches that are flushed when the process exits. The first call
 * registers the `exit` listener, which serves all clients.
 */
export function uncorkedAtExit(): Set<Corked> {
    if (allCorked) return allCorked;

    (globalThis as Runtime).process?.on?.("exit", () => {
        hasExitBegun = true;
        for (const corked of uncorkedAtExit()) corked.uncork();
    });
    allCorked = new Set();
    return allCorked;
}
