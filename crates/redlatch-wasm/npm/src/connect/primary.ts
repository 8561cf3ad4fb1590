// Decides which primary to follow if sentinels disagree.
//
// `node/primary.rs` of the Rust driver has the same rule, and `tests/sentinels.txt` tests both.
import type { Place } from "./url.js";

/** A sentinel's view of the primary. */
export interface Answer {
    readonly place: Place;
    /** `place` as a string. */
    readonly name: string;
    /**
     * Grows with each failover, but restarts at 0 in a new configuration file. Missing if the user
     * lacks the ACL permission to query it.
     */
    readonly epoch: number | undefined;
    readonly isDown: boolean;
    readonly isReplica: boolean;
    /** Whether the sentinel's previous reply named another server. */
    readonly hasSwitched?: boolean;
}

/** Has an entry for each listed sentinel. */
export type Answers = readonly (Answer | undefined)[];

/**
 * Returns the reply to follow, or in a tie one reply for each server. `followed` is the previous
 * choice.
 */
export function choose(latest: Answers, followed: Answer | undefined): Answer[] {
    const answers = latest.filter((it) => it !== undefined);
    const agreed = agreedOn(latest);
    const hasEpochs = answers.every((it) => it.epoch !== undefined);
    const epoch = (it: Answer): number => (hasEpochs ? Number(it.epoch) : 0);

    // A sentinel that is left over from an earlier set-up keeps its high epoch for ever.
    const isOutvoted = (it: Answer): boolean => agreed !== undefined && agreed !== it.name;
    const isUsable = (it: Answer): boolean => !it.isDown && !it.isReplica;
    const credible = answers.filter((it) => isUsable(it) || !isOutvoted(it));
    const best = highest(highest(credible, epoch), (it) => votes(latest, it.name));

    // Without a majority, the up-to-date sentinels may be the unresponsive ones.
    if (followed && !agreed) {
        const known = hasEpochs ? followed.epoch : undefined;
        const isNewer = (it: Answer) => (known === undefined ? it.hasSwitched : epoch(it) > known);
        if (!best.some((it) => isUsable(it) && isNewer(it))) return [followed];
    }

    return best.filter((it) => it === best.find(({ name }) => name === it.name));
}

/** Returns the server that a majority of the listed sentinels name. */
export function agreedOn(latest: Answers): string | undefined {
    return latest.find((it) => it && 2 * votes(latest, it.name) > latest.length)?.name;
}

/** A replica gets no votes, because it cannot grant a lock. */
function votes(latest: Answers, name: string): number {
    return latest.filter((it) => it?.name === name && !it.isReplica).length;
}

function highest(answers: Answer[], rank: (answer: Answer) => number): Answer[] {
    const top = Math.max(...answers.map(rank));
    return answers.filter((it) => rank(it) === top);
}
