// Whatever a server or a proxy answers, a node gives a value or a NodeError, and never a secret.
import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeError, resp, upstash, webdis } from "redlatch";
import "./installed.js";

/** `FUZZ_ROUNDS=1000000` looks for longer. */
const ROUNDS = Number(process.env.FUZZ_ROUNDS ?? 3000);
const SECRET = "sesame";
const REPLIES = [
    "*3\r\n:1\r\n:1797646226989296\r\n$-1\r\n", "-NOSCRIPT No matching script\r\n", "+OK\r\n$4\r\nabcd\r\n", `-ERR ${SECRET}\r\n`,
    '{"result":[1,1797646226989296,null]}', '{"error":"WRONGPASS sesame"}', '[{"result":"OK"},{"error":"ERR"}]', '{"EVALSHA":[1]}',
    `<html>${SECRET}</html>`, "null",
];

/** The same numbers at each run: a failure names its round. */
function generator(seed) {
    return (below) => {
        seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0;
        return Math.floor((seed / 2 ** 32) * below);
    };
}

/** One of the replies, cut, joined with another, or with other bytes in it. */
function mutate(random) {
    const encoder = new TextEncoder();
    let bytes = [...encoder.encode(REPLIES[random(REPLIES.length)])];
    for (let changes = random(5); changes > 0; changes--) {
        const at = random(bytes.length + 1);
        const other = encoder.encode(REPLIES[random(REPLIES.length)]);
        const change = [
            () => bytes.slice(0, at),
            () => [...bytes.slice(0, at), random(256), ...bytes.slice(at + 1)],
            () => [...bytes.slice(0, at), ...other.slice(random(other.length))],
            () => [...bytes.slice(0, at), ...encoder.encode(String(random(2 ** 32) * random(2 ** 32))), ...bytes.slice(at)],
        ];
        bytes = change[random(change.length)]();
    }
    return Uint8Array.from(bytes);
}

function connection(bytes, cut) {
    const chunks = [bytes.slice(0, cut), bytes.slice(cut)];
    const readable = new ReadableStream({
        pull(controller) {
            const chunk = chunks.shift();
            if (chunk === undefined) controller.close();
            else controller.enqueue(chunk);
        },
    });
    return { readable, writable: new WritableStream() };
}

test("foreign answers are values or errors", async () => {
    for (let round = 0; round < ROUNDS; round++) {
        const random = generator(round);
        const bytes = mutate(random);
        const fetch = async () => new Response(bytes, { status: [200, 200, 400, 500][random(4)] });
        const options = { url: "https://node", fetch };
        const nodes = [
            resp({ connect: () => connection(bytes, random(bytes.length + 1)), password: SECRET }),
            upstash({ ...options, token: SECRET }),
            webdis({ ...options, user: "me", password: SECRET }),
        ];
        for (const node of nodes) {
            try {
                await node.send(["EVALSHA", "a", "0"], { signal: new AbortController().signal });
            } catch (error) {
                assert.ok(error instanceof NodeError, `round ${round}: ${error?.stack}`);
                assert.ok(!error.message.includes(SECRET), `round ${round}: ${error.message}`);
            }
        }
    }
});

test("an endless answer is not read to its end", async () => {
    let sent = 0;
    const body = () => new ReadableStream({
        pull(controller) {
            sent += 65_536;
            controller.enqueue(new Uint8Array(65_536));
        },
    });
    const node = upstash({ url: "https://node", token: SECRET, fetch: async () => new Response(body()) });
    const asked = node.send(["GET", "a"], { signal: new AbortController().signal });
    await assert.rejects(asked, { name: "NodeError", message: /256 KiB/ });
    assert.ok(sent < 1024 * 1024, `${sent}`);
});
