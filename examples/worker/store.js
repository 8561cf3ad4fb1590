// Stands for the application's database. Reads must see the latest write, which Workers KV does not
// promise.

/** Upstash may answer a plain `HGET` from a replica, but not a script that may write. */
const READ = `
    if tonumber(redis.call('HGET', KEYS[1], 'fence') or 0) < tonumber(ARGV[1]) then
        redis.call('HSET', KEYS[1], 'fence', ARGV[1])
    end
    return redis.call('HGET', KEYS[1], 'json')`;
const WRITE = `
    if tonumber(redis.call('HGET', KEYS[1], 'fence') or 0) > tonumber(ARGV[1]) then return 0 end
    redis.call('HSET', KEYS[1], 'fence', ARGV[1], 'json', ARGV[2])
    return 1`;
/** It is long because a write that times out may still apply, and remove the refresh token. */
const TIMEOUT_MS = 20_000;

/** One record, in a Redis. */
export function storeOf(node, key) {
    const send = (...args) => node.send(args, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    return {
        key,
        /** Stores the fence first, so that no earlier holder of the lock changes what was read. */
        read: async (fence = 0) => JSON.parse((await send("EVAL", READ, "1", key, `${fence}`)) ?? '{"version":0}'),
        /** Rejects if a later holder of the lock has read or written. */
        async write(record, fence) {
            if (!(await send("EVAL", WRITE, "1", key, `${fence}`, JSON.stringify(record)))) throw new Error("another request was faster");
        },
    };
}
