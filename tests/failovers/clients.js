// The clients of the table. Each holds one lock for the whole test, and takes others when asked.
//
// A client program gets its settings as JSON, and prints `held`. It answers each name on its input
// with `fence NUMBER` or `failed MESSAGE`, and prints `denied` as an error if a call was denied. At
// the end of its input it releases its lock, and exits with 0 unless it has lost that.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { run, start } from "../kit/processes.js";

const programs = `${import.meta.dirname}/../../target/debug`;
/** Several times as long as a failover takes here. Clients renew after a third of it. */
export const TTL = 60_000;

/** Each function starts a client of a topology, which holds the lock `held`. */
export const clients = {
    "idle Rust": (topology, held) => rust(topology, held, []),
    "busy Rust": (topology, held) => rust(topology, held, topology.namesOnAllShards),

    async command(topology, held) {
        const guard = topology.restartGuard ? [`--restart-guard=${topology.restartGuard}ms`] : [];
        const args = (...rest) => ["run", "--config=/dev/null", `--node=${topology.url()}`, ...guard, ...rest];
        const holder = await program(`${programs}/redlatch`, args(`--ttl=${TTL}ms`, `--wait=${TTL}ms`, held, "--", "sh", "-c", "echo held; cat"));

        async function lock(name) {
            const { code, out, log } = await run(`${programs}/redlatch`, args("--ttl=5s", "--wait=1s", name, "--", "printenv", "REDLATCH_FENCE"));
            return code === 0 ? `fence ${out.trim()}` : `failed ${log.trim().split("\n").at(-1)}`;
        }
        return { ...holder, lock };
    },

    ioredis: (topology, held) => javascript(topology, held, { ...topology.ioredis(), login: topology.login() }),
    connect: (topology, held) => javascript(topology, held, { url: topology.url(), passwordFile: topology.passwordFile }),
};

/** Whether a client can take part in this row. */
export function takesPart(kind, topology, event) {
    if (kind === "connect") return !topology.url().includes("+cluster");
    // The command and ioredis have no provider of passwords.
    return !event.includes("password") || kind.endsWith("Rust");
}

function javascript({ restartGuard }, held, connection) {
    const settings = { ...connection, held, ttl: TTL, restartGuard };
    return program(process.execPath, [`${import.meta.dirname}/client.js`, JSON.stringify(settings)]);
}

function rust(topology, held, load) {
    const { passwordFile, restartGuard } = topology;
    const settings = { url: topology.url(), passwordFile, restartGuard, held, ttl: TTL, load };
    return program(`${programs}/examples/failover_client`, [JSON.stringify(settings)]);
}

async function program(command, args) {
    const child = start(command, args, { stdio: "pipe" });
    child.stdin.on("error", () => {});
    const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    const answer = async () => (await lines.next()).value ?? assert.fail(`the client has ended: ${child.log}`);
    assert.equal(await answer(), "held");

    return {
        process: child,
        lock(name) {
            child.stdin.write(`${name}\n`);
            return answer();
        },
        async end() {
            child.stdin.end();
            assert.equal((await child.ended).code, 0, child.log);
            assert.doesNotMatch(child.log, /^denied/m);
        },
    };
}
