// Runs a job once, although many replicas of a program start it.
import { type Client, type Work, finish, workOf } from "./client.js";
import {
    AcquireError,
    InvalidRequestError,
    NoQuorumError,
    type RedlatchError,
    type Vote,
    traced,
} from "./error.js";
import { Lock } from "./lock.js";
import { ASK_MS, type Context, type Sighting, askAll, isDenied, look } from "./loop.js";
import { type LockOptions, shown } from "./options.js";
import { ALWAYS, isContended, pause, refuseShared, rejecting } from "./recipe.js";

/** The end of the token of a job that is done: `Token::done`. */
const DONE = "fffffffe";

/**
 * Runs `work` unless another client has run `job` for the same `run`, or is running it. Then
 * resolves to `null`; with `wait`, when the job is done or that time has passed.
 *
 * `run` names the scheduled time, so that all replicas mean the same run. The nodes remember it for
 * `keep` ms: longer than replicas can be late, the `wait` included. If `work` throws, another
 * replica that waits or asks later runs the job. If the process crashes, or most nodes crash just
 * as `work` starts, no replica runs the job until `keep` is over.
 *
 * Rejects with `ContendedError` if keys are in the way, but no majority shows who has won the run.
 */
export async function once<T>(
    redlatch: Client,
    job: string,
    run: string | number | Date,
    keep: number,
    ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
): Promise<T | null> {
    const [given, work] = workOf<T>("once", rest);
    const options = { renewUpTo: ALWAYS, ...given, wait: given.wait ?? 0 };
    refuseShared(options);
    if (options.wait >= keep) throw new InvalidRequestError("`wait` must be shorter than `keep`");
    const name = `${job}@${nameOf(run)}`;
    const context = await redlatch.ready();
    // The test double has no attempts that fail half-way, and its timers may stand still.
    const ttl = redlatch.fake ? keep : context.core.claim_ttl(keep);
    if (redlatch.fake?.isHopeless([name])) options.wait = 0;
    const claim = await traced(compete(redlatch, context, name, ttl, ttl < keep, options));
    if (claim === null) return null;
    const lock =
        ttl < keep ? await traced(prolong(redlatch, context, claim, keep, options)) : claim;
    let output: T;
    try {
        output = await redlatch.work(lock, options.signal, work);
    } catch (error) {
        await finish(lock.release(), options);
        throw error;
    }
    await finish(markDone(context, name, lock), options);
    return output;
}

/**
 * Whether a client has finished `job` for this `run`. Ask after {@link once} has resolved to
 * `null`: otherwise the other client is still at work, and may fail.
 */
export async function isDone(
    redlatch: Client,
    job: string,
    run: string | number | Date,
): Promise<boolean> {
    const context = await redlatch.ready();
    const half = context.nodes.length / 2;
    const count = (answers: (Sighting | undefined)[]): number =>
        answers.filter((answer) => answer?.holder?.endsWith(DONE)).length;
    const isDecided = (answers: Sighting[]): boolean =>
        count(answers) > half || answers.length - count(answers) >= half;
    return count(await look(context, [`${job}@${nameOf(run)}`], ASK_MS, isDecided)) > half;
}

/** The text that names a run, which is the same on all replicas, whatever their time zone. */
function nameOf(run: string | number | Date): string {
    if (run instanceof Date && !Number.isNaN(run.getTime())) return run.toISOString();
    if (typeof run === "string" || Number.isFinite(run)) return `${run}`;
    throw new InvalidRequestError(
        `a run must be a string, a number or a Date, and is ${shown(run)}`,
    );
}

/**
 * Takes the lock of a run for `ttl` ms, or resolves to `null` if another client has won it. A key
 * of this ttl is no sign of that if it `isClaim`: its attempt may have failed.
 */
