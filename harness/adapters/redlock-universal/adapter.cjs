// redlock-universal with ioredis, as its README uses them.
"use strict";
const { Redis } = require("ioredis");
const { IoredisAdapter, createRedlock } = require("redlock-universal");
const { Failure, serve } = require("../serve.cjs");

const RETRY_DELAY_MS = 200; // the library's own

// What a program can know: the lock has a time and a ttl.
const good = (redlock, handle, since, ttl_ms) => ({ lock: { redlock, handle }, valid_ms: since + ttl_ms - Date.now() });

function start(nodes) {
    const adapters = nodes.map((url) => new IoredisAdapter(new Redis(url).on("error", (error) => console.error(error.message))));
    return {
        async acquire(key, ttl, wait_ms) {
            const retryAttempts = Math.floor(wait_ms / RETRY_DELAY_MS);
            const redlock = createRedlock({ adapters, key, ttl, retryAttempts, retryDelay: RETRY_DELAY_MS });
            const handle = await redlock.acquire();
            return good(redlock, handle, handle.acquiredAt, handle.ttl);
        },
        async extend({ redlock, handle }, ttl_ms) {
            const begin = Date.now();
            if (!(await redlock.extend(handle, ttl_ms))) throw new Failure("lost", "extend() returned false");
            return good(redlock, handle, begin, ttl_ms);
        },
        async release({ redlock, handle }) {
            if (!(await redlock.release(handle))) throw new Failure("lost", "release() returned false");
        },
    };
}

serve({ name: "redlock-universal 0.8.5, ioredis 6.2.0", caps: ["extend"], start });
