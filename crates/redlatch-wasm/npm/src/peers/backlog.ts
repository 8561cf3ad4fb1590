// Notices a node that has fallen far behind, so that it collects no further commands.
import { MAX_BACKLOG } from "../base/constants.js";

/** A node that is behind gets an acquire this often: its transport may have lost the others. */
const PROBE_MS = 1000;

export class Backlog {
    /** How many commands of locks the node has answered or failed. */
    answers = 0;
    /** The numbers of the latest acquire that was sent, and of the latest that has ended. */
    #sent = 0;
    #ended = 0;
    #probeAt = 0;

    get isBehind(): boolean {
        return this.#sent - this.#ended >= MAX_BACKLOG;
    }

    /** Returns the number of an acquire that is being sent. */
    noteAcquire(): number {
        return ++this.#sent;
    }

    /** Notes the end of a command, whose number is 0 unless it is an acquire. */
    noteEnd(number: number): void {
        this.answers += 1;
        this.#ended = Math.max(this.#ended, number);
    }

    /** Whether a node that is behind gets the next acquire. */
    takeProbe(now: number): boolean {
        if (now < this.#probeAt) return false;
        this.#probeAt = now + PROBE_MS;
        return true;
    }
}
