// A correct application on a bad day. Its one fault is far shorter than its waits and ttls, or
// strikes only a minority, so every error is a finding. The one exception is a call over REST in a
// Worker that has spent its request budget, and says so.
import { subscribe } from "node:diagnostics_channel";
import { createNodes } from "./node.js";
import { all, at, compute, createInvocation, imitate, note, pick, random, sleep, world } from "./world.js";

const [TTL, SHORT_TTL, WAIT, KEEP, PERMITS] = [60_000, 4500, 25_000, 3_600_000, 2];
/** Over HTTP, a call with the default wait makes so many requests at most. */
const [DEFAULT_WAIT, MAX_REQUESTS] = [10_000, 40];
/** An invocation's requests on Cloudflare's free plan, and the default node timeout over HTTP. */
const [FREE_PLAN, NODE_TIMEOUT] = [50, 1500];
/** How many calls that came clearly later may be served before a waiter, without a fault. */
const MAX_OVERTAKEN = 4;
/** A crowd's callers, the work of each, and their wait, which leaves time for all. */
const [CROWD, CROWD_WORK, CROWD_WAIT] = [20, 1000, 30_000];

const FAILURE = new Error("the job has failed");

/** The locks that are held, and the permits that were granted, by the events of the package. */
const balances = new Map();
let grants = 0;
subscribe("redlatch:acquired", () => {
    grants += 1;
    if (world.invocation) world.invocation.hasGrant = true;
});
for (const [event, change] of [["acquired", 1], ["released", -1], ["lost", -1]])
    subscribe(`redlatch:${event}`, ({ resources }) => balances.set(`${resources}`, (balances.get(`${resources}`) ?? 0) + change));

/** Each takes the lock of `name` for the time of `work`. */
const calls = {
    using: ({ client }, name, options, work) => client.using(name, TTL, options, work),
    readers: ({ client }, name, options, work) => client.using(name, TTL, options, work),
    several: ({ client }, name, options, work) => client.using([`{${name}}a`, `{${name}}${pick("b", "c")}`], TTL, options, work),
    once: ({ api, client }, name, options, work) => api.runOnce(client, name, 1, KEEP, { ...options, ...pick({}, { recoverAfter: TTL }) }, work),
    lead: ({ api, client }, name, options, work) => api.lead(client, name, TTL, options, work),
    semaphore: ({ api, client }, name, options, work) => new api.Semaphore(client, name, PERMITS).using(TTL, options, work),
    "drop-in": ({ client }, name, _, work) => client.using([name], TTL, { retryCount: WAIT / 200 }, work),
    // The work outlasts the ttl.
    extend: (context, name, options, work) => calls.acquire(context, name, options, async (_, lock) => {
        while (!(await lock.extend(TTL).then(() => true, (error) => (error.name === "AtRiskError" ? false : Promise.reject(error))))) await sleep(100);
        await work(undefined, lock);
        await sleep(SHORT_TTL);
    }, SHORT_TTL),
    async acquire({ client, plan }, name, options, work, ttl = TTL) {
        const lock = await client.acquire(name, ttl, options);
        await work(undefined, lock);
        await lock.release().catch((error) => (error.name === "UnconfirmedError" && plan.fault.kind !== "none") || Promise.reject(error));
    },
};

/**
 * Draws a situation. Its `load` is one of these:
 *
 * rivals  a few calls for one lock, some of which give up
 * crowd   20 calls for one lock, each with its own client
 * stream  workers that take one lock again and again, beside a call that waits for it
 * burst   many calls of one client at once, for different locks
 * ending  two such bursts on the global client of a worker; one of their invocations ends half-way
 * later   a burst after an episode, which the client has to serve about as fast as a new one
 * crash   a job whose invocation ends while it runs, and a replica that comes later
 * together  a waiter whose semaphore gets all its permits back at the same moment
 * lists   a burst for locks that a client with another list of nodes holds
 * checks  a Worker that checks its lock at a random moment, after a computation or a lost request
 */
