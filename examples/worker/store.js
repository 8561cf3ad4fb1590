// Stands for the application's database. Reads must see the latest write, which Workers KV does not
// promise.

const WRITE = `
    if tonumber(redis.call('HGET', KEYS[1], 'fence') or 0) > tonumber(ARGV[1]) then return 0 end
    redis.call('HSET', KEYS[1], 'fence', ARGV[1], 'json', ARGV[2])
    return 1`;

/** One record, in a Redis. */
export function storeOf(node, key) {
    const send = (...args) => node.send(args, { signal: AbortSignal.timeout(5000) });
    return {
        key,
        read: async () => JSON.parse((await send("HGET", key, "json")) ?? '{"version":0}'),
        /** Rejects if a later holder of the lock has written. */
        async write(record, fence) {
            if (!(await send("EVAL", WRITE, "1", key, `${fence}`, JSON.stringify(record)))) throw new Error("another request was faster");
        },
    };
}
