// The five clients. Each runs one call of the table on these nodes, and resolves to its outcome and
// message. `work` gets the fence, and resolves to its ending: "ran", "failed", or for a leader
// "hang" (it works until the lock is lost) or "stop" (it works, and its caller stops it).
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";
import { FRESH } from "../kit/paths.js";
import { start } from "../kit/processes.js";
import { withClient, withConnect } from "./javascript.js";
import { useWorker } from "./worker.js";

const target = join(import.meta.dirname, "../../target");
/** The package as its users install it. */
const require = createRequire(`${FRESH}/`);
const npm = { ...require("redlatch"), ...require("redlatch/connect") };
const edge = await import(pathToFileURL(join(target, "conformance/core.js")));
edge.initSync({ module: readFileSync(join(target, "conformance/core_bg.wasm")) });

/** These clients have the virtual time of the tests. The others are programs in real time. */
export const IN_THIS_PROCESS = ["edge", "npm", "connect"];

/** Whether a client has this call. The rows of other calls leave it out. */
export function has(who, call) {
    if (who === "command") return call.op !== "crowd";
    if (who !== "endpoint") return true;

    // An endpoint has no recipes but jobs, no inspection and no defaults, and one resource and a
    // fence for each lock. Its driver here passes no lock on.
    const lacksSetting = ["plain", "defaultWait", "defaultHold"].some((it) => it in call) || (call.op === "once" && call.fence === false);
    return ["lock", "extend", "crowd", "once"].includes(call.op) && !lacksSetting && !Array.isArray(call.name);
}

export const clients = {
    async native(call, nodes, work) {
        const args = argumentsOf({ ...call, node: nodes.map(({ redis }) => redis) });
        const { lines } = await runProgram("redlatch-conformance", args, work);
        return outcomeOf(lines.at(-1));
    },

    /** The native client with a transport of the user's. */
    async fred(call, nodes, work) {
        const args = argumentsOf({ ...call, fred: nodes.map(({ redis }) => redis) });
        const { lines } = await runProgram("redlatch-conformance", args, work);
        return outcomeOf(lines.at(-1));
    },

    endpoint: (call, nodes, work) => clients.native({ ...call, embedded: true }, nodes, work),

    async edge(call, nodes, work) {
        const args = argumentsOf({ ...call, node: nodes.map(({ url }) => url), token: nodes[0].token });
        return outcomeOf(await edge.run(args, work));
    },

    npm(call, nodes, work) {
        const node = ({ url, token }) => npm.upstash({ url, token, insecure: true });
        return withClient(npm, (options) => new npm.Redlatch(nodes.map(node), options), call, work);
    },

    /** The npm package with its own connections. */
    connect: (call, nodes, work) => withConnect(npm, call, nodes, work),

    /** The same in workerd, with `cloudflare:sockets`. */
    worker: await useWorker(),

    async command(call, nodes, work) {
        const environment = { REDLATCH_NODES: nodes.map(({ redis }) => redis).join(), REDLATCH_CONFIG: "/dev/null" };
        const lease = call.op === "extend" ? (await runProgram("redlatch", commandLine({ ...call, op: "acquire" }), work, environment)).lines[0] : call.lease;
        const { code, lines, message } = await runProgram("redlatch", commandLine(call), work, environment, lease);
        if (lease && code === 0) await work(fenceOf(lines.join("")));
        if (call.op === "acquire" && code === 0) return { outcome: "ran", message: lines[0] };
        if (call.op === "adopt" && code === 0) await runProgram("redlatch", commandLine({ ...call, op: "release" }), work, environment, lines.join(""));
        if (["inspect", "isDone"].includes(call.op) && lines.length > 0) {
            const { state, done, shared } = JSON.parse(lines.join("\n"));
            if (call.op === "isDone" && !done) return { outcome: "undone" };
            return { outcome: done ? "done" : shared ? "shared" : state };
        }
        // It shares its exit codes with other failures.
        if (/^redlatch: job .* was not run/m.test(message) && [65, 75].includes(code)) return { outcome: "blocked", message };
        if (code === 0 && /job .* was skipped/.test(message)) return { outcome: "skipped", message };
        const outcomes = { revoke: { 0: "revoked", 1: "free" }, onceOrSkip: { 10: "skipped" }, lead: { SIGTERM: "stopped" } }[call.op];
        return { outcome: outcomes?.[code] ?? exitCodes[code] ?? `exit code ${code}`, message };
    },
};

