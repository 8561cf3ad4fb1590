// The checks. All times are in ms, by the clock of this machine.
import { setTimeout as sleep } from "node:timers/promises";
import { NetworkError, PlatformError, StepError } from "./call.js";

/**
 * @typedef {object} Trial
 * @property {import("./call.js").Call} call
 * @property {number} scale Stretches the ttls and pauses.
 * @property {number} wait How long to wait for something that should happen at once.
 *
 * @typedef {{ title: string, run(trial: Trial): Promise<unknown>, hint: string }} Check
 * @typedef {{ verdict: "passed" | "FAILED" | "UNSURE", detail?: string }} Result
 */

/** A failure that a stall could also explain. */
class Suspicion extends Error {}

/** The answers came too late to show anything. */
class TooSlow extends Error {}

const TRANSIENT_ERRORS = [Suspicion, TooSlow, StepError, NetworkError];

/** @satisfies {Record<string, Check>} */
export const CHECKS = {
    fences: {
        title: "a first lock works, and fences rise",
        run: checkFences,
        hint: "Check that Redis evicts no keys.",
    },
    waiter: {
        title: "a waiter is served",
        run: checkWaiter,
        hint: "Check the ACL permissions in docs/permissions.md. If they are right, report this.",
    },
    renewal: {
        title: "a renewed lock outlasts its ttl, and a rival is refused",
        run: checkRenewal,
        hint: "Upgrade Redlatch. Until this passes, choose a ttl that outlasts your work.",
    },
    loss: {
        title: "check() sees a lock that is gone",
        run: checkLoss,
        hint: "Confirm your locks with extend() instead, and report this.",
    },
    readers: {
        title: "readers that queued enter together",
        run: checkReaders,
        hint: "Readers that take turns are safe, but slower. Report this.",
    },
    job: {
        title: "a job that ends after the response is marked",
        run: checkJob,
        hint: "Await once() before you respond. `npx wrangler tail` shows if the CPU time ran out.",
    },
    expiry: {
        title: "keys do not expire early",
        run: checkExpiry,
        hint: "Turn off eviction in Redis. If the gap is small, cover it with the option `drift`.",
    },
};

/**
 * Runs a check. If slowness can explain its failure, it runs once more with longer times.
 * @param {Check} check
 * @param {() => Trial["call"]} newCall
 * @returns {Promise<Result>}
 */
export async function runCheck(check, newCall, { wait = 25_000, scale = 1 } = {}) {
    try {
        const detail = await check.run({ call: newCall(), scale, wait });
        return typeof detail === "string" ? { verdict: "passed", detail } : { verdict: "passed" };
    } catch (error) {
        const mayBeSlow = TRANSIENT_ERRORS.some((kind) => error instanceof kind);
        if (mayBeSlow && scale === 1) return runCheck(check, newCall, { wait, scale: 5 });

        if (error instanceof TooSlow) {
            return { verdict: "UNSURE", detail: "the answers came too late to judge. Try again." };
        }

        const { message } = /** @type {Error} */ (error);
        const isRefused = error instanceof StepError && message.includes("cannot be locked");
        const hint = isRefused ? "Check REDIS_URL and REDIS_TOKEN." : check.hint;
        const detail = error instanceof PlatformError ? message : `${message}. ${hint}`;
        return { verdict: "FAILED", detail };
    }
}

/** @param {Trial} trial */
async function checkFences({ call }) {
    let last = 0;
    for (let count = 0; count < 3; count += 1) {
        const lease = await acquireFree(call);
        await call("release", lease);

        const fence = lease.fence ?? 0;
        if (fence <= last) throw new Error(`fence ${fence} came after fence ${last}`);
        last = fence;
    }
}

/** @param {Trial} trial */
async function checkWaiter({ call, scale, wait }) {
    const holder = await acquireFree(call);
    const waiter = call("acquire", { wait });
    await letQueue(call, scale, [waiter]);
    await call("release", holder);

    const lease = await waiter;
    if (!lease) throw new Suspicion("the waiter did not get the lock after its release");
    await call("release", lease);
}

