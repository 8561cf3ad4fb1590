// `FakeRedlatch` answers as a client of a real Redis does: both get the same random calls, and
// every result must be equal, down to each fence and each millisecond.
//
// Both clients and the server have one clock, which only the test moves. No timer fires.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { renameSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { inspect, isDeepStrictEqual } from "node:util";
import * as api from "redlatch";
import { FakeRedlatch } from "redlatch/testing";
import { firstSeed, howToRepeat } from "../../../../tests/simulation/seed.js";
import { useServers } from "../../../../tests/kit/fleet.js";
import { freezeTime, serverEnvironment, useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

const SEQUENCES = 40;
const STEPS = 60;
/** A test goes on for at most so many sequences until what it looks for has happened. */
const MAX_SEQUENCES = 1000;
const START = 1_800_000_000_123;

/** Their number shares no factor with that of the mixes, so each meets each. */
const CLIENTS = [{}, { keyPrefix: "lock:" }, { fenceRetention: 60_000 }, { plain: true }];
const NAMES = ["{tag}a", "{tag}b"];
const TTLS = [1000, 20_000, 100_000];
/** These often add up to the last millisecond of a key, or to the one after it. */
const PAUSES = [1, 1, 999, 1000, 19_000, 20_000, 60_000, 100_000];
const KEEP = 80_000;
const STRANGER = "1".repeat(40);

useVirtualTime();
const [server] = await useServers(1);

/** Each gets one of the two clients with its locks and leases, and the arguments of a step. */
const calls = {
    write: (side, { name, ttl, options }) => take(side, name, ttl, options),
    writeSeveral: (side, { names, ttl, options }) => take(side, names, ttl, options),
    read: (side, { name, ttl, options }) => take(side, name, ttl, { ...options, shared: true }),
    extend: ({ locks }, { age, ttl }) => locks.at(-age)?.extend(ttl),
    check: ({ locks }, { age }) => locks.at(-age)?.check(),
    release: ({ locks }, { age }) => locks.splice(-age, 1)[0]?.release(),
    revoke: ({ client }, { name, flag }) => api.revoke(client, name, { now: flag }),
    inspectSeveral: ({ client }, { names }) => client.inspect(names),
    announce: ({ client }, { age }) => api.announce(client, `worker ${age}`),
    holder: ({ client }, { name }) => api.holder(client, name),
    isDone: ({ client }, { age }) => api.isDone(client, "job", age),

    /** The second extension asks for less than the first has promised. */
    async extendTwice({ locks }, { age }) {
        await locks.at(-age)?.extend(300_000);
        await locks.at(-age)?.extend();
    },

    /** A lease that claims too much time leaves it to the node to reject a former holder. */
    async adopt({ client, locks }, { age }) {
        const [lock] = locks.splice(-age, 1);
        if (!lock) return;

        const lease = { ...api.handOver(lock), ttl_ms: 200_000, valid_until_ms: 2 * START };
        locks.push(await api.adopt(client, lease));
    },

    /** A semaphore chooses among several permits by chance. */
    async permit({ client, locks }, { ttl }) {
        const permit = await new api.Semaphore(client, "pool", 1).tryAcquire(ttl);
        locks.push(permit);
        return permit.remaining();
    },

    once({ client }, { age, ending }) {
        const run = (work) => api.runOnce(client, "job", age, KEEP, work);
        return run((_, lock) => endings[ending]({ client, lock, run }));
    },

    async readBesideWaitingWriter(side, step) {
        const { state } = await side.client.inspect(step.name);
        if (state === "free") await calls.read(side, step);

        const controller = new AbortController();
        const options = { wait: 60_000, signal: controller.signal };
        const writer = side.client.acquire(step.name, step.ttl, options).catch(() => {});
        await side.settle();

        try {
            return await calls.read(side, step);
        } finally {
            controller.abort();
            await writer;
        }
    },

    async besideStranger(side, step) {
        await side.stranger.contend(step.name);
        try {
            return await calls[step.flag ? "read" : "writeSeveral"](side, step);
        } finally {
            await side.stranger.free(step.name);
        }
    },
};

/** The ways in which the work of a job ends. */
const endings = {
    returns: ({ client, lock }) => client.inspect(lock.resources),
    throws: () => Promise.reject(new api.RedlatchError("the work has failed")),
    releases: ({ lock }) => lock.release(),
    meetsRival: ({ run }) => run(assert.fail),
    isRevoked: ({ client, lock }) => api.revoke(client, lock.resources),
};

/** Sequences take turns with these. Among all calls, a few that interact would rarely meet. */
const MIXES = [
    Object.keys(calls),
    ["read", "read", "extend", "extendTwice", "release", "adopt"],
    ["write", "writeSeveral", "extend", "extendTwice", "release", "release", "adopt"],
    ["write", "read", "release", "release", "revoke", "readBesideWaitingWriter"],
    ["once", "once", "isDone", "permit", "write", "release", "announce", "holder"],
];

/** The comparison means little unless each of these has happened. */
const OUTCOMES = [
    ...Object.keys(calls)
        .filter((call) => !/beside/i.test(call))
        .map((call) => `${call}: ok`),
    ...["write", "writeSeveral", "read", "permit", "readBesideWaitingWriter", "besideStranger"].map(
        (call) => `${call}: ContendedError`,
    ),
    ...["extend", "release", "once"].map((call) => `${call}: LostError`),
];

test("the test double answers random calls as Redis does", async (t) => {
    prepare(t);
    const missing = new Set(OUTCOMES);

    for (let count = 0; count < SEQUENCES || missing.size > 0; count += 1) {
        assert.ok(count < MAX_SEQUENCES, `these never happened: ${[...missing].join(", ")}`);

        const { outcomes, difference } = await compare(firstSeed + count);
        assert.ok(!difference, `${difference}\n${howToRepeat("just test-npm fake.test.js")}`);
        for (const outcome of outcomes) missing.delete(outcome);
    }
});

/** Each changes the text of the scripts that Redis runs, as if the test double had missed that. */
const canaries = {
    "readers round their fence differently": ["%1000000", "%1000"],
    "an extension may shorten a reader's lock": ["'GT',", ""],
    "a revoked lock gets a new ttl": ["'KEEPTTL'", "'PX',1000"],
};

for (const [name, [before, after]] of Object.entries(canaries)) {
    test(`the comparison notices if ${name}`, async (t) => {
        prepare(t);

        for (let count = 0; count < MAX_SEQUENCES; count += 1) {
            const edit = (script) => script.replace(before, after);
            const { difference } = await compare(firstSeed + count, edit);
            if (difference) return;
        }
        assert.fail(`it found no difference; does a script still contain ${before}?`);
    });
}

test("at time zero, where fake timers begin, readers come between two writers", async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
    const client = new FakeRedlatch();
    const fenceOf = (options) =>
        client.using("a", 1000, { ...options, wait: 0 }, (_, lock) => lock.fence);

    const before = await fenceOf({});
    const reader = await fenceOf({ shared: true });
    const after = await fenceOf({});
    assert.ok(before < reader && reader < after);

    client.reset();
    assert.ok((await fenceOf({})) > after);
});

