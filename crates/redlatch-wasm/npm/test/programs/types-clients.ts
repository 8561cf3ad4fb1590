// With the clients that an application has already.
/// <reference types="bun-types" />
import { connect } from "node:net";
import { Duplex } from "node:stream";
import { Redis as Upstash } from "@upstash/redis";
import type * as glide2 from "@valkey/valkey-glide";
import { RedisClient } from "bun";
import type * as glide1 from "glide-1";
import type * as ioredis5 from "ioredis-5";
import type * as ioredis4 from "ioredis-4";
import * as ioredis6 from "ioredis";
import * as redis4 from "redis-4";
import * as redis6 from "redis";
import { Redlatch, bunRedis, glide, ioredis, nodeRedis, resp, upstash } from "redlatch";
import Redlock, { ExecutionError, ResourceLockedError, type Settings } from "redlatch/redlock";

type Ioredis = ioredis4.Redis | ioredis4.Cluster | ioredis5.Redis | ioredis5.Cluster | ioredis6.Redis | ioredis6.Cluster;
type Glide = glide1.GlideClient | glide1.GlideClusterClient | glide2.GlideClient | glide2.GlideClusterClient;
declare const [io, valkey, configuration]: [Ioredis, Glide, glide2.GlideClientConfiguration];
const sentinel = redis6.createSentinel({ name: "main", sentinelRootNodes: [] });

export const redlatch = new Redlatch([
    ioredis(io),
    ioredis(new ioredis6.Redis({ replyMapping: "resp3" })),
    nodeRedis(redis4.createClient()),
    nodeRedis(redis4.createCluster({ rootNodes: [] })),
    nodeRedis(redis6.createClient()),
    nodeRedis(redis6.createClientPool()),
    nodeRedis(redis6.createCluster({ rootNodes: [] })),
    nodeRedis(sentinel),
    nodeRedis(await sentinel.acquire()),
    nodeRedis({ sendCommand: async (args) => args.map((arg) => arg.length) }),
    glide(valkey, configuration),
    bunRedis(new RedisClient(), { url: process.env.REDIS_URL }),
    upstash(Upstash.fromEnv()),
    resp(() => Duplex.toWeb(connect(6379))),
]);
export const redlock = new Redlock([io], { retryCount: 1 });
// @ts-expect-error this is a client of another library
nodeRedis(new ioredis6.Redis());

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
