// A program that makes one call and exits when that has ended, and the clauses that it relies on.
import { at, compute, createInvocation, imitate, sleep, world } from "../world.js";
import { FOREIGN, Nodes } from "./nodes.js";

const TTL = 15_000;
const NODE_TIMEOUT = 500;
/** A job also waits 250 ms for the mark on slower nodes. */
const MAX_ENDING = 2 * NODE_TIMEOUT + 300;

/** Each call resolves to the output of its work, if it is a success. */
export const calls = {
    async acquire({ client }, options, work) {
        const lock = await client.acquire("it", TTL, options);
        const lost = new AbortController();
        void lock.lost.then(() => lost.abort());
        return work(lost.signal, lock).finally(() => lock.release());
    },
    using: ({ client }, options, work) => client.using("it", TTL, options, work),
    shared: ({ client }, options, work) =>
        client.using("it", TTL, { ...options, shared: true }, work),
    semaphore: ({ api, client }, options, work) =>
        new api.Semaphore(client, "it", 2).using(TTL, options, work),
    once: ({ api, client }, options, work) => api.once(client, "it", 1, TTL, options, work),
    lead: ({ api, client }, options, work) => api.lead(client, "it", TTL, options, work),
};

/** Each is the last step of the work, and resolves to whether that has finished under its lock. */
export const endings = {
    returns: () => true,
    fails: () => Promise.reject(new Error("the work has failed")),
    "is stopped": (_, signal) => !signal.aborted,
    "reaches its limit": (_, signal) => untilAborted(signal),
    "loses its lock before a renewal"(program, signal) {
        program.loseLock();
        return untilAborted(signal);
    },
    "loses its lock before the release": (program) => program.loseLock(),
    "computes beyond a node timeout"() {
        compute(TTL / 2);
        return true;
    },
    "computes beyond its lease": () => compute(2 * TTL),
};

export class Program {
    #api;
    #case;
    #names;
    #nodes;
    #findings = new Set();
    #stopping = new AbortController();
    #terms = 0;
    #isFinished = false;
    /** The time of the stop or of the end of the work, whichever came last. */
    #endingSince;

    constructor(api, testCase) {
        this.#api = api;
        this.#case = testCase;
        this.#names = { semaphore: ["it#1", "it#2"], once: ["it@1"] }[testCase.call] ?? ["it"];
        this.#nodes = new Nodes(testCase.layout, this.#names);
    }

    /** Resolves to the clauses that the call has broken. */
    async run() {
        const { link, isTaken, ending, moment } = this.#case;
        imitate("node");
        if (isTaken) await this.#holdElsewhere();
        // These endings need a late timer to show the true time. In a deployed Worker, it hides the
        // computation from the call, and only `check()` finds out: see deployed.test.js.
        const runtime = ending.startsWith("computes") ? "local workerd" : "workerd";
        if (link === "worker") imitate(runtime);
        const invocation = createInvocation();
        world.invocation = invocation;
        if (ending === "is stopped") setTimeout(() => this.#stop(), moment);

        const output = await this.#call().catch(() => {});
        this.#nodes.hasExited = true;
        invocation.hasEnded = true;
        this.#judgeResult(output === "output");

        // Reservations have expired by then.
        await new Promise((wake) => at(world.now + 1000, wake));
        for (const name of this.#names) this.#judgeKey(name);
        return [...this.#findings];
    }

    loseLock() {
        this.#nodes.flushMajority();
    }

    async #holdElsewhere() {
        const { Redlatch, ioredis } = this.#api;
        const nodes = this.#nodes.connectOther().map((connection) => ioredis(connection));
        const other = new Redlatch(nodes, { acceptOtherNodes: true });
        const locks = await Promise.all(this.#names.map((name) => other.acquire(name, TTL)));
        for (const lock of locks) setTimeout(() => lock.release().catch(() => {}), 200);
    }

    #stop() {
        this.#endingSince = world.now;
        this.#stopping.abort();
    }

    #call() {
        const api = this.#api;
        const { call, link, hasScripts, ending, bug } = this.#case;
        const nodes =
            link === "worker"
                ? this.#nodes.proxies({ hasScripts }).map((options) => api.upstash(options))
                : this.#nodes
                      .connect({ hasScripts, writesLate: link === "late socket" })
                      .map((it) => api.ioredis(it));
        const client = new api.Redlatch(nodes, { acceptOtherNodes: true });
        const options = {
            signal: this.#stopping.signal,
            wait: 5000,
            nodeTimeout: NODE_TIMEOUT,
            renewUpTo: ending === "reaches its limit" ? 1000 : 10 * TTL,
        };

        const begin = (options, work) => calls[call]({ api, client }, options, work);
        const work = (signal) => this.#work(signal);
        return bug ? bug(begin, options, work) : begin(options, work);
    }

    async #work(signal) {
        this.#note("work begins after the stop", this.#stopping.signal.aborted);
        this.#terms += 1;
        this.#isFinished = false;
        try {
            // It takes this long even if it is told to stop.
            await sleep(150);
            this.#note(
                "the lock is freed during the work",
                this.#names.every((name) => this.#nodes.isFree(name)),
            );
            // A leader that has lost its lock gets a second term without trouble.
            const end = this.#terms === 1 ? endings[this.#case.ending] : endings.returns;
            this.#isFinished = await end(this, signal);
            return "output";
        } finally {
            this.#endingSince = world.now;
        }
    }

    #judgeResult(isSuccess) {
        this.#note("the call ends late", world.now - this.#endingSince > MAX_ENDING);
        if (this.#stopping.signal.aborted) return;
        this.#note("success after a loss", isSuccess && !this.#isFinished);
        this.#note(
            "the call fails without a reason",
            this.#terms === 0 || (this.#isFinished && !isSuccess),
        );
    }

    #judgeKey(name) {
        const values = this.#nodes.values(name);
        const isMark = (value) => value?.endsWith("fffffffe");
        if (this.#case.call === "once" && this.#isFinished) {
            this.#note(
                "a finished job lacks a mark",
                !values.every((value) => isMark(value) || value === FOREIGN),
            );
        } else if (values.filter(isMark).length >= this.#nodes.majority) {
            this.#note("an unfinished job is marked", true);
        } else {
            this.#note("the lock is still taken", !this.#nodes.isFree(name));
        }
    }

    #note(finding, hasHappened) {
        if (hasHappened) this.#findings.add(finding);
    }
}

function untilAborted(signal) {
    return new Promise((resolve) => signal.addEventListener("abort", () => resolve()));
}