test("a waiting writer gets the lock after its readers, and then lets new ones in", async () => {
    const client = new FakeRedlatch();
    const read = () => client.tryAcquire("a", 60_000, { shared: true });
    const reader = await read();
    const writer = client.acquire("a", 60_000);
    await nextTurn();

    await reader.release();
    await assert.rejects(read(), api.ContendedError);

    await (await writer).release();
    await (await read()).release();
});

function prepare(t) {
    freezeTime(t);
    // The sequences let locks expire, of which the clients warn.
    t.mock.method(process, "emitWarning", () => {});
}

/** Plays one sequence. Returns how its calls ended, and a report of the first difference. */
async function compare(seed, editScript = (script) => script) {
    const pick = picker(seed);
    const settings = CLIENTS[seed % CLIENTS.length];
    let now = START;
    const options = { ...settings, clock: { date: () => now, performance: () => now - START } };

    await server.client.flushall();
    setServerTime(now);
    const real = realSide(options, editScript);
    const fake = fakeSide(options);
    const outcomes = [];
    const history = [`seed ${seed}, with the options ${JSON.stringify(settings)}`];

    for (let count = 0; count < STEPS; count += 1) {
        if (pick([true, false, false])) {
            now += pick(PAUSES);
            setServerTime(now);
        }

        const step = randomStep(pick, MIXES[seed % MIXES.length]);
        history.push(`${now - START} ms: ${JSON.stringify(step)}`);
        const onRedis = await play(real, step);
        const onFake = await play(fake, step);

        if (!isDeepStrictEqual(onRedis, onFake)) {
            const results = inspect({ onRedis, onFake }, { depth: null });
            return { outcomes, difference: [...history, results].join("\n") };
        }
        outcomes.push(`${step.call}: ${onRedis.error?.name ?? "ok"}`);
    }
    return { outcomes };
}

