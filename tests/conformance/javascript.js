// Runs a call of the table with the npm package, in Node or in a Worker. `npm` has its exports.
const failure = Object.assign(new Error(), { name: "WorkError" });

const errors = {
    AtRiskError: "outage",
    BlockedError: "blocked",
    ContendedError: "contended",
    InvalidRequestError: "invalid",
    LostError: "lost",
    NoQuorumError: "outage",
    DeadlineExceededError: "deadline",
    RedlatchError: "refused",
    WorkError: "failed",
};

export function withConnect(npm, call, nodes, work) {
    const addresses = nodes.map(({ redis }) => redis);
    return withClient(npm, (options) => npm.connect(addresses, { ...options, nodeTimeout: call.nodeTimeout }), call, work);
}

export async function withClient(npm, create, { plain, restartGuard, fenceRetention, keyPrefix, defaultWait, defaultHold, ...call }, work) {
    let redlatch;
    try {
        redlatch = await create({ plain, restartGuard, fenceRetention, keyPrefix, wait: defaultWait, renewUpTo: defaultHold });
        const outcome = await inJavaScript(npm, redlatch, call, work);
        return call.op === "acquire" ? { outcome: "ran", message: outcome } : { outcome };
    } catch (error) {
        return { outcome: error.isDenied ? "denied" : (errors[error.name] ?? error.name), message: error.message };
    } finally {
        await redlatch?.close?.();
    }
}

async function inJavaScript(npm, redlatch, { op, name, ttl, permits, outerShared, now, foreign, duration, lease, calls, names, exits: _, ...options }, steps) {
    const [work, controller] = [() => steps(), new AbortController()];
    const fencedWork = async (signal, lock) => {
        const ending = await steps(lock.fence);
        if (ending === "failed") throw failure;
        if (ending === "ran") return ending;
        if (ending === "stop") controller.abort();
        if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
        throw signal.reason;
    };
    switch (op) {
        case "lock":
            return redlatch.using(name, ttl, options, work);
        case "crowd":
            await Promise.all(Array.from({ length: calls }, (_, call) => redlatch.using(`${name}:${call % names}`, ttl, options, fencedWork)));
            return "ran";
        case "extend": {
            const lock = await redlatch.acquire(name, ttl, options);
            await lock.extend(duration);
            await lock.extend();
            return work();
        }
        case "acquire":
            return JSON.stringify(npm.handOver(await redlatch.acquire(name, ttl, options)));
        case "adopt": {
            const lock = await npm.adopt(redlatch, lease, options);
            await lock.extend();
            const ending = await steps(lock.fence);
            await lock.release();
            return ending;
        }
        case "nested":
            return redlatch.using(name, ttl, { shared: outerShared, nodeTimeout: ttl }, () => redlatch.using(name, ttl, options, work));
        case "once":
            return (await npm.runOnce(redlatch, ...name.split("@"), ttl, options, async () => (await work()) === "ran" || Promise.reject(failure))).state;
        case "onceOrSkip":
            return npm.once(redlatch, ...name.split("@"), ttl, options, fencedWork).then((output) => (output === null ? "skipped" : output));
        case "isDone":
            return (await npm.isDone(redlatch, ...name.split("@"))) ? "done" : "undone";
        case "lead":
            return npm.lead(redlatch, name, ttl, { ...options, signal: controller.signal }, fencedWork).then((output = "stopped") => output);
        case "permit":
            return new npm.Semaphore(redlatch, name, permits).using(ttl, options, fencedWork);
        case "revoke":
            return (await npm.revoke(redlatch, name, { now, foreign })) ? "revoked" : "free";
        default: {
            const inspection = await inspectPatiently(redlatch, name);
            return ["done", "shared", "revoked"].find((flag) => inspection[flag]) ?? inspection.state;
        }
    }
}

/** `inspect` gives a node one second, whatever the node timeout. A Worker has no virtual time. */
async function inspectPatiently(redlatch, name, seconds = 20) {
    const inspection = await redlatch.inspect(name);
    const hasTimedOut = ({ state, error }) => state === "unknown" && (!error || error.code === "ETIMEDOUT");
    return seconds > 1 && inspection.nodes.some(hasTimedOut) ? inspectPatiently(redlatch, name, seconds - 1) : inspection;
}
