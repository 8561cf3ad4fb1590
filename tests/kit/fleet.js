// Redis servers, proxies before them, and a way for a program in any runtime to break them.
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after } from "node:test";
import { CLI, NPM_TESTS, require } from "./paths.js";
import { port } from "./ports.js";
import { folder, run, start, stop, until } from "./processes.js";
import { close, listen, send, startFaults, startUpstash, text } from "./stub.js";
import { ignoreEvents, isTimeVirtual, serverEnvironment, untilIdle, waitForServer } from "./time.js";
import { webdis } from "./tools.js";

const { Redis } = require("ioredis");

const token = "correct-token";
const [user, password] = ["locker", "correct-password"];
const pool = { threads: 2, pool_size: 10 };

export async function startRedis(redisPort, args = [], program = "redis-server") {
    const process = start(program, [
        "--port", String(redisPort), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir", folder(), ...args,
    ], { env: serverEnvironment() });
    const client = new Redis({ port: redisPort, host: "127.0.0.1", retryStrategy: () => 20, maxRetriesPerRequest: null });
    client.on("error", () => {});
    await alive(process, client.ping());
    waitForServer(process, redisPort);
    const clients = [client];
    return {
        process,
        /** The test's own view of the server. Give Redlatch a client from `connect` instead. */
        client,
        port: redisPort,
        /** Opens a client of ioredis with its default options, which is closed with the server. */
        connect({ Redis: Kind = Redis, ...options } = {}) {
            clients.push(new Kind({ host: "127.0.0.1", port: redisPort, ...options }).on("error", () => {}));
            return clients.at(-1);
        },
        close: () => (clients.forEach((each) => void each.disconnect()), stop(process)),
    };
}

/** Starts servers for all tests of a file. */
export async function useServers(count, args) {
    const servers = await Promise.all(Array.from({ length: count }, async () => startRedis(await port(), args)));
    after(() => Promise.all(servers.map((server) => server.close())));
    await preventRaces(servers);
    return servers;
}

/**
 * Keeps a test from racing with a node outside the majority, which may not have handled a call yet
 * when the call returns. A single server is always in the majority.
 */
async function preventRaces(servers) {
    if (servers.length === 1) return;

    if (isTimeVirtual()) for (const { client } of servers) sendWhenIdle(client);
    // An example may start its servers although the CLI is not built.
    else if (existsSync(CLI)) await loadScripts(servers);
}

/** Lets each command of a test wait for the commands in flight. */
function sendWhenIdle(client) {
    ignoreEvents(client.stream);
    client.on("connect", () => ignoreEvents(client.stream));

    const sendCommand = client.sendCommand.bind(client);
    client.sendCommand = (command, stream) => {
        // ioredis sends its handshake through this method too.
        if (client.status !== "ready") return sendCommand(command, stream);

        untilIdle().then(() => void sendCommand(command, stream));
        return command.promise;
    };
}

/**
 * Gives these servers the scripts. Otherwise a node outside the majority could reply `NOSCRIPT`
 * after a call has returned, and get the script later, or never if the program has ended.
 */
export async function loadScripts(servers) {
    const nodes = servers.map((server) => `--node=redis://127.0.0.1:${server.port}`);
    const { code, log } = await run(CLI, ["load-scripts", "--config=/dev/null", "--node-timeout=20s", ...nodes]);
    if (code !== 0) throw new Error(`cannot load the scripts: ${log}`);
}

/**
 * Waits until each of the servers gives this answer to the command. A call returns when a majority
 * has answered, so a test that asks a node right afterwards has a race.
 */
export function untilAll(servers, command, expected) {
    const answers = () => Promise.all(servers.map(({ client }) => client.call(...command)));
    return until(`all nodes answer ${command.join(" ")} with ${expected}`, async () => (await answers()).every((answer) => answer === expected));
}

export const taken = (servers, ...names) => untilAll(servers, ["EXISTS", ...names], names.length);
export const freed = (servers, ...names) => untilAll(servers, ["EXISTS", ...names], 0);

/**
 * Starts a sentinel for these primaries, given as `{ NAME: port }`, with a quorum of two and more
 * lines of settings. After `close`, `launch` starts it again with what it has learned.
 */
export async function startSentinel(primaries, settings = []) {
    const file = join(folder(), "sentinel.conf");
    const sentinel = {
        port: await port(),
        async launch() {
            sentinel.process = start("redis-server", [file, "--sentinel"]);
            await alive(sentinel.process, until("the sentinel is up", () => sentinel.process.log.includes("+monitor")));
            return sentinel;
        },
        close: () => stop(sentinel.process),
    };

    const monitors = Object.entries(primaries).map(([name, at]) => `sentinel monitor ${name} 127.0.0.1 ${at} 2`);
    writeFileSync(file, [`port ${sentinel.port}`, "bind 127.0.0.1", ...monitors, ...settings, ""].join("\n"));
    return sentinel.launch();
}

/** Starts a cluster of so many primaries, and waits until they know each other. */
export async function startCluster(count, argsOfShard = () => []) {
    const [shards, firstSlot] = [[], (index) => Math.round((16_384 * index) / count)];
    for (let index = 0; index < count; index += 1) {
        // The default, the server's port plus 10,000, may be taken.
        const bus = await port();
        const shard = await startRedis(await port(), ["--cluster-enabled", "yes", "--cluster-port", `${bus}`, ...argsOfShard(index)]);
        await shard.client.cluster("ADDSLOTSRANGE", firstSlot(index), firstSlot(index + 1) - 1);
        for (const { client } of shards) await client.cluster("MEET", "127.0.0.1", shard.port, bus);
        shards.push(shard);
    }
    for (const { client } of shards) await until("the cluster is up", async () => (await client.cluster("INFO")).includes("cluster_state:ok"));
    return shards;
}

