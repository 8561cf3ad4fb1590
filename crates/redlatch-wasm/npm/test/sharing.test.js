// Clients of `connect` in one process share their connections.
import assert from "node:assert/strict";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { test } from "node:test";
import { Semaphore, once } from "redlatch";
import { connect } from "redlatch/connect";
import { useServers } from "../../../../tests/kit/fleet.js";
import { useVirtualTime } from "../../../../tests/kit/time.js";
import { serve, startRelay } from "../../../../tests/kit/network.js";
import { until } from "../../../../tests/kit/processes.js";
import "./installed.js";

const HOUR = 3_600_000;
const PATIENT = { nodeTimeout: 60_000, wait: 600_000 };
// In real time, a busy machine looks like a silent connection, which gets replaced.
useVirtualTime();
const [server] = await useServers(1);

async function setUp(t) {
    const { port, routes } = await startRelay(t, server.port);
    const open = (options, path = "") =>
        connect(`redis://127.0.0.1:${port}${path}`, { ...PATIENT, ...options });
    const openCount = () => routes.filter(({ client }) => !client.destroyed).length;
    return { routes, open, openCount };
}

test("1,000 requests that each connect leave one connection", async (t) => {
    const { routes, open } = await setUp(t);
    const handle = async (_, index) => (await open()).using(`order:${index}`, HOUR, () => {});
    for (let round = 0; round < 10; round += 1)
        await Promise.all(Array.from({ length: 100 }, handle));
    assert.equal(routes.length, 1);
});

test("a burst of clients sends no more at once than one client would", async (t) => {
    const { routes, open } = await setUp(t);
    const clients = await Promise.all(Array.from({ length: 1000 }, () => open()));
    let sent = "";
    routes[0].client.on("data", (bytes) => (sent += bytes));
    routes[0].isStalled = true;

    const calls = clients.map((client, index) => client.using(`burst:${index}`, HOUR, () => {}));
    await until("the first have asked", () => sent.includes("burst:"));
    const asked = new Set(sent.match(/burst:\d+/g)).size;
    routes[0].resume();
    await Promise.all(calls);
    assert.ok(asked < 500, `${asked}`);
});

test("waiting clients have a channel each, on one connection", async (t) => {
    const { routes, open } = await setUp(t);
    const channels = async () => (await server.client.pubsub("CHANNELS")).length;
    const lock = await (await open()).acquire("crowd", HOUR);
    const calls = Array.from({ length: 30 }, async () =>
        (await open()).using("crowd", HOUR, () => {}),
    );
    await until("all subscribe", async () => (await channels()) === 30);

    await lock.release();
    await Promise.all(calls);
    await until("all have left", async () => (await channels()) === 0);
    assert.equal(routes.length, 2);
});

test("clients share only if their address, `credentials` and `nodeTimeout` are the same", async (t) => {
    const { routes, open } = await setUp(t);
    const credentials = () => ({ password: "" });
    for (const [options, path, connections] of [
        [{}, "", 1],
        [{ keyPrefix: "a:", wait: 0 }, "/0", 1],
        [{}, "/2", 2],
        [{ nodeTimeout: 70_000 }, "", 3],
        [{ credentials }, "", 4],
        [{ credentials }, "", 4],
        [{ credentials: () => credentials() }, "", 5],
    ]) {
        await (await open(options, path)).inspect("job");
        assert.equal(routes.length, connections);
    }
});

test("`tls` is compared by its contents, and many clients that cannot share get one warning", async (t) => {
    const { mock } = t.mock.method(process, "emitWarning", () => {});
    const address = `rediss://127.0.0.1:${await serve(t, (socket) => socket.destroy())}`;
    const openMany = (tls) =>
        Promise.all(
            Array.from({ length: 25 }, (_, index) => connect(address, { tls: tls(index) })),
        );

    await openMany(() => ({ ALPNProtocols: Buffer.from([1, 65]) }));
    assert.equal(mock.callCount(), 0);

    await openMany((index) => ({ ALPNProtocols: Buffer.from([1, 65 + index]) }));
    assert.equal(mock.callCount(), 1);
    assert.match(mock.calls[0].arguments[0], /call `connect` once/);
});

test("`close` leaves the calls and the subscription of another client, and the last one closes", async (t) => {
    const { routes, open, openCount } = await setUp(t);
    const [holder, waiter, other] = await Promise.all([
        open(),
        open(),
        open({ keyPrefix: "other:" }),
    ]);
    const lock = await holder.acquire("job", HOUR);
    await other.using("job", HOUR, () => {});
    const waiting = waiter.using("job", HOUR, () => "done");
    await until("the waiter subscribes", () => openCount() === 2);

    for (const client of [other, other, other, holder]) await client.close();
    await lock.release();
    assert.equal(await waiting, "done");
    assert.equal(routes.length, 2);

    await waiter.close();
    await until("all are closed", () => openCount() === 0);
    await (await open()).using("job", HOUR, () => {});
});

// The process may be frozen as soon as it has responded.
test("without `waitUntil`, `releaseInBackground` waits, and reports no loss", async (t) => {
    const warnings = t.mock.method(process, "emitWarning", () => {}).mock;
    const released = t.mock.fn();
    subscribe("redlatch:released", released);
    t.after(() => unsubscribe("redlatch:released", released));

    const redlatch = await (await setUp(t)).open({ releaseInBackground: true });
    const calls = {
        later: (work) => redlatch.using("later", HOUR, work),
        "later#1": (work) => new Semaphore(redlatch, "later", 1).using(HOUR, work),
        "later@1": (work) => once(redlatch, "later", 1, HOUR, work),
    };
    for (const [key, call] of Object.entries(calls)) {
        released.mock.resetCalls();
        assert.equal(await call(() => "done"), "done");
        assert.equal(released.mock.callCount(), 1, key);

        await server.client.call("DEL", key);
        assert.equal(await call(() => server.client.call("SET", key, "other")), "OK");
    }
    assert.equal(warnings.callCount(), 1, "the job that was not marked");
});
