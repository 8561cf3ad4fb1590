// Backpressure: detects a node that has fallen far behind, so that new locks can skip it.
import { MAX_BACKLOG } from "../base/constants.js";

/**
 * A backlogged node still gets one acquire this often, as a probe. Its transport may have lost the
 * earlier acquires, and without a new reply, the node would count as behind for ever.
 */
const PROBE_MS = 1000;

export class Backlog {
    /** The sequence numbers of the latest sent acquire, and of the latest completed acquire. */
    #sent = 0;
    #ended = 0;
    #probeAt = 0;

    get isBehind(): boolean {
        return this.#sent - this.#ended >= MAX_BACKLOG;
    }

    /** Returns the sequence number for an acquire that is being sent. */
    noteAcquire(): number {
        return ++this.#sent;
    }

    /** Records a completed command. Its sequence number is 0 unless it is an acquire. */
    noteEnd(number: number): void {
        this.#ended = Math.max(this.#ended, number);
    }

    /** Returns `true` if a backlogged node should get the next acquire as a probe. */
    takeProbe(now: number): boolean {
        if (now < this.#probeAt) return false;
        this.#probeAt = now + PROBE_MS;
        return true;
    }
}
