// Decides which primary to follow if sentinels disagree.
//
// `node/primary.rs` of the Rust driver has the same rule, and `tests/sentinels.txt` tests both.

/** A sentinel's view of the primary. */
export interface SentinelReply {
    readonly place: { readonly host: string; readonly port: number };
    /** `place` as a string. */
    readonly name: string;
    /**
     * The configuration epoch. It grows with each failover, but restarts at 0 in a new
     * configuration file. Missing if the user lacks the ACL permission to query it.
     */
    readonly epoch: number | undefined;
    readonly isDown: boolean;
    readonly isReplica: boolean;
    /** Whether the sentinel's previous reply named another server. */
    readonly hasSwitched?: boolean;
}

/** The latest reply of each listed sentinel, or `undefined` if that sentinel has none. */
export type Replies = readonly (SentinelReply | undefined)[];

/**
 * Chooses the primary, and returns a reply that names it. If several servers tie, returns one reply
 * for each of them. `followed` is the previous choice.
 */
export function choose(latest: Replies, followed: SentinelReply | undefined): SentinelReply[] {
    const replies = latest.filter((it) => it !== undefined);
    const agreed = agreedOn(latest);
    const hasEpochs = replies.every((it) => it.epoch !== undefined);
    const epoch = (it: SentinelReply): number => (hasEpochs ? Number(it.epoch) : 0);

    // Ignore a sentinel if it disagrees with the majority, and its own choice is down or a replica.
    // Do so even if its epoch is higher: a sentinel that is left over from an earlier set-up keeps
    // its high epoch for ever.
    const isOutvoted = (it: SentinelReply): boolean => agreed !== undefined && agreed !== it.name;
    const isUsable = (it: SentinelReply): boolean => !it.isDown && !it.isReplica;
    const credible = replies.filter((it) => isUsable(it) || !isOutvoted(it));
    const best = highest(highest(credible, epoch), (it) => votes(latest, it.name));

    // Without a majority, stay with `followed` unless a reply names a newer, usable primary. The
    // sentinels that replied may be stale, while the up-to-date ones are unresponsive.
    if (followed && !agreed) {
        const known = hasEpochs ? followed.epoch : undefined;
        const isNewer = (it: SentinelReply) =>
            known === undefined ? it.hasSwitched : epoch(it) > known;
        if (!best.some((it) => isUsable(it) && isNewer(it))) return [followed];
    }

    return best.filter((it) => it === best.find(({ name }) => name === it.name));
}

/** Returns the server that a majority of the listed sentinels name. */
export function agreedOn(latest: Replies): string | undefined {
    return latest.find((it) => it && 2 * votes(latest, it.name) > latest.length)?.name;
}

/**
 * Counts the sentinels that name this server. A sentinel that reports it as a replica does not
 * count, because a replica cannot grant a lock.
 */
function votes(latest: Replies, name: string): number {
    return latest.filter((it) => it?.name === name && !it.isReplica).length;
}

function highest(
    replies: SentinelReply[],
    rank: (reply: SentinelReply) => number,
): SentinelReply[] {
    const top = Math.max(...replies.map(rank));
    return replies.filter((it) => rank(it) === top);
}
