// Planted bugs. Each wraps the package, and the simulation has to report its finding.
import { givingUp, slowBurst } from "./rates.js";
import { sleep } from "./world.js";

const isContended = (error) => error.name === "ContendedError";

export const bugs = [
    {
        name: "`recoverAfter` is ignored",
        finding: "a crashed job does not run again",
        plant: ({ runOnce }) => ({ runOnce: (client, job, run, keep, { recoverAfter: _, ...options }, work) => runOnce(client, job, run, keep, options, work) }),
        fits: ({ load }) => load === "crash",
    },
    {
        name: "a job that throws is marked as done",
        finding: "a job that has failed is marked",
        plant: ({ runOnce }) => ({
            async runOnce(client, job, run, keep, options, work) {
                let failure;
                const outcome = await runOnce(client, job, run, keep, options, async (...args) => {
                    try {
                        return await work(...args);
                    } catch (error) {
                        failure = error;
                    }
                });
                return failure ? Promise.reject(failure) : outcome;
            },
        }),
        fits: ({ call }) => call === "once",
    },
    {
        name: "a second permit is kept",
        finding: "a key without a holder",
        plant: ({ ioredis }) => ({
            ioredis(client) {
                const [node, granted] = [ioredis(client), new Set()];
                async function send(args, options) {
                    const token = args[3 + Number(args[2])];
                    if (options.isRelease && granted.delete(token) && granted.size > 0) return [1];
                    const reply = await node.send(args, options);
                    if (reply?.[0] === 1 && reply[1] > 1e15) granted.add(token);
                    return reply;
                }
                return { ...node, send };
            },
        }),
        fits: ({ load }) => load === "together",
    },
    {
        name: "a waiter for a permit gives up early",
        finding: givingUp.finding,
        plant: ({ Semaphore }) => ({
            Semaphore: class extends Semaphore {
                using = (ttl, options, work) => super.using(ttl, { ...options, wait: 100 }, work);
            },
        }),
        fits: (plan) => plan.call === "semaphore" && givingUp.fits(plan),
    },
    {
        name: "the holder of a permit does not release it around an outage",
        finding: "a key without a holder",
        plant: ({ Semaphore }) => ({
            Semaphore: class extends Semaphore {
                using = async (ttl, options, work) => work(undefined, await this.acquire(ttl, options));
            },
        }),
        fits: ({ call, transport, nodes, fault }) => call === "semaphore" && transport !== "socket" && fault.kind === "outage" && fault.nodes === nodes,
    },
    {
        name: "a client gets slower with each call",
        finding: slowBurst.finding,
        fits: slowBurst.fits,
        plant: ({ Redlatch }) => ({
            Redlatch: class extends Redlatch {
                #calls = 0;
                async using(...args) {
                    this.#calls += 1;
                    await new Promise((wake) => setTimeout(wake, 20 * this.#calls));
                    return super.using(...args);
                }
            },
        }),
    },
    {
        name: "a check takes silence for a held lock",
        finding: "a check confirms a lost lock",
        plant: ({ Redlatch }) => ({
            Redlatch: class extends Redlatch {
                async acquire(...args) {
                    const lock = await super.acquire(...args);
                    const check = lock.check.bind(lock);
                    const silence = () => new Promise((wake) => setTimeout(() => wake(lock.remaining()), 1000));
                    return Object.assign(lock, { check: () => Promise.race([check(), silence()]) });
                }
            },
        }),
        fits: ({ load }) => load === "checks",
    },
    {
        name: "a check waits for a lost request",
        finding: "a check takes too long",
        plant: ({ Redlatch }) => ({
            Redlatch: class extends Redlatch {
                acquire = (name, ttl, options) => super.acquire(name, ttl, { ...options, nodeTimeout: ttl / 4 });
            },
        }),
        fits: ({ load }) => load === "checks",
    },
    {
        name: "an extension ignores its duration",
        finding: "LostError",
        plant: ({ Redlatch }) => ({
            Redlatch: class extends Redlatch {
                acquire = (...args) => super.acquire(...args).then((lock) => Object.assign(lock, { extend: lock.extend.bind(lock, undefined) }));
            },
        }),
        fits: ({ call }) => call === "extend",
    },
    {
        name: "a burst over sockets gets no backpressure",
        finding: "NoQuorumError",
        // Each call gets a client of its own, so the calls share no window.
        plant: ({ Redlatch }) => ({
            Redlatch: class {
                constructor(nodes) {
                    this.acquire = (...args) => new Redlatch(nodes).acquire(...args);
                    this.using = (...args) => new Redlatch(nodes).using(...args);
                }
            },
        }),
        fits: ({ load, transport, call }) => load === "burst" && transport === "socket" && ["using", "readers", "several", "acquire", "extend"].includes(call),
    },
    {
        name: "a burst over HTTP sends its commands as if each node had a socket",
        finding: "NoQuorumError",
        plant: ({ upstash }) => ({ upstash: (options) => ({ ...upstash({ ...options, batch: false }), isHttp: false }) }),
        fits: ({ load, transport }) => load === "burst" && transport === "pipelines",
    },
    {
        name: "a client does not notice another list of nodes",
        finding: "two holders",
        // A client whose nodes have no addresses neither marks its tokens nor checks others.
        plant: ({ ioredis }) => ({ ioredis: (client) => ({ ...ioredis(client), address: undefined }) }),
        fits: ({ load }) => load === "lists",
    },
    {
        name: "a call for a permit does not outlast a transient failure",
        finding: "NoQuorumError",
        plant: ({ Semaphore }) => ({
            Semaphore: class extends Semaphore {
                using = (ttl, options, work) =>
                    super.using(ttl, { ...options, wait: 0 }, work).catch((error) => (isContended(error) ? super.using(ttl, options, work) : Promise.reject(error)));
            },
        }),
        fits: ({ load, call }) => load === "rivals" && call === "semaphore",
    },
    {
        name: "a waiter for a permit polls instead of queueing",
        finding: "a waiter is passed over",
        plant: ({ Semaphore }) => ({
            Semaphore: class extends Semaphore {
                using = (ttl, options, work) =>
                    super.using(ttl, { ...options, wait: 0 }, work).catch((error) => (isContended(error) ? sleep(200).then(() => this.using(ttl, options, work)) : Promise.reject(error)));
            },
        }),
        fits: ({ load, call }) => load === "stream" && call === "semaphore",
    },
];
