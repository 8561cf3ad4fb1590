// Runs the tests of edge.rs in Node, in virtual time and with a real Webdis: `just test-edge`.
// It takes the place of wasm-bindgen-test-runner, which needs minutes to compile.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { startFleet } from "../../../tests/kit/fleet.js";
import { useVirtualTime } from "../../../tests/kit/time.js";

useVirtualTime({ servers: false });

const folder = new URL("../../../target/edge/", import.meta.url);
const module = new WebAssembly.Module(readFileSync(new URL("core_bg.wasm", folder)));
const symbols = WebAssembly.Module.exports(module).map((it) => it.name).filter((it) => it.startsWith("__wbgt_"));
assert.notEqual(symbols.length, 0, "the module exports no tests; has wasm-bindgen-test renamed them?");
assert.ok(symbols.some((it) => it.includes("real_webdis::")), "the tests with a real Webdis are missing");

const fleet = await startFleet(["webdis"]);
after(() => fleet.close());
globalThis.webdis = fleet.config.nodes[0];

const { fetch } = globalThis;

for (const symbol of symbols) {
    test(symbol.replace(/^.*?::/, ""), async () => {
        const lines = [];
        globalThis.__wbgtest_og_console_log = (line) => lines.push(line);
        globalThis.__wbg_test_invoke = (poll) => poll();

        // A panic runs no destructors, so each test gets a new instance and the original `fetch`.
        globalThis.fetch = fetch;
        const glue = await import(new URL(`core.js?${symbol}`, folder));
        const exports = glue.initSync({ module });

        await new glue.WasmBindgenTestContext(false).run([exports[symbol]]);
        const output = lines.join("\n");
        assert.ok(output.includes("test result: ok. 1 passed"), output);
    });
}
