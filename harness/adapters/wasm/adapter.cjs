// The npm package of this project with ioredis, or, given `--connect`, with its own connections.
"use strict";
const redlatch = require("redlatch");
const { connect } = require("redlatch/connect");
const { Failure, serve } = require("../serve.cjs");

const KINDS = {
    ContendedError: "contended",
    NoQuorumError: "unavailable",
    QuarantinedError: "unavailable",
    AtRiskError: "unavailable",
    UnconfirmedError: "unavailable",
    TooLateError: "timeout",
    DeadlineExceededError: "timeout",
    LostError: "lost",
};

async function orFailure(promise) {
    try {
        return await promise;
    } catch (error) {
        throw new Failure(KINDS[error.constructor.name] ?? "other", error.message);
    }
}

/** Without `socketTimeout`, ioredis waits for ever on a connection that has died in use. */
function node(url) {
    if (url.startsWith("http")) return redlatch.webdis({ url });
    const { Redis } = require("ioredis");
    return redlatch.ioredis(new Redis(url, { socketTimeout: 1000 }).on("error", (error) => console.error(error.message)));
}

const good = (lock) => ({ lock, valid_ms: lock.remaining(), fence: lock.fence ?? undefined });

async function start(nodes, { ttl_max_ms, restart_guard, node_timeout_ms }) {
    const settings = restart_guard ? { restartGuard: ttl_max_ms } : {};
    const client = process.argv.includes("--connect") ? await connect(nodes, settings) : new redlatch.Redlatch(nodes.map(node), settings);
    const usual = node_timeout_ms ? { nodeTimeout: node_timeout_ms } : {};
    const acquireWith = (options) => async (resource, ttl_ms, wait_ms, lost) => {
        const lock = await orFailure(client.acquire(resource, ttl_ms, { ...options, wait: wait_ms }));
        lock.lost.then(lost);
        return good(lock);
    };
    return {
        acquire: acquireWith(usual),
        acquire_renewed: acquireWith({ ...usual, renewUpTo: 3_600_000 }),
        // For the ttl that the lock was acquired with: the package knows no other.
        async extend(lock) {
            await orFailure(lock.extend());
            return good(lock);
        },
        async check(lock) {
            const valid_ms = await orFailure(lock.check());
            if (valid_ms === 0) throw new Failure("lost", "check() resolved to 0");
            return { lock, valid_ms };
        },
        release: (lock) => orFailure(lock.release()),
    };
}

const caps = ["extend", "check", "fence", "lost_event", "guard", "cleanup"];
serve({ name: `redlatch ${require("redlatch/package.json").version} (npm)`, caps, start });