/** Reads the fence of a lease, which is a line or JSON. */
export const fenceOf = (lease) => Number(/fence\W+(\d+)/.exec(lease)?.[1]);

const exitCodes = { 0: "ran", 3: "failed", 10: "done", 11: "running", 12: "denied", 64: "invalid", 65: "refused", 69: "outage", 75: "contended", 76: "lost" };

function commandLine({ op, name, ttl, wait, nodeTimeout, renewUpTo, restartGuard, fenceRetention, keyPrefix, permits, outerShared, ...flags }) {
    const times = (values) => Object.entries(values).flatMap(([flag, ms]) => (ms === undefined ? [] : [`--${flag}=${ms}ms`]));
    const set = (...names) => names.filter((flag) => flags[flag]).map((flag) => `--${flag}`);
    const common = [...[name].flat(), ...times({ "node-timeout": nodeTimeout, "restart-guard": restartGuard, "fence-retention": fenceRetention }), ...set("plain"), "--exit-if-denied=12"];
    if (keyPrefix) common.push(`--key-prefix=${keyPrefix}`);
    const work = [...set("shared"), "--", "sh", "-c", 'echo "working $REDLATCH_FENCE"; read ending; [ "$ending" = ran ] || exit 3'];
    const run = ["run", ...common, ...times({ wait, "max-hold": renewUpTo }), ...(flags.fence === false ? ["--no-fence"] : [])];
    const lock = [...run, ...times({ ttl }), ...work];
    const once = [...run, ...times({ once: ttl, "recover-after": flags.recoverAfter }), "--exit-if-done=10"];
    return {
        lock,
        nested: ["run", ...common, "--keep-nodes", ...(outerShared ? ["--shared"] : []), "--", join(target, "debug/redlatch"), ...lock],
        once: [...once, "--exit-if-running=11", ...work],
        onceOrSkip: [...once, "--verbose", ...work],
        isDone: ["status", "--json", ...common],
        acquire: ["acquire", ...common, ...times({ ttl }), ...set("shared")],
        adopt: ["extend", ...common.slice(1)],
        release: ["release", ...common.slice(1)],
        extend: ["extend", ...common.slice(1), ...times({ for: flags.duration })],
        lead: ["lead", ...common, ...times({ ttl }), ...work],
        permit: [...run, ...times({ ttl }), `--limit=${permits}`, ...work],
        revoke: ["revoke", ...common, ...set("now", "foreign")],
        inspect: ["status", "--json", ...common],
    }[op];
}

function argumentsOf(call) {
    return Object.entries(call).flatMap(([key, values]) => [values ?? []].flat().map((value) => `${key}=${value}`));
}

function outcomeOf(line = "") {
    const [outcome, ...words] = line.split(" ");
    return { outcome, message: words.join(" ") };
}

/** The program prints `working` and its fence when its work begins, and then reads the ending. */
async function runProgram(name, args, work, environment = {}, input = "") {
    const child = start(join(target, "debug", name), args, { stdio: "pipe", env: { ...process.env, ...environment }, detached: true });
    let message = "";
    child.stderr.on("data", (bytes) => (message += bytes));
    // A command that has lost its lock is stopped before it reads.
    child.stdin.on("error", () => {});
    if (input) child.stdin.end(input);
    const closed = new Promise((resolve) => child.once("close", (code, signal) => resolve(code ?? signal)));
    const lines = [];
    for await (const line of createInterface({ input: child.stdout })) {
        const [word, fence] = line.split(" ");
        const ending = word === "working" && (await work(fence));
        if (!ending) lines.push(line);
        else if (name !== "redlatch" || ["ran", "failed"].includes(ending)) child.stdin.write(`${ending}\n`);
        else if (ending === "stop") child.kill("SIGTERM");
    }
    return { code: await closed, lines, message };
}
