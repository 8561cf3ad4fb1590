// Takes one step of a check for each request. It judges nothing, because its clock is under test.
import {
    ContendedError,
    NoQuorumError,
    RedlatchError,
    adopt,
    handOver,
    isDone,
    once,
} from "redlatch";
import type { Lease, Redlatch } from "redlatch";
import { connect } from "redlatch/connect";

type Env = { SELF_TEST_SECRET?: string; REDIS_URL?: string; REDIS_TOKEN?: string };
type Context = { waitUntil(work: Promise<unknown>): void };
export type Steps = ReturnType<typeof stepsOf>;

const NAME = "lock";
const KEEP_MS = 120_000;
/** Generous, so that a distant or busy Redis passes. */
const NODE_TIMEOUT_MS = 20_000;

export default {
    async fetch(request: Request, env: Env, context: Context): Promise<Response> {
        if (!(await hasSecret(request, env))) return new Response(null, { status: 401 });

        const [, id, step] = /^\/([0-9a-f-]{36})\/(\w+)$/.exec(new URL(request.url).pathname) ?? [];
        if (!id) return new Response(null, { status: 404 });

        try {
            const redlatch = await connect(env.REDIS_URL, {
                ...(env.REDIS_TOKEN ? { token: env.REDIS_TOKEN } : {}),
                keyPrefix: `redlatch-self-test:${id}:`,
                nodeTimeout: NODE_TIMEOUT_MS,
            });
            const steps = stepsOf(redlatch, context);
            if (!Object.hasOwn(steps, step)) return new Response(null, { status: 404 });

            const args = (await request.json()) as unknown[];
            const result = await Reflect.apply(steps[step as keyof Steps], steps, args);
            return Response.json({ result });
        } catch (error) {
            // Only Redlatch's messages are known to contain no password.
            const { name, message } = error as Error;
            return Response.json({ error: error instanceof RedlatchError ? message : name });
        }
    },
};

function stepsOf(redlatch: Redlatch, context: Context) {
    return {
        /** Resolves to `null` if another client still has the lock after `wait`. */
        async acquire({ ttl = KEEP_MS, wait = 0, shared = false }): Promise<Lease | null> {
            const nodeTimeout = Math.min(ttl / 3, NODE_TIMEOUT_MS);
            try {
                return handOver(await redlatch.acquire(NAME, ttl, { wait, shared, nodeTimeout }));
            } catch (error) {
                if (error instanceof ContendedError) return null;
                throw error;
            }
        },

        async release(lease: Lease): Promise<void> {
            await (await adopt(redlatch, lease)).release();
        },

        async check(lease: Lease): Promise<number> {
            const lock = await adopt(redlatch, lease);
            const remaining = await lock.check();
            if (lock.isValid) handOver(lock);
            return remaining;
        },

        async inspect(): Promise<"free" | "held" | "undecided"> {
            return (await redlatch.inspect(NAME)).state;
        },

        hold(ttl: number, duration: number): Promise<void> {
            return redlatch.using(NAME, ttl, { nodeTimeout: ttl / 3 }, () => sleep(duration));
        },

        /** Resolves when the job begins, so the job ends after the response. */
        startJob(duration: number): Promise<void> {
            return new Promise((respond, reject) => {
                const job = once(redlatch, "job", 1, KEEP_MS, () => {
                    respond();
                    return sleep(duration);
                });
                context.waitUntil(job.catch(reject));
            });
        },

        isJobDone(): Promise<boolean> {
            // The check asks again, so one late reply does not fail it.
            return isDone(redlatch, "job", 1).catch((error) => {
                if (error instanceof NoQuorumError) return false;
                throw error;
            });
        },
    };
}

async function hasSecret(request: Request, env: Env): Promise<boolean> {
    if (!env.SELF_TEST_SECRET) return false;

    // Hashed, so that the time of the comparison reveals nothing about the secret.
    const given = await hash(request.headers.get("authorization") ?? "");
    return given === (await hash(`Bearer ${env.SELF_TEST_SECRET}`));
}

async function hash(text: string): Promise<string> {
    const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
    return new Uint8Array(digest).join();
}

function sleep(ms: number): Promise<void> {
    return new Promise((resolve) => setTimeout(resolve, ms));
}
