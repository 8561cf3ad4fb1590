// A server that closes an idle connection can lose a request, and a test would fail by chance.
import assert from "node:assert/strict";
import { test } from "node:test";
import { startProvider } from "example-worker/provider.js";
import { startFleet } from "../../../../tests/kit/fleet.js";
import "./installed.js";

test("neither the proxies in Node nor the token server have a timeout for idle connections", async (t) => {
    const [fleet, provider] = await Promise.all([startFleet(["stub", "peer"]), startProvider()]);
    t.after(() => Promise.all([fleet.close(), provider.close()]));
    const [stub, peer] = fleet.config.nodes;

    const timeouts = {};
    for (const [name, { url }] of Object.entries({ stub, peer, provider })) {
        const response = await fetch(url, { method: "POST" });
        await response.text();
        timeouts[name] = response.headers.get("keep-alive");
    }
    assert.deepEqual(timeouts, { stub: null, peer: null, provider: null });
});