function randomStep(pick, mix) {
    return {
        call: pick(mix),
        name: pick(NAMES),
        names: pick([NAMES, NAMES.toReversed()]),
        ttl: pick(TTLS),
        options: pick([{}, {}, {}, { fence: false }]),
        // Chooses a run of the job, or a lock, counted from the latest.
        age: pick([1, 1, 2, 3]),
        flag: pick([true, false]),
        ending: pick(Object.keys(endings)),
    };
}

/** Makes a call. Returns its value or its error, and the state of the locks afterwards. */
async function play(side, step) {
    const result = {};
    try {
        result.value = await calls[step.call](side, step);
    } catch (error) {
        if (!(error instanceof api.RedlatchError)) throw error;
        const { name, message, votes, retryAfter, loss } = error;
        result.error = { name, message, votes, retryAfter, loss };
    }
    await side.settle();

    const names = step.call === "once" ? [`job@${step.age}`] : NAMES;
    result.states = await Promise.all(names.map((name) => side.client.inspect(name)));
    return result;
}

async function take({ client, locks, isPlain }, names, ttl, options) {
    const lock = await client.tryAcquire(names, ttl, options);
    locks.push(lock);

    const hasFence = options.fence ?? !isPlain;
    return { remaining: lock.remaining(), fence: hasFence ? lock.fence : null };
}

function fakeSide(options) {
    const client = new FakeRedlatch(options);
    return { client, locks: [], isPlain: options.plain, stranger: client, settle: nextTurn };
}

function realSide(options, editScript) {
    const { keyPrefix = "", plain } = options;
    const pending = [];
    const node = {
        // Errors contain the name.
        name: "fake",
        send([command, first, ...rest]) {
            const edited = command === "EVAL" ? editScript(first) : first;
            const reply = server.client.call(command, edited, ...rest);
            pending.push(reply);
            return reply;
        },
    };

    return {
        client: new api.Redlatch([node], { ...options, acceptOtherNodes: true }),
        locks: [],
        isPlain: plain,
        stranger: {
            contend: (name) => server.client.set(keyPrefix + name, STRANGER, "PX", 30_000),
            free: (name) => server.client.del(keyPrefix + name),
        },
        /** Waits until the client has all its answers, and sends no further command. */
        async settle() {
            do {
                await Promise.allSettled(pending.splice(0));
                await nextTurn();
            } while (pending.length > 0);
        },
    };
}

/** Sets the clock of the server, which virtual time leaves alone while it is frozen. */
function setServerTime(ms) {
    const file = serverEnvironment().FAKETIME_TIMESTAMP_FILE;
    // In the middle of a millisecond, because libfaketime reads the fraction as a float.
    writeFileSync(`${file}.new`, `${((ms + 0.5) / 1000).toFixed(4)}\n`);
    renameSync(`${file}.new`, file);
}

/** Returns a function that picks an item of a list. The seed decides all its picks. */
function picker(seed) {
    let count = 0;
    return (items) => {
        count += 1;
        const digest = createHash("sha1").update(`${seed} ${count}`).digest();
        return items[digest.readUInt32BE() % items.length];
    };
}