/**
 * One node: a Redis, and before it a proxy of this kind: `webdis`, `webdis-old`, `peer` or `stub`.
 */
async function startNode(kind) {
    const redisPort = await port();
    const node = { kind, redis: await startRedis(redisPort) };
    switch (kind) {
        case "webdis":
        case "webdis-old": {
            const httpPort = await port();
            const config = join(folder(), "webdis.json");
            writeFileSync(config, JSON.stringify({
                redis_host: "127.0.0.1", redis_port: redisPort, http_host: "127.0.0.1", http_port: httpPort,
                ...pool, daemonize: false, websockets: false, verbosity: 0,
                logfile: join(folder(), "webdis.log"),
                // The lock needs no more than this. Without `EVALSHA` it sends its scripts.
                acl: [{ disabled: ["*"] }, { http_basic_auth: `${user}:${password}`, enabled: ["SET", "EVAL", "PING"] }],
            }));
            node.process = start(webdis(kind), [config]);
            node.access = { kind: "webdis", url: `http://127.0.0.1:${httpPort}`, user, password };
            break;
        }
        case "peer": {
            const httpPort = await port();
            const server = join(NPM_TESTS, "node_modules/@humanwhocodes/upstash-redis-server/dist/server.js");
            node.process = start(process.execPath, ["--import", import.meta.resolve("./keep-alive.js"), server], {
                env: { ...process.env, URS_TOKEN: token, PORT: String(httpPort), REDIS_URL: `redis://127.0.0.1:${redisPort}` },
            });
            node.access = { kind: "upstash", url: `http://127.0.0.1:${httpPort}`, token };
            break;
        }
        case "stub": {
            node.stub = await startUpstash(redisPort, token);
            node.access = { kind: "upstash", url: node.stub.url, token };
            break;
        }
        default:
            throw new Error(`there is no proxy ${kind}`);
    }
    await alive(node.process, answers(node));
    return node;
}

/** What is waited for, unless the process ends before. */
async function alive(process, promise) {
    const end = process?.ended.then(() => {
        throw new Error(`${process.spawnargs.join(" ")} has ended: ${process.log}`);
    });
    // Nobody may be looking any more when it ends.
    end?.catch(() => {});
    return Promise.race([promise, end ?? promise]);
}

/** Waits until the proxy answers for its Redis. */
function answers(node) {
    const { access } = node;
    return until(`the proxy ${node.kind} answers (${node.process?.log ?? ""})`, async () => {
        // Each connection of Webdis comes back separately, and a thread without one answers 503.
        const connections = /connected_clients:(\d+)/.exec(await node.redis.client.info("clients"))[1];
        if (access.kind === "webdis" && connections <= pool.threads * pool.pool_size) return false;
        const authorization = access.kind === "webdis"
            ? `Basic ${Buffer.from(`${user}:${password}`).toString("base64")}`
            : `Bearer ${token}`;
        const response = await fetch(access.url, {
            method: "POST",
            headers: { authorization, "content-type": "application/json" },
            body: access.kind === "webdis" ? "PING" : '["PING"]',
            signal: AbortSignal.timeout(1000),
        });
        return (await response.text()).includes("PONG") && response.status === 200;
    });
}

/** Some nodes, and a server by which programs control them. */
export async function startFleet(kinds) {
    const nodes = await Promise.all(kinds.map(startNode));
    await preventRaces(nodes.map(({ redis }) => redis));
    const faults = await startFaults(`${nodes[0].access.url}/`);
    const actions = {
        async redis({ node, args }) {
            return nodes[node].redis.client.call(...args);
        },
        async down({ node }) {
            await untilIdle();
            await stop(nodes[node].redis.process);
        },
        async up({ node }) {
            const { redis } = nodes[node];
            redis.client.disconnect();
            nodes[node].redis = await startRedis(redis.port);
            if (isTimeVirtual()) sendWhenIdle(nodes[node].redis.client);
            await answers(nodes[node]);
        },
        async hang({ node }) {
            await untilIdle();
            nodes[node].redis.process.kill("SIGSTOP");
        },
        async resume({ node }) {
            nodes[node].redis.process.kill("SIGCONT");
            await answers(nodes[node]);
        },
    };
    const control = await listen(async (request, response) => {
        const { action, ...rest } = JSON.parse(await text(request));
        try {
            send(response, 200, { result: (await actions[action](rest)) ?? null });
        } catch (error) {
            send(response, 500, { error: error.message });
        }
    });
    return {
        nodes,
        get servers() {
            return nodes.map(({ redis }) => redis);
        },
        actions,
        faults,
        /** What a program needs to know, as JSON. */
        config: {
            nodes: nodes.map(({ access }) => access),
            redis: nodes.map(({ redis }) => redis.port),
            control: `http://127.0.0.1:${control.address().port}`,
            faults: faults.url,
        },
        async close() {
            await close(control);
            await faults.close();
            for (const node of nodes) {
                await node.stub?.close();
                if (node.process) await stop(node.process);
                await node.redis.close();
            }
        },
    };
}
