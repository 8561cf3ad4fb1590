// Judges a run as the README's table of guarantees does, and explains the verdict.
import { nameOf } from "../../../harness/simulator/src/report/page/history.mjs";
import { MS } from "./stories.js";

/** As in `src/lib.rs`. */
const TTL = 1_500 * MS;
/** A node accepts a lock at most this long before the grant: the node timeout. */
const ATTEMPT = TTL / 10;

const FENCE = { text: "check a fence", link: "/using.html#protect-a-write-with-the-fence" };
const CLAIM = { text: "claim each row with a fence", link: "/using.html#claim-a-row" };
const GUARD = { text: "use the restart guard", link: "/nodes.html#restart-guard" };

/**
 * @typedef {{ isNaive: boolean, isGuarded: boolean }} Lock
 * @typedef {{ text: string, isBad: boolean }} Fact
 * @typedef {{ cause: string, remedy: { text: string, link: string } }} Reason Two halves of a
 * sentence.
 */

/**
 * Returns what has happened until `now`. A bad verdict has a reason, and so has a good verdict that
 * the lock does not guarantee.
 *
 * @param {object} story The result of `storyOf`.
 * @param {Lock} lock
 * @param {number} now
 * @returns {{ facts: Fact[], reason?: Reason }}
 */
export function verdictOf(story, lock, now) {
    const overlaps = overlapsOf(story).filter(({ at }) => at <= now);
    const overlap = overlaps.findLast(({ isHeld }) => isHeld) ?? overlaps.at(-1);
    const writes = story.lanes.r0.accesses.filter(({ at }) => at <= now);
    const lost = writes.filter((write) => write.lost_update).length;
    const rejected = writes.filter((write) => !write.accepted).length;

    const facts = [];
    if (overlap) facts.push({ text: overlap.isHeld ? "two holders" : "work outlasts its lock", isBad: true });
    else facts.push({ text: "one client at a time", isBad: false });
    if (lost) facts.push({ text: counted(lost, "update lost", "updates lost"), isBad: true });
    if (rejected) facts.push({ text: counted(rejected, "late write rejected", "late writes rejected"), isBad: false });

    return { facts, reason: overlap ? explain(story, lock, overlap) : caveatOf(story, lock, now) };
}

const counted = (count, one, many) => `${count} ${count === 1 ? one : many}`;

/**
 * Returns the grants that a `rival` got while another client was still at work, each with that
 * client's `lease`, which may have ended.
 */
function overlapsOf(story) {
    const jobs = story.leases.map((lease) => ({ lease, end: endOfWork(story, lease) }));
    return story.leases.flatMap(({ client, from: at }) =>
        jobs
            .filter(({ lease, end }) => lease.client !== client && lease.from <= at && at < end)
            .map(({ lease }) => ({ at, lease, rival: client, isHeld: at < lease.to })));
}

/** Work ends when its client has released the lock or learned of its loss, and has written. */
function endOfWork({ history, lanes }, lease) {
    const isEnd = ({ process, f }) => process === lease.client && (f === "release" || f === "lost");
    const stopped = history.events.slice(lease.index).find(isEnd)?.time_ns ?? Infinity;
    const leaseOf = (write) =>
        lanes[`c${write.client}`].leases.findLast(({ from, fence }) => from <= write.at && fence === write.fence);
    const written = lanes.r0.accesses.findLast((write) => leaseOf(write) === lease)?.at ?? 0;
    return Math.max(stopped, written);
}

/** Returns which kinds of fault have struck the nodes between two times. */
function nodeFaults({ nodes, faults }, from, to) {
    const isWithin = (span) => span.from <= to && span.to >= from;
    return { hasRestart: nodes.some(({ down }) => down.some(isWithin)), hasFastClock: faults.some(isWithin) };
}

/** @returns {Reason} */
function explain(story, { isNaive, isGuarded }, { at, lease, rival, isHeld }) {
    const who = nameOf(story, lease.client);
    const { hasRestart, hasFastClock } = nodeFaults(story, lease.from - ATTEMPT, at);
    const pause = story.lanes[lease.client].paused.find(({ from, to }) => from <= at && to >= lease.from);
    // The naive lock's lease has no end, so go by the ttl of its keys.
    const hasRunOut = isNaive ? at >= Math.min(lease.from, pause?.from ?? Infinity) + TTL : !isHeld;
    const isPauseToBlame = pause && (hasRunOut || !(hasRestart || hasFastClock));
    // A client that is paused while the nodes' replies are in flight wakes up with expired keys.
    const isGrantStale = isHeld && !pause && !hasRestart && !hasFastClock;

    if (isPauseToBlame || isGrantStale) {
        const paused = isGrantStale ? nameOf(story, rival) : who;
        const limit = isNaive ? "and this lock has no fence, so use one that lets you" : "which no lock can prevent, so";
        return { cause: `${paused} was paused for longer than its lock lasted, ${limit}`, remedy: isNaive ? FENCE : toProtectData(FENCE) };
    }
    if (!isHeld) {
        return { cause: `${who}'s lock had ended before its last write arrived, so`, remedy: toProtectData(CLAIM) };
    }

    const hasForgotten = hasRestart && !isGuarded;
    const causes = [hasForgotten && "nodes restarted without their data", hasFastClock && "clocks ran ahead"];
    const cause = `While ${who} held the lock, ${causes.filter(Boolean).join(" and ")}`;
    if (isNaive) return { cause: `${cause}, and its keys were gone early, so use a lock that lets you`, remedy: FENCE };
    if (hasFastClock) {
        const remedy = toProtectData(hasRestart ? CLAIM : FENCE);
        return { cause: `${cause}, which ends keys early and is a known limit of Redlock, so`, remedy };
    }
    return { cause: `${cause}, and ${who} did not notice in time; to rule that out,`, remedy: GUARD };
}

/** @returns {Reason | undefined} */
function caveatOf(story, { isNaive, isGuarded }, now) {
    const { hasRestart, hasFastClock } = nodeFaults(story, 0, now);
    const hasPause = story.clients.some(({ paused }) => paused.some(({ from }) => from <= now));

    if (hasFastClock) return { cause: "That is not guaranteed when clocks run ahead, which is a known limit of Redlock, so", remedy: toProtectData(FENCE) };
    if (hasPause) return { cause: "That is not guaranteed when a holder is paused, so", remedy: toProtectData(FENCE) };
    if (!hasRestart || isGuarded) return undefined;
    if (isNaive) return { cause: "That is not guaranteed when nodes lose data, so", remedy: toProtectData(CLAIM) };
    return { cause: "After a restart, Redlatch waits 6 s for work to end or stop; if yours needs longer,", remedy: GUARD };
}

const toProtectData = ({ text, link }) => ({ text: `${text} to protect your data`, link });