async function compete(
    redlatch: Client,
    context: Context,
    name: string,
    ttl: number,
    isClaim: boolean,
    options: LockOptions & { wait: number },
): Promise<Lock | null> {
    const { core, clock, nodes, isHttp } = context;
    const { wait, signal } = options;
    const claim = isClaim ? { ...options, minValidity: 0 } : options;
    const giveUpAt = clock.performance() + wait;
    const isWon = ({ remaining = Infinity }: Sighting): boolean => remaining > ttl;
    // The winner needs four more rounds: to acquire, to extend twice, and to mark the job as done.
    let requests = 4 * nodes.length;
    for (;;) {
        let error: AcquireError;
        try {
            const extras = { isSingleAttempt: true, otherRequests: requests };
            return await redlatch.acquireLock(name, ttl, claim, extras);
        } catch (thrown) {
            if (!(thrown instanceof AcquireError) || isHopeless(context, thrown)) throw thrown;
            error = thrown;
        }
        requests += 2 * nodes.length;
        const isTaken = isContended(error);
        let watched = isTaken ? rejecting(context, error) : [...nodes];
        const hasWinner = (vote?: Vote): boolean => vote?.vote === "rejected" && isWon(vote);
        const won = new Set(nodes.filter((_, index) => hasWinner(error.votes[index])));
        // Until then, the claims that are in the way get a winner or expire.
        const decidedAt = Math.min(clock.performance(), giveUpAt + 2 * ttl) + ttl + ASK_MS;
        let hasNews = false;
        for (let turn = Math.floor(Math.random() * nodes.length); ; turn += 1) {
            const isRunning = isClaim ? 2 * won.size > nodes.length : isTaken || won.size > 0;
            const isUndecided = isTaken && !isRunning;
            const until = isUndecided ? Math.max(giveUpAt, decidedAt) : giveUpAt;
            const left = until - clock.performance();
            if (left <= 0) return isRunning ? null : Promise.reject(error);
            const most = isUndecided ? Math.min(left, ASK_MS) : left;
            const random = isRunning ? 0 : 256 * Math.random();
            if (isRunning || !hasNews)
                await pause(core.look_after(isHttp ? requests : 0, most, random), signal);
            if (signal?.aborted) throw signal.reason;
            const node = watched[turn % watched.length];
            if (node === undefined) break;
            const [seen] = await look({ ...context, nodes: [node] }, [name], ASK_MS, () => false);
            requests += 1;
            if (seen?.holder === null) break;
            // Only a client that has finished the job writes this, so one node is proof.
            if (seen?.holder?.endsWith(DONE)) return null;
            hasNews = false;
            if (seen?.holder === undefined) {
                watched = watched.filter((other) => other !== node);
            } else if (!isClaim || isWon(seen)) {
                hasNews = !won.has(node);
                won.add(node);
            } else if (won.has(node) || !isTaken) {
                // A new claim, of which only an attempt tells more.
                break;
            }
        }
    }
}

/** Whether so many nodes deny access that waiting is of no use. */
function isHopeless({ core, nodes }: Context, { votes }: AcquireError): boolean {
    return 2 * votes.filter(({ error }) => error && isDenied(core, error)).length >= nodes.length;
}

/** Turns a claim into a lock for `keep` ms. If that fails, the claim is released. */
async function prolong(
    redlatch: Client,
    context: Context,
    claim: Lock,
    keep: number,
    options: LockOptions,
): Promise<Lock> {
    const { resources, loop } = claim;
    // An extension that overtook the acquire would leave its node with the claim alone.
    const { token, fence, latest: after } = loop;
    const lease = { token, fence, remaining: loop.remaining(), after };
    let lock = claim;
    try {
        const adopted = redlatch.adoptLoop(context, resources, keep, options, lease, {});
        lock = new Lock(resources, adopted, options);
        loop.detach();
        await lock.extend();
        return lock;
    } catch (error) {
        await finish(lock.release(), options);
        if (lock === claim) throw error;
        const text = `\`${resources}\` cannot be locked: too few nodes extended it`;
        throw new NoQuorumError(text, (error as RedlatchError).votes);
    }
}

/** Leaves the lock on the nodes for its full ttl, as a note that its job is done. */
async function markDone(context: Context, name: string, lock: Lock): Promise<void> {
    // If this fails, the nodes remember the run for less time.
    await lock.extend().catch(() => {});
    if (!lock.isValid) return;
    lock.loop.detach();
    const mark = lock.loop.token.slice(0, -DONE.length) + DONE;
    const majority = Math.floor(context.nodes.length / 2) + 1;
    await askAll(context, ["SET", context.keyPrefix + name, mark, "XX", "KEEPTTL"], majority);
}