/** @param {Trial} trial */
async function checkRenewal({ call, scale }) {
    const ttl = 3000 * scale;
    const duration = 2 * ttl;
    const start = performance.now();

    /** Resolves to the time at which a rival got the lock, if one did. */
    async function compete() {
        while ((await call("inspect")) !== "held") {
            if (since(start) > duration) throw new TooSlow();
            await sleep(200 * scale);
        }

        // The last attempt begins over a ttl after the lock was seen.
        for (let count = 0; count < 2; count += 1) {
            await sleep(0.55 * ttl);
            if (await call("acquire", {})) return since(start);
        }
    }

    const [holder, rival] = await Promise.allSettled([call("hold", ttl, duration), compete()]);
    const takenAt = rival.status === "fulfilled" ? rival.value : undefined;
    const wasTakenEarly = takenAt !== undefined && takenAt < duration;
    const overlap = "a rival got the lock before the holder had finished";

    if (holder.status === "rejected") {
        const error = holder.reason;
        if (wasTakenEarly) error.message = `${overlap}; the holder: ${error.message}`;
        throw error;
    }
    if (rival.status === "rejected") throw rival.reason;
    if (wasTakenEarly) throw new Suspicion(overlap);
    if (takenAt !== undefined) throw new TooSlow();
}

/** @param {Trial} trial */
async function checkLoss({ call }) {
    const lease = await acquireFree(call);
    if ((await call("check", lease)) === 0) throw new Error("check() reported a held lock as lost");

    // The lease still looks valid afterwards, so only Redis knows of the loss.
    await call("release", lease);
    if ((await call("check", lease)) > 0) throw new Error("check() confirmed a deleted lock");
}

/** @param {Trial} trial */
async function checkReaders({ call, scale, wait }) {
    const holder = await acquireFree(call);
    const readers = [1, 2].map(() => call("acquire", { wait, shared: true }));
    await letQueue(call, scale, readers);

    // A waiting writer keeps new readers out, so these can only enter by their queue positions.
    const writer = call("acquire", { wait });
    await letQueue(call, scale, [...readers, writer]);
    await call("release", holder);

    const leases = (await Promise.all(readers)).filter((lease) => lease !== null);
    for (const lease of leases) await call("release", lease);
    const last = await writer;
    if (last) await call("release", last);

    if (leases.length < 2) throw new Suspicion(`only ${leases.length} of 2 readers entered`);
}

/** @param {Trial} trial */
async function checkJob({ call, wait }) {
    const duration = 1000;
    await call("startJob", duration);

    for (let waited = 0; waited < duration + wait; waited += duration) {
        await sleep(duration);
        if (await call("isJobDone")) return;
    }
    throw new Error("the job was not marked as done, so it can run twice");
}

/** @param {Trial} trial */
async function checkExpiry({ call, scale }) {
    const ttl = 3000 * scale;
    // A holder counts on this much, with the default allowance for drift.
    const validity = 0.99 * ttl - 2;

    // Redis sets the key between these two times, so a delay never makes an expiry look early.
    const asked = performance.now();
    await acquireFree(call, { ttl });
    const granted = performance.now();

    let minLife = 0;
    while (since(granted) < ttl) {
        const age = since(granted);
        const state = await call("inspect");
        const maxLife = since(asked);

        if (state === "free" && maxLife < validity) {
            throw new Error(
                `a key with a ttl of ${seconds(ttl)} was gone after ${seconds(maxLife)}`,
            );
        }
        if (state === "free") break;
        if (state === "held") minLife = age;

        // Looks more often towards the end.
        const pause = Math.min((validity - maxLife) / 3, 1000);
        await sleep(Math.max(pause, 10));
    }

    if (minLife < 0.75 * ttl) throw new TooSlow();
    return `a key with a ttl of ${seconds(ttl)} lasted at least ${seconds(minLife)}`;
}

/** @param {Trial["call"]} call */
async function acquireFree(call, options = {}) {
    const lease = await call("acquire", options);
    if (!lease) throw new Error("a free lock was refused");
    return lease;
}

/**
 * Gives waiters time to join the queue of a held lock.
 * @param {Trial["call"]} call
 * @param {number} scale
 * @param {Promise<unknown>[]} waiters
 */
async function letQueue(call, scale, waiters) {
    // The request makes the pause grow with the distance.
    const pause = call("inspect").then(() => sleep(700 * scale));
    const lease = await Promise.race([pause, ...waiters]);
    if (lease) throw new Error("a waiter got a lock that was still held, which is unsafe");
}

/** @param {number} time */
function since(time) {
    return performance.now() - time;
}

/** @param {number} ms */
function seconds(ms) {
    return `${(ms / 1000).toFixed(2)} s`;
}
