// Huge arguments are refused before they are copied. A copy can abort the process.
import assert from "node:assert/strict";
import { test } from "node:test";
import { InvalidRequestError, Redlatch, Semaphore, adopt, announce, holder, isDone, lead, once, revoke } from "redlatch";
import { connect } from "redlatch/connect";
import Redlock from "redlatch/redlock";
import { useServers } from "../../../../tests/kit/fleet.js";
import { useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime();

const memories = [];
WebAssembly.Instance = class extends WebAssembly.Instance {
    constructor(...args) {
        super(...args);
        memories.push(Object.values(this.exports).find((value) => value instanceof WebAssembly.Memory));
    }
};

/** The module's memory never shrinks, so it shows whether a huge text was ever copied into it. */
const assertSmallMemory = () => assert.ok(memories.every(({ buffer }) => buffer.byteLength < 10e6));

const [server] = await useServers(1);
const patience = { nodeTimeout: 20_000 };
const huge = "x".repeat(50e6);
const many = Array.from({ length: 50_000 }, (_, index) => `${index}`.padEnd(1000));
const nodes = [{ send: (args) => server.client.call(...args) }];
const client = new Redlatch(nodes, patience);
const dropIn = new Redlock([server.connect()]);
const lease = { version: 1, resources: ["a"], token: "a".repeat(40), fence: 1, ttl_ms: 60_000, valid_until_ms: 2 ** 50 };

const LENGTH = /the name of resource 1 must have 1 to 1024 bytes/;
const calls = {
    "a name": [() => client.acquire(huge, 60_000), LENGTH],
    "a second name": [() => client.using(["a", huge], 60_000, assert.fail), /resource 2 must have/],
    "a list of names": [() => client.tryAcquire(many, 60_000), /1 to 8 resources/],
    "a name to inspect": [() => client.inspect(huge), LENGTH],
    "a name whose holder is wanted": [() => holder(client, huge), LENGTH],
    "a name to revoke": [() => revoke(client, huge), LENGTH],
    "a job": [() => once(client, huge, 1, 60_000, assert.fail), LENGTH],
    "a run": [() => isDone(client, "job", huge), LENGTH],
    "a role": [() => lead(client, huge, 60_000, assert.fail), LENGTH],
    "a semaphore": [() => new Semaphore(client, huge, 100).acquire(60_000), LENGTH],
    "a prefix": [() => new Redlatch(nodes, { keyPrefix: huge }), /`keyPrefix` must have at most 1024/],
    "a prefix for connect": [() => connect(`redis://127.0.0.1:${server.port}`, { keyPrefix: huge }), /`keyPrefix`/],
    "a client's name": [() => announce(client, huge), /name must have at most 1024/],
    "a ttl": [() => client.acquire("a", huge), /the ttl must be a number/],
    "a lease": [() => adopt(client, `redlatch-lease${" a=1".repeat(12e6)}`), /not a lease/],
    "a name in a lease": [() => adopt(client, { ...lease, resources: [huge] }), LENGTH],
    "a token": [() => adopt(client, { ...lease, token: huge }), /40 hexadecimal digits/],
    "a name for the drop-in": [() => dropIn.acquire([huge], 60_000), LENGTH],
    "a list for the drop-in": [() => dropIn.acquire(many, 60_000), /1 to 8 resources/],
};

for (const [what, [call, message]] of Object.entries(calls)) {
    test(`${what} of 50 MB is refused`, async () => {
        await assert.rejects(async () => call(), (error) => {
            assert.ok(error instanceof InvalidRequestError && error.message.length < 2000, error.name);
            assert.match(error.message, message);
            return true;
        });
        assertSmallMemory();
    });
}

test("names at the limits are locked", async () => {
    const names = Array.from({ length: 8 }, (_, index) => `{a}${index}`.padEnd(1024, "x"));
    await client.using(names, 60_000, () => {});
    await new Redlatch(nodes, { ...patience, keyPrefix: "p".repeat(1023) }).using("a", 60_000, () => {});
    await (await dropIn.acquire(Array(9).fill("twice"), 60_000)).release();
    await assert.rejects(client.acquire("é".repeat(513), 60_000), LENGTH);
});

test("a value of 50 MB in a key is not copied either", async () => {
    const send = async (args) => (args[0] === "MGET" ? args.slice(1).map((key) => (key.endsWith("#8") ? null : huge)) : [huge, 1000, 0]);
    assert.equal((await new Redlatch([{ send }]).inspect("a")).state, "held");

    for (let permit = 1; permit < 8; permit += 1) await server.client.set(`full#${permit}`, "x", "PX", 600_000);
    const reading = new Redlatch([{ send: (args) => (args[0] === "MGET" ? send(args) : server.client.call(...args)) }], patience);
    for (let round = 0; round < 4; round += 1) await (await new Semaphore(reading, "full", 8).acquire(60_000)).release();
    assertSmallMemory();
});
