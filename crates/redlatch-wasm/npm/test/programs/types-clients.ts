// With the clients that an application has already.
import { Cluster, Redis } from "ioredis";
import type { Cluster as Cluster4, Redis as Redis4 } from "ioredis-4";
import { createClient } from "redis";
import { Redlatch, ioredis, nodeRedis } from "redlatch";
import Redlock, { ExecutionError, ResourceLockedError, type Settings } from "redlatch/redlock";

export const redlatch = new Redlatch([
    ioredis(new Redis()),
    ioredis(new Cluster([])),
    nodeRedis(createClient()),
]);
export const redlock = new Redlock([new Redis(), new Cluster([])], { retryCount: 1 });

export const four = (cluster: Cluster4, redis: Redis4) => new Redlock([cluster, redis]);

export async function held(): Promise<void> {
    await using lock = await redlatch.acquire("a", 1000);
    console.log(lock.fence);
}

export async function old(redlock: Redlock, settings: Partial<Settings>): Promise<void> {
    redlock.on("error", (error) => {
        if (error instanceof ResourceLockedError) return;
        console.error(error.message);
    });
    await redlock.using(["a"], 5000, settings, async (signal) => {
        if (signal.aborted) throw signal.error;
    });
    let lock = await redlock.acquire(["a"], 5000);
    lock = await lock.extend(5000);
    try {
        const { attempts } = await lock.release();
        const { votesFor, votesAgainst, membershipSize } = await attempts[0];
        console.log(votesFor.size, votesAgainst.size, membershipSize, lock.value, lock.expiration);
    } catch (error) {
        if (error instanceof ExecutionError) console.log(error.attempts.length);
    }
}