export function draw() {
    const load = random() < 0.04 ? pick("later", "later", "crash", "together", "crowd") : random() < 0.1 ? "checks" : random() < 0.9 ? "rivals" : random() < 0.8 ? "stream" : pick("burst", "burst", "ending", "lists");
    const transport = ["lists", "together"].includes(load) || (!["ending", "crash", "checks"].includes(load) && pick(true, false)) ? "socket" : pick("pipelines", "pipelines", "requests");
    const isSocket = transport === "socket";
    const nodes = load === "lists" ? 5 : pick(1, 3, 3, isSocket ? 5 : 3);
    const from = random() * 1200;
    const kind = ["rivals", "burst", "ending"].includes(load) ? pick("none", "outage", "hang", "lost answers") : "none";
    // Over HTTP, waiters for a permit have no order.
    const fitting = { crowd: ["using", "semaphore", "once"], later: ["using"], checks: ["acquire"], crash: ["once"], together: ["semaphore"], stream: isSocket ? ["using", "semaphore"] : ["using"] };
    return {
        load,
        transport,
        nodes,
        call: pick(...(fitting[load] ?? Object.keys(calls).filter((it) => isSocket || it !== "drop-in"))),
        runtime: isSocket || load === "later" ? "node" : load === "ending" ? pick("workerd", "other edge") : load === "crowd" ? pick("workerd", "node") : "workerd",
        trip: ["stream", "crowd"].includes(load) ? pick(2, 20) : pick(2, 30, 100),
        wait: load === "stream" ? pick(DEFAULT_WAIT, WAIT) : load === "crowd" ? CROWD_WAIT : WAIT,
        // A slow client needs few calls to be overloaded.
        cost: load === "burst" && isSocket ? 1.5 / nodes : 0.02,
        fault: { kind, nodes: pick(nodes, 1), from, to: from + pick(300, 1000) },
        // In a Worker, another request computes for this long, again and again.
        neighbour: pick(0, 50, 200),
    };
}

export class Application {
    findings = new Set();
    #api;
    #plan;
    #nodes;
    /** For each name: who is at work, how often work has begun, and the last fence of a writer. */
    #resources = new Map();
    #waiters = new Set();
    #works = 0;
    /** The tokens of the permits with which work has begun. */
    #heldPermits = new Set();

