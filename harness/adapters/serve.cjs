// What the adapters in JavaScript share: the protocol of docs/adapters.md.
"use strict";
const { createInterface } = require("node:readline");

class Failure extends Error {
    constructor(kind, error) {
        super(error);
        this.kind = kind;
    }
}

const write = (line) => process.stdout.write(`${JSON.stringify(line)}\n`);

/**
 * `start(nodes, options)` is a client with acquire(resource, ttl_ms, wait_ms, lost) that resolves
 * to { lock, valid_ms, fence }, release(lock), and, where `caps` has them, extend(lock, ttl_ms) and
 * check(lock) that resolve to { lock, valid_ms }. `lost` is to be called when the lock is lost.
 * A library that renews locks also has acquire_renewed, with the arguments of acquire.
 * One that hashes its names also has key_of(lock), which returns the Redis key.
 * `limits` are `one_server`, `ttl_step_ms` and `reentrant`.
 */
function serve({ name, caps, start, key = "{resource}", ...limits }) {
    const locks = new Map();
    let client;
    let count = 0;

    const held = (handle) => {
        if (!locks.has(handle)) throw new Failure("lost", "no lock is held under this handle");
        return locks.get(handle);
    };
    const answer = async ({ op, ...request }) => {
        if (op === "init") {
            client = await start(request.nodes, request.options);
            return { name, caps, key, ...limits };
        }
        if (op === "acquire" || (op === "acquire_renewed" && client[op])) {
            const handle = `h${++count}`;
            const lost = () => write({ event: "lost", handle });
            const { lock, valid_ms, fence } = await client[op](request.resource, request.ttl_ms, request.wait_ms, lost);
            locks.set(handle, lock);
            return { handle, valid_ms: Math.max(0, valid_ms), fence, key: client.key_of?.(lock) };
        }
        if ((op === "extend" || op === "check") && caps.includes(op)) {
            const { lock, valid_ms } = await client[op](held(request.handle), request.ttl_ms);
            locks.set(request.handle, lock);
            return { valid_ms: Math.max(0, valid_ms) };
        }
        if (op === "release") {
            const lock = held(request.handle);
            locks.delete(request.handle);
            await client.release(lock);
            return {};
        }
        if (op === "quit") return {};
        throw new Failure("other", "this adapter does not know that op");
    };

    let turn = Promise.resolve();
    createInterface({ input: process.stdin })
        .on("line", (line) => {
            const request = JSON.parse(line);
            turn = turn.then(async () => {
                let reply;
                try {
                    reply = { ok: true, ...(await answer(request)) };
                } catch (error) {
                    const text = error?.message ?? String(error);
                    reply = { ok: false, error: text, kind: error?.kind ?? "other" };
                }
                write({ id: request.id, ...reply });
                if (request.op === "quit") process.stdout.write("", () => process.exit(0));
            });
        })
        .on("close", () => process.exit(0));
}

module.exports = { Failure, serve };
