// Records when an ordered connection has last replied, so that a timeout can measure silence (R9).
// The module draws the conclusions. `node/progress.rs` of the Rust driver is this file's
// counterpart.
import type { TimeSource } from "../base/clock.js";
import { MAX_REORDERING } from "../base/constants.js";
import { codeOf } from "../base/node-error.js";

/** The first delay between two probes of a connection that stays silent. It doubles each time. */
const PROBE_MS = 1000;

/** The replies of one connection. Each command has a sequence number, from 1. @internal */
export class Replies {
    readonly #clock: TimeSource;
    #repliedAt = 0;
    #sent = 0;
    /** The highest number that has completed, and its value at `#checkedAt`. */
    #ended = 0;
    #endedAtCheck = 0;
    #checkedAt = 0;
    /** A command in flight with a lower number is lost. */
    #lostBelow = 0;
    /** The latest number when a command was sent again. That command may now be this far back. */
    #resentAt = 0;
    /** The latest read or mark that has timed out, and the callbacks that wait for its end. */
    #overdue = 0;
    readonly #waiting = new Set<() => void>();
    #probeAt = 0;
    #probeDelay = PROBE_MS;
    #probedConnection = 0;

    constructor(clock: TimeSource) {
        this.#clock = clock;
    }

    /** Returns the number of a command that is being sent. */
    noteSent(): number {
        return ++this.#sent;
    }

    /** Records the end of a command. A failure of the transport is no progress. */
    noteEnd(sequence: number, error?: Error): void {
        this.#ended = Math.max(this.#ended, sequence);
        if (!error || codeOf(error.message)) this.#noteReply();

        if (this.#waiting.size === 0 || this.#ended < this.#overdue) return;
        for (const resume of this.#waiting) resume();
        this.#waiting.clear();
    }

    /** Records a reply after which its command is sent again, such as `NOSCRIPT`. */
    noteResent(): void {
        this.#resentAt = ++this.#sent;
        this.#noteReply();
    }

    /** Returns when the connection has last replied, or -1 if the command has been lost. */
    repliedAt(sequence = Infinity): number {
        this.#checkOrder(this.#clock.performance());
        return Math.max(sequence, this.#resentAt) < this.#lostBelow ? -1 : this.#repliedAt;
    }

    noteOverdue(sequence: number): void {
        this.#overdue = Math.max(this.#overdue, sequence);
    }

    /**
     * Calls `resume` once no read or mark is overdue, because another one would only pile up behind
     * it. Returns a function that ends the wait.
     */
    afterOverdue(resume: () => void): (() => void) | undefined {
        if (this.#ended >= this.#overdue) return void resume();

        this.#waiting.add(resume);
        return () => void this.#waiting.delete(resume);
    }

    /**
     * Sends a command whose reply shows that the transport has lost the commands before it. ioredis
     * does that in a reconnect with `autoResendUnfulfilledCommands: false`. It loses the probes
     * too, so their backoff starts afresh with each new `connection`.
     */
    probe(connection: number, send: () => Promise<unknown>): void {
        const now = this.#clock.performance();
        if (connection !== this.#probedConnection) this.#probeDelay = PROBE_MS;
        else if (now < this.#probeAt) return;

        this.#probedConnection = connection;
        this.#probeAt = now + this.#probeDelay;
        this.#probeDelay *= 2;

        const sequence = this.noteSent();
        const end = (error?: Error): void => {
            this.#lostBelow = Math.max(this.#lostBelow, sequence);
            this.#probeAt = 0;
            this.noteEnd(sequence, error);
        };
        send().then(() => end(), end);
    }

    #noteReply(): void {
        this.#repliedAt = this.#clock.performance();
        this.#probeDelay = PROBE_MS;
        this.#checkOrder(this.#repliedAt);
    }

    #checkOrder(now: number): void {
        if (now < this.#checkedAt + MAX_REORDERING) return;

        this.#lostBelow = Math.max(this.#lostBelow, this.#endedAtCheck);
        this.#endedAtCheck = this.#ended;
        this.#checkedAt = now;
    }
}