    constructor(api, plan) {
        [this.#api, this.#plan, this.#nodes] = [api, plan, createNodes(plan)];
        imitate(plan.runtime);
    }

    async run() {
        balances.clear();
        grants = 0;
        if (this.#plan.runtime === "workerd") this.#startNeighbour();
        await this[this.#plan.load]();
        // Releases are repeated at growing intervals.
        await new Promise((wake) => at(Math.max(world.now, this.#plan.fault.to) + 5000, wake));
        for (const name of this.#resources.keys()) {
            const keys = [name, `{${name}}a`, `${name}#1`, `${name}#2`];
            const left = this.#nodes.map((node) => node.execute(["MGET", ...keys]).map((token) => this.#isLeft(node, token)));
            const isTaken = (_, index) => 2 * left.filter((ofNode) => ofNode[index]).length > left.length;
            if (!name.startsWith("ended") && keys.some(isTaken)) this.#find("a key without a holder");
            const marks = this.#nodes.filter((node) => node.execute(["MGET", `${name}@1`])[0]?.endsWith("fffffffe"));
            const [{ isDone, runs }, isMarked] = [this.#resources.get(name), 2 * marks.length > this.#nodes.length];
            if (isDone && !isMarked) this.#find("a finished job has no mark");
            if (isMarked && runs === 0) this.#find("a job that has failed is marked");
        }
        for (const [name, balance] of balances)
            if (balance !== 0 && name.includes("job")) this.#find("the events do not add up", name);
        // These loads also take locks in which no work begins.
        const hasIdleGrants = ["ending", "lists"].includes(this.#plan.load);
        if (this.#plan.call === "semaphore" && !hasIdleGrants && grants !== this.#works) this.#find("a call shows as several grants");
    }

    rivals() {
        const common = pick(undefined, this.#client());
        const count = this.#plan.call === "extend" ? 1 : pick(1, 2, 4);
        // Alone, a call has the time to be renewed.
        const ms = () => (count === 1 && !["acquire", "extend"].includes(this.#plan.call) && random() < 0.1 ? TTL * 1.2 : pick(20, 400));
        return all(count, () => this.#invoke(random() * 500, () => {
            const controller = new AbortController();
            if (random() < 0.15) setTimeout(() => controller.abort(), random() * 600);
            return this.#call(common ?? this.#client(), "job", ms(), controller.signal);
        }));
    }

    crowd() {
        return all(CROWD, () => this.#invoke(random() * 500, () => this.#call(this.#client(), "job", CROWD_WORK)));
    }

    async stream() {
        let isServed = false;
        const workers = all(PERMITS, async () => {
            for (const client = this.#client(); !isServed; ) await this.#invoke(0, () => this.#call(client, "job", 190 + 20 * random()));
        });
        await this.#invoke(300 + random() * 200, () => this.#call(this.#client(), "job", 20));
        isServed = true;
        await workers;
    }

    burst(client = this.#client(), prefix = "job", onStart = () => {}) {
        const count = { socket: 400, pipelines: pick(50, 100), requests: 40 }[this.#plan.transport];
        // A client that cannot tell invocations apart joins only the commands of one turn.
        const isFew = this.#plan.runtime === "other edge";
        const spread = pick(0, 50);
        return this.#invoke(prefix === "job" ? 10 : 0, () => (onStart(), all(isFew ? 6 : count, async (index) => {
            if (spread) await sleep(random() * spread);
            await this.#call(client, prefix + index, 10 + random() * spread);
        })));
    }

    ending() {
        const client = this.#client();
        void this.burst(client, "ended", () => setTimeout(() => (world.invocation.hasEnded = true), random() * 3 * this.#plan.trip));
        return this.burst(client);
    }

    async crash() {
        const deliver = (ms, work) => this.#invoke(ms, () => this.#api.runOnce(this.#client(), "ended", 1, KEEP, { recoverAfter: TTL }, work));
        void deliver(0, () => ((world.invocation.hasEnded = true), sleep(1)));
        if ((await deliver(TTL / 2, () => {})).state !== "running") this.#find("a job runs beside one that may be alive");
        if ((await deliver(TTL / 2 + 2000, () => {})).state !== "ran") this.#find("a crashed job does not run again");
    }

    together() {
        const end = sleep(1000);
        return all(PERMITS + 1, (index) => sleep(index * 250).then(() => this.#call(this.#client(), "job", index < PERMITS ? end : 20)));
    }

    async later() {
        const [plan, old] = [this.#plan, this.#client()];
        const timed = async (client, prefix, count, gap) => {
            // Outside of a worker, HTTP has as many connections as it needs.
            world.invocation = { ...createInvocation(), connections: Infinity };
            const since = world.now;
            await all(count, (index) => sleep(index * gap).then(() => client.using(prefix + index, TTL, { wait: WAIT }, () => {})));
            return world.now - since;
        };
        const trip = pick(30, 100, 250, 340);
        const episodes = {
            "a fast network": () => (plan.trip = 1),
            "a slow hour": () => (plan.trip = 350),
            "an outage": () => Object.assign(plan.fault, { kind: pick("outage", "hang"), nodes: plan.nodes, from: 0, to: 3000 }),
            "a burst": () => (plan.trip = trip),
        };
        episodes[(plan.episode = pick(...Object.keys(episodes)))]();
        await timed(old, "before", 100, plan.episode === "a burst" ? 0 : 20);
        plan.trip = trip;
        await timed(old, "meanwhile", 100, 50);
        const [ofOld, ofNew] = [await timed(old, "old", 300, 0), await timed(this.#client(), "new", 300, 0)];
        if (plan.transport === "socket" && ofNew > 12 * trip + 100) this.#find("a slow network keeps the window small", `${ofNew} ms`);
        if (ofOld > 1.2 * ofNew + 4 * trip) this.#find("an old client is slower than a new one", `${ofOld} and ${ofNew} ms`);
    }

    async lists() {
        const { Redlatch, ioredis } = this.#api;
        const nodes = this.#nodes.map((node) => ioredis(node.connect()));
        const late = (node) => ({ ...node, send: (...args) => node.send(...args).finally(() => sleep(this.#plan.trip / 2)) });
        // The node that both lists have answers first, so its rejection prevents the grant.
        const [holder, client] = [new Redlatch(nodes.slice(0, 3)), new Redlatch([nodes[2], ...nodes.slice(3).map(late)])];
        for (let round = 0; round < 2; round += 1) await all(20, (index) => client.using(`warm${index}`, TTL, () => {}));
        await all(20, (index) => holder.acquire(`held${index}`, TTL));
        await sleep(500);
        await all(20, (index) => client.tryAcquire(`held${index}`, TTL).then(() => this.#find("two holders"), () => {}));
    }

    checks() {
        const { trip, neighbour } = this.#plan;
        const [ttl, renewUpTo] = [pick(15_000, TTL, 600_000), pick(undefined, KEEP)];
        const computation = pick(0, 0, 300_000, random() * Math.min(2 * ttl, 300_000));
        const [isRevoked, losesRequest] = [random() < 0.3, computation === 0 && pick(true, false)];
        const hasKey = (node) => node.execute(["MGET", "report"])[0];

        return this.#invoke(0, async () => {
            const lock = await this.#client().acquire("report", ttl, { renewUpTo });
            // The first renewal leaves after a third of the ttl.
            await sleep(pick(random() * ttl / 2, ttl / 3 + (random() - 0.75) * 2 * trip));
            const secondsLeft = (lock.remaining() - computation) / 1000;
            compute(computation);
            for (const node of this.#nodes) {
                if (isRevoked) node.flush();
                node.losesRequest = losesRequest;
            }

            const [since, wasLost] = [world.now, 2 * this.#nodes.filter(hasKey).length < this.#nodes.length];
            const isHeld = (await lock.check()) > 0;
            if (isHeld && wasLost) this.#find("a check confirms a lost lock");
            if (!isHeld && !wasLost && secondsLeft > 5) this.#find("a check loses a lock");
            if (world.now - since > NODE_TIMEOUT + 3 * trip + 4 * neighbour) this.#find("a check takes too long");
            // Renewals make further requests, whether or not there is a check.
            if (!renewUpTo && world.invocation.requests > FREE_PLAN) this.#find("too many requests", world.invocation.requests);
        });
    }

    #client() {
        const { Redlatch, Redlock, ioredis, upstash } = this.#api;
        const { call, transport } = this.#plan;
        if (call === "drop-in") return new Redlock(this.#nodes.map((node) => node.connect()));
        const options = { token: "secret", ...(transport === "requests" && { batch: false }) };
        return new Redlatch(this.#nodes.map((node) =>
            transport === "socket" ? ioredis(node.connect()) : upstash({ url: `https://n${node.index}.test`, fetch: node.fetch, ...options })));
    }

    /** Takes about a quarter of the isolate's time, so that the timers of all others are late. */
    #startNeighbour() {
        const ms = this.#plan.neighbour;
        if (ms === 0) return;

        at(world.now + random() * 6 * ms, () => {
            compute(ms);
            this.#startNeighbour();
        });
    }

    /** Runs `handler` after `ms`. In a worker, its invocation ends when `waitUntil` has no work. */
    #invoke(ms, handler) {
        const invocation = this.#plan.transport === "socket" ? null : createInvocation();
        return new Promise((resolve) => at(world.now + ms, async () => {
            resolve(await handler());
            if (!invocation) return;
            while (invocation.background.length > 0) await invocation.background.pop();
            invocation.hasEnded = true;
        }, invocation));
    }

    async #call(client, name, ms, signal) {
        const { invocation } = world;
        const plan = this.#plan;
        const caller = { since: world.now, overtaken: 0, isReader: plan.call === "readers" && pick(true, false) };
        const options = { wait: plan.wait, signal, shared: caller.isReader, ...(invocation && { waitUntil: (work) => invocation.background.push(work) }) };
        if (!this.#resources.has(name)) this.#resources.set(name, { holders: new Set(), runs: 0, fence: 0 });
        const resource = this.#resources.get(name);
        const work = async (_, lock) => {
            note(() => `the call of ${caller.since.toFixed(1)} works on ${name}`);
            if (world.invocation !== invocation) this.#find("work runs in another invocation");
            if (plan.wait === DEFAULT_WAIT && invocation?.requests > MAX_REQUESTS) this.#find("too many requests");
            this.#enter(resource, caller, lock);
            const validUntil = lock?.validUntil;
            await (ms.then ? ms : sleep(ms));
            // Both times are rounded, and so are the readings in them.
            if (lock?.validUntil < validUntil - 2) this.#find("a lease shrinks faster than time passes");
            resource.holders.delete(caller);
            // A job that was asked to stop is not done, and neither is one that throws.
            const fails = plan.call === "once" && random() < 0.15;
            if (signal?.aborted || fails) resource.runs -= 1;
            if (fails) throw FAILURE;
        };
        this.#waiters.add(caller);
        // After a repeated acquire, the client checks its servers between the grant and the work. A
        // call that is cancelled just then has had its one grant, and does no work.
        signal?.addEventListener("abort", () => {
            if (invocation?.hasGrant && this.#waiters.has(caller)) grants -= 1;
        });
        try {
            const outcome = await calls[plan.call]({ api: this.#api, client, plan }, name, options, work);
            resource.isDone ||= outcome?.state === "ran";
            if (outcome?.state && resource.runs !== 1 && !signal?.aborted) this.#find(`the job ran ${resource.runs} times`);
        } catch (error) {
            const isExpected = error === signal?.reason || error === FAILURE || this.#namesSpentBudget(error, invocation);
            if (!isExpected) this.#find(error.name, error.message);
        }
        this.#waiters.delete(caller);
    }

    /** Whether the error names a budget that applies, and the invocation has used much of it. */
    #namesSpentBudget(error, invocation) {
        const isMetered = this.#plan.runtime !== "node" && this.#plan.transport !== "socket";
        return isMetered && error.message.includes("limited by its request budget") && invocation.requests > MAX_REQUESTS / 2;
    }

    #enter(resource, caller, lock) {
        const { call, load, trip } = this.#plan;
        const holders = [...resource.holders.add(caller)];
        resource.runs += 1;
        this.#works += 1;
        if (holders.length > (call === "semaphore" ? PERMITS : 1) && !holders.every((it) => it.isReader)) this.#find("two holders");
        if (call === "semaphore")
            for (const node of this.#nodes) this.#heldPermits.add(node.execute(["MGET", ...lock.resources])[0]);
        if (lock && call !== "semaphore" && !caller.isReader) {
            if (lock.fence <= resource.fence) this.#find("a fence did not rise");
            resource.fence = lock.fence;
        }
        this.#waiters.delete(caller);
        if (load !== "stream") return;
        for (const waiter of this.#waiters)
            if (waiter.since + trip < caller.since && ++waiter.overtaken > MAX_OVERTAKEN) this.#find("a waiter is passed over");
    }

    /** Whether the client should have removed this key. See docs/limits.md and docs/edge.md. */
    #isLeft(node, token) {
        const { call, transport, nodes, fault } = this.#plan;
        if (!token || transport === "socket") return Boolean(token);

        // Only the answer to the acquire could have shown that it ran after its release.
        const wasOvertaken = fault.kind === "lost answers" && node.overtakenTokens.has(token);
        // A failed attempt at a permit releases only once, which an outage can swallow.
        const isOutage = fault.kind === "outage" && fault.nodes === nodes;
        const wasSwallowed = call === "semaphore" && isOutage && !this.#heldPermits.has(token);
        return !wasOvertaken && !wasSwallowed;
    }

    #find(finding, detail = "") {
        note(() => `FINDING ${finding} ${detail}`);
        this.findings.add(finding);
    }
}
