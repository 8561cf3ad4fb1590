// Runs the scenario that a request names, with a client of `connect`.
import { connect as connectSocket } from "cloudflare:sockets";
import { RpcStub } from "cloudflare:workers";
import { Redlatch, Semaphore, once, resp, runOnce } from "redlatch";
import { connect } from "redlatch/connect";

const TTL = 600_000;
const globalClients = new Map();
const streams = [];
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
/** Lets the test do the work, which has ended when it answers. */
const work = async ({ workUrl }) => (await fetch(workUrl)).text();

/** The deployed clock stands still at the next timer, but `new Date()` shows the real time. */
function compute(ms) {
    sleep(1);
    const start = new Date();
    for (let now = start; now - start < ms;) now = new Date();
}

/** workerd's own timers are early only by chance, on a busy machine. */
function makeTimersEarly(ms) {
    const original = globalThis.setTimeout;
    globalThis.setTimeout = (wake, delay) => original(wake, delay > 2 * ms ? delay - ms : delay);
}

const scenarios = {
    using: (redlatch, input) =>
        redlatch.using(input.name, input.ttl ?? TTL, input.call ?? {}, () => work(input)),

    async once(redlatch, input) {
        const outcome = await runOnce(redlatch, input.name, 1, TTL, input.call, () => work(input));
        return outcome.state;
    },

    async afterJob(redlatch, input) {
        await once(redlatch, input.name, 1, TTL, () => {});
        return work(input);
    },

    permit: (redlatch, input) =>
        new Semaphore(redlatch, input.name, 2).using(TTL, () => work(input)),

    async steps(redlatch, input) {
        const lock = await redlatch.acquire(input.name, TTL);
        for (const step of ["check", "extend", "release"]) {
            await work(input);
            await lock[step]();
        }
        return "done";
    },

    async computation(redlatch, input) {
        const lock = await redlatch.acquire(input.name, input.ttl ?? TTL);
        await work(input);
        compute(input.computeFor);
        if (input.timersAreEarlyBy) makeTimersEarly(input.timersAreEarlyBy);
        return (await lock.check()) > 0 ? "held" : "lost";
    },

    /** Takes 20 locks a second. The test acts after the first, after 1.5 s, and at the end. */
    async steady(redlatch, input) {
        await redlatch.using(input.name, TTL, input.call, () => {});
        const calls = [];
        for (const count of [30, 10]) {
            await work(input);
            for (let index = 0; index < count; index += 1) {
                const name = `${input.name}-${calls.length}`;
                calls.push(redlatch.using(name, TTL, () => {}).catch(() => {}));
                await sleep(50);
            }
        }
        await Promise.all(calls);
        return work(input);
    },

    async turns(redlatch, input) {
        await scenarios.using(redlatch, input);
        await work(input);
        return scenarios.using(redlatch, input);
    },

    jobs(redlatch, { name }) {
        const job = (_, run) =>
            once(redlatch, name, run, TTL, () => sleep(5 * run).then(() => run));
        return Promise.all(Array.from({ length: 20 }, job));
    },

    async twoClients(redlatch, input) {
        const other = await connect(input.address, { ...input.options, keyPrefix: "other:" });
        await redlatch.using(input.name, TTL, () => other.using(input.name, TTL, () => {}));
        await other.close();
        return work(input);
    },

    async twoBindings(redlatch, { address, name, options }, env) {
        const other = await connect(address, {
            ...options,
            keyPrefix: "other:",
            binding: env.SECOND,
        });
        return redlatch.using(name, TTL, () => other.using(name, TTL, () => "done"));
    },

    /** The second call gives up on a connection while the first still waits on it. */
    async beside(redlatch, input) {
        await Promise.allSettled([
            redlatch.using(input.name, TTL, () => {}),
            redlatch.using("beside", TTL, { nodeTimeout: 200 }, () => {}),
        ]);
        return work(input);
    },

    /** Resolves to the number of this scenario's sockets that survive a garbage collection. */
    async liveSockets(redlatch, { name, collects }) {
        const { getReader } = ReadableStream.prototype;
        ReadableStream.prototype.getReader = function () {
            streams.push(new WeakRef(this));
            return getReader.call(this);
        };
        await redlatch.using(name, TTL, () => {});
        ReadableStream.prototype.getReader = getReader;

        for (let round = 0; collects && round < 4; round += 1) await sleep(10).then(() => gc());
        return streams.filter((stream) => stream.deref()).length;
    },

    denial: (redlatch, input) => scenarios.using(redlatch, input).catch((error) => error.isDenied),

    async credentials(_, input) {
        const credentials = () => ({ password: input.passwords.shift() });
        return scenarios.using(
            await connect(input.address, { ...input.options, credentials }),
            input,
        );
    },

    resp(_, input) {
        const node = resp({
            connect: () => connectSocket(input.place),
            password: "sesame",
            database: 2,
        });
        return scenarios.using(new Redlatch([node], input.options), input);
    },
};

/** Those of `env`, and some that only look like one. */
function bindingsOf(env) {
    return {
        ...env,
        promising: { connect: async (place) => env.FIRST.connect(place) },
        noMethod: {},
        noSocket: { connect: () => ({}) },
        stub: new RpcStub({}),
    };
}

export default {
    async fetch(request, env) {
        try {
            const input = await request.json();
            if (input.binding) {
                const find = (name) => bindingsOf(env)[name];
                input.options.binding = input.binding.map?.(find) ?? find(input.binding);
            }

            const redlatch =
                globalClients.get(input.global) ?? (await connect(input.address, input.options));
            if (input.global) globalClients.set(input.global, redlatch);
            return Response.json(await scenarios[input.scenario](redlatch, input, env));
        } catch (error) {
            return Response.json(`${error}`);
        }
    },
};
