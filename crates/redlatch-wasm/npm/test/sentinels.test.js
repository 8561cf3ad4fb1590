// Sentinels that disagree, as in tests/integration/native_slow/sentinels.rs. They are stand-ins
// here, and real in tests/failovers.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { build } from "esbuild";
import { connect } from "redlatch/connect";
import { useServers } from "../../../../tests/kit/fleet.js";
import { serve } from "../../../../tests/kit/network.js";
import { FRESH, fromRoot } from "../../../../tests/kit/paths.js";
import { port } from "../../../../tests/kit/ports.js";
import { useVirtualTime } from "../../../../tests/kit/time.js";
import "./installed.js";

useVirtualTime({ servers: false });

const [former, promoted, replica] = await useServers(3);
await replica.client.replicaof("127.0.0.1", await port());

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const array = (...words) => `*${words.length}\r\n${words.map((it) => `+${it}\r\n`).join("")}`;

function answer(sentinel, question) {
    const { names, epoch, describes = names, silence = 0, role = "master" } = sentinel;
    if (question.includes("BY-NAME")) return array("127.0.0.1", names.port);
    if (!question.includes("MASTER")) return "+OK\r\n";
    if (epoch === undefined) {
        sentinel.refusals = (sentinel.refusals ?? 0) + 1;
        return "-NOPERM this user has no permissions\r\n";
    }
    const state = ["config-epoch", epoch, "last-ok-ping-reply", silence, "role-reported", role];
    return array("ip", "127.0.0.1", "port", describes.port, ...state);
}

/** Starts the sentinels and a client. Returns a check that it locks on a server. */
async function connectBy(t, sentinels) {
    const hosts = [];
    for (const sentinel of sentinels) {
        const reply = (socket, bytes) => {
            const questions = sentinel.hangs ? [] : `${bytes}`.split("*").slice(1);
            const text = questions.map((it) => answer(sentinel, it)).join("");
            setTimeout(() => socket.write(text), sentinel.delay);
        };
        const port = await serve(t, (socket) => socket.on("data", (it) => reply(socket, it)));
        hosts.push(`127.0.0.1:${port}`);
    }

    const redlatch = await connect(`redis+sentinel://${hosts}/main`);
    t.after(() => redlatch.close());
    return async ({ client }) =>
        assert.ok(await redlatch.using("a", 60_000, () => client.exists("a")));
}

test("a primary is chosen as the Rust client chooses it", async () => {
    const entryPoints = [fromRoot("crates/redlatch-wasm/npm/src/connect/primary.ts")];
    const outfile = `${FRESH}/primary.js`;
    await build({ entryPoints, format: "esm", outfile });
    const { choose } = await import(outfile);
    const parse = ([name, digit, mark]) => {
        const epoch = digit === "?" ? undefined : Number(digit);
        const marks = { isDown: mark === "!", isReplica: mark === "r", hasSwitched: mark === "s" };
        return digit && { name, epoch, ...marks };
    };

    const table = readFileSync(fromRoot("tests/sentinels.txt"), "utf8");
    for (const row of table.match(/^[^#\n].*/gm)) {
        const [latest, followed, expected] = row.split("|").map((it) => it.trim());
        const chosen = choose(latest.split(" ").map(parse), parse(followed));
        assert.equal(chosen.map((it) => it.name + (it.epoch ?? "?")).join(" "), expected, row);
    }
});

test("a new client reads the answers of all sentinels", async (t) => {
    const stale = { names: former, epoch: 0 };
    const right = { names: promoted, epoch: 1 };
    for (const sentinels of [
        [stale, { ...right, delay: 50 }, { hangs: true }],
        [stale, stale, { ...right, describes: former, silence: 9000, role: "slave" }],
        [{ names: former, epoch: 5, silence: 9000 }, right, right],
        [{ names: former, epoch: 5, role: "slave" }, right, right],
        [{ names: replica }, { names: replica }, { names: promoted }],
    ]) {
        const locksOn = await connectBy(t, sentinels);
        await locksOn(promoted);
    }
});

test("a running client follows news, and does not go back when only old news is left", async (t) => {
    const sentinels = [0, 1].map(() => ({ names: former, epoch: 0 }));
    const locksOn = await connectBy(t, [...sentinels, { hangs: true }]);
    await locksOn(former);

    Object.assign(sentinels[1], { names: promoted, epoch: 1 });
    await sleep(1500);
    await locksOn(promoted);

    sentinels[1].hangs = true;
    await sleep(4000);
    await locksOn(promoted);

    await promoted.client.client("KILL", "TYPE", "normal");
    await locksOn(promoted);
});

test("a user who may only ask for the address follows a failover, and is refused once", async (t) => {
    const sentinel = { names: former };
    const locksOn = await connectBy(t, [sentinel, { hangs: true }]);
    await sleep(2500);
    assert.equal(sentinel.refusals, 1);

    sentinel.names = promoted;
    await sleep(1500);
    await locksOn(promoted);
});
