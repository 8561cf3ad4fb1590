// The Webdis of Debian 12, which gives the answer to an aborted request to the next connection.
import assert from "node:assert/strict";
import { test } from "node:test";
import { webdis } from "redlatch";
import { startFleet } from "../../../../tests/kit/fleet.js";
import "./installed.js";

test("no answer of an old Webdis counts for another client's request", async (t) => {
    const fleet = await startFleet(["webdis-old"]);
    t.after(() => fleet.close());
    const echo = (number, ms) =>
        webdis({ ...fleet.config.nodes[0], insecure: true }).send(["EVAL", `return ${number}`, "0"], { signal: AbortSignal.timeout(ms) });
    assert.equal(await echo(0, 20_000), 0);
    const outcomes = [];
    for (let round = 1; round <= 10; round += 1) {
        await fleet.actions.hang({ node: 0 });
        await assert.rejects(echo(-round, 30));
        const answers = Array.from({ length: 3 }, () => echo(round, 1000).catch((error) => error.message));
        // Gives them the time to arrive.
        await assert.rejects(echo(-round, 30));
        await fleet.actions.resume({ node: 0 });
        outcomes.push(...(await Promise.all(answers)).filter((answer) => answer !== round));
    }
    t.diagnostic(`refused: ${outcomes.join(", ")}`);
    assert.deepEqual(outcomes.filter(Number.isInteger), []);
});
