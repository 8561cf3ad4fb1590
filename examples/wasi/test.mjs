// The component in wasmtime, on real servers: `just test-wasi`.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { after, test } from "node:test";
import { startFleet } from "../../tests/kit/fleet.js";
import { folder, run, start } from "../../tests/kit/processes.js";
import { close, listen, send } from "../../tests/kit/stub.js";

const PYTHON = "target/tools/python/bin/python";
const ARGS = ["-B", "examples/wasi/host.py", "target/wasi/wasm32-wasip2/release/wasi-example.wasm"];
const COMPONENTS = 4;

const fleet = await startFleet(["stub", "peer", "stub"]);
after(() => fleet.close());

function environmentOf(nodes) {
    const variables = nodes.flatMap(({ url, token }, index) => [
        [`REDIS_${index + 1}_URL`, url],
        [`REDIS_${index + 1}_TOKEN`, token],
    ]);
    return Object.fromEntries(variables);
}

/** Starts components at once. They append to one file, which thus has the order of their work. */
async function compete() {
    const path = join(folder(), "log");
    const log = await open(path, "a");
    const options = { env: environmentOf(fleet.config.nodes), stdio: ["ignore", log.fd, log.fd] };
    const runs = Array.from({ length: COMPONENTS }, () => start(PYTHON, ARGS, options).ended);
    const ends = await Promise.all(runs);
    await log.close();

    const text = readFileSync(path, "utf8");
    const fences = [...new Set(text.match(/\d+$/gm))].sort((one, other) => one - other);
    const turns = fences.map((fence) => `begin with fence ${fence}\nend with fence ${fence}\n`);
    assert.equal(text, turns.join(""));
    assert.equal(fences.length, COMPONENTS);
    assert.ok(ends.every(({ code }) => code === 0));
}

test("competing components take turns, with rising fences", compete);

test("they also do while a node hangs", async (t) => {
    await fleet.actions.hang({ node: 0 });
    t.after(() => fleet.actions.resume({ node: 0 }));
    await compete();
});

test("a wrong token ends the call, and is not shown", async () => {
    const env = environmentOf([{ ...fleet.config.nodes[2], token: "wrong-token" }]);
    const { code, log } = await run(PYTHON, ARGS, { env });
    assert.equal(code, 1, log);
    assert.match(log, /HTTP 401.* the token/);
    assert.doesNotMatch(log, /wrong-token/);
});

test("a long answer is not read, and a token that a proxy repeats is hidden", async (t) => {
    // The first denial that the component reads ends its call.
    const denials = ["x".repeat(100_000)];
    const proxy = await listen((request, response) => {
        send(response, 400, { error: `NOPERM ${denials.pop() ?? request.headers.authorization}` });
    });
    t.after(() => close(proxy));

    const env = environmentOf([
        { url: `http://127.0.0.1:${proxy.address().port}`, token: "secret" },
    ]);
    const { code, log } = await run(PYTHON, ARGS, { env });
    assert.equal(code, 1, log);
    assert.match(log, /NOPERM Bearer \*\*\*/);
    assert.doesNotMatch(log, /secret/);
});
