// An open load: calls arrive at random (a Poisson process), however many are still waiting. Each is
// an invocation with its own client, and works for a second. That is the M/D/c queue.
import { createRequire } from "node:module";
import { FRESH } from "../kit/paths.js";
import { createNodes } from "./node.js";
import { at, createInvocation, imitate, random, sleep, world } from "./world.js";

const { Redlatch, Semaphore, upstash } = createRequire(`${FRESH}/`)("redlatch");
const [TTL, WORK] = [30_000, 1000];

/**
 * Resolves to the `arrival`, `requests` and `error` of each of `count` calls in a Worker. They keep
 * a lock, or a semaphore's `permits`, `busy` for this share of the time.
 */
export async function arrive({ count, busy, nodes, permits, isTcp, options, trip = 10 }) {
    imitate("workerd");
    const servers = createNodes({ nodes, trip, cost: 0, fault: { nodes: 0 } });
    const connect = ({ index, fetch }) => ({ ...upstash({ url: `https://n${index}.test`, token: "secret", fetch }), keepsConnection: isTcp });
    const work = () => sleep(WORK);

    async function call() {
        const { invocation, now: arrival } = world;
        const client = new Redlatch(servers.map(connect));
        const done = permits ? new Semaphore(client, "exports", permits).using(TTL, options, work) : client.using("report", TTL, options, work);
        const error = await done.catch((error) => error);
        return { arrival, requests: invocation.requests, error };
    }

    const calls = [];
    while (calls.length < count) {
        const gap = (-Math.log(1 - random()) * WORK) / busy / (permits ?? 1);
        await new Promise((next) => at(world.now + gap, () => next(calls.push(call())), createInvocation()));
    }
    return Promise.all(calls);
}

/** Returns how many of these calls fail in a queue that hands over in `handOver` ms. */
export function failuresInQueue(calls, { permits = 1, wait, handOver }) {
    const freeAt = Array(permits).fill(-Infinity);
    let failures = 0;

    for (const { arrival } of calls) {
        freeAt.sort((one, other) => one - other);
        const start = Math.max(arrival, freeAt[0] + handOver);
        if (start > arrival + wait) failures += 1;
        else freeAt[0] = start + WORK;
    }
    return failures;
}
