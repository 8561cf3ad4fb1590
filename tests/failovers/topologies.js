// One Redis that can fail over, in three forms, and the events that happen to each.
//
// An event returns when the server that has the locks from then on is known, as `primary`. It
// gets functions that wait for the clients.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { startRedis, startSentinel } from "../kit/fleet.js";
import { Relay } from "../kit/network.js";
import { CLI } from "../kit/paths.js";
import { port } from "../kit/ports.js";
import { folder, run, stop, until } from "../kit/processes.js";
import { ioredisOptions, rights, sentinelRights } from "./manual.js";
import { cut } from "./network.js";

const HOST = "127.0.0.1";
/** The addresses from which the first sentinel connects, and the others and the replicas. */
const FIRST_SITE = "127.0.0.2";
const SECOND_SITE = "127.0.0.3";
const USER = "locker";
/** A server counts as failed after so short a time only during an event: machines stall. */
const DETECTION_MS = 2000;
const NEVER_MS = 600_000;

const says = (server, command, text) => until(`${command.join(" ")} has "${text}"`, async () => `${await server.client.call(...command)}`.includes(text));
const addresses = (servers) => servers.map(({ port }) => ({ host: HOST, port }));
const hosts = (servers) => servers.map(({ port }) => `${HOST}:${port}`).join();

class Topology {
    servers = [];
    replicas = [];
    namesOnAllShards = ["job:load"];
    password = "first";
    passwordFile = `${folder()}/password`;

    login() {
        return { username: USER, password: this.password };
    }

    /** Returns names that the primary has the keys of. */
    async names(count) {
        return Array.from({ length: count }, (_, index) => `job:${index}`);
    }

    /** Lets the replicas catch up: a failover may lose what they lack. */
    async replicate(names) {
        for (const { client } of this.replicas) await until("a replica has the locks", async () => (await client.keys("job:*")).filter((it) => names.includes(it)).length === names.length);
    }

    async "a rotated password"() {
        await this.setPassword("second");
        await this.primary.client.call("CLIENT", "KILL", "USER", USER);
    }

    async close() {
        await Promise.all(this.servers.map((server) => server.close()));
    }

    async startServer(...args) {
        const server = await startRedis(await port(), ["--repl-diskless-sync-delay", "0", ...args]);
        this.servers.push(server);
        return server;
    }

    async startReplicas(count, ...args) {
        for (let index = 0; index < count; index += 1) this.replicas.push(await this.startServer("--replicaof", HOST, `${this.primary.port}`, ...args));
        for (const replica of this.replicas) await says(replica, ["INFO", "replication"], "master_link_status:up");
    }

    async createUser(...uses) {
        for (const { client } of this.servers) await client.call("ACL", "SETUSER", USER, "on", "resetchannels", ...rights(...uses));
        await this.setPassword(this.password);
    }

    /** The provider has the new password before any server refuses the old one. */
    async setPassword(password) {
        const setUser = (...rules) => Promise.all(this.servers.map(({ client }) => client.call("ACL", "SETUSER", USER, ...rules)));
        await setUser(`>${password}`);
        writeFileSync(this.passwordFile, password);
        this.password = password;
        await setUser("resetpass", `>${password}`);
    }

    /** The machine of the primary stops, and closes no connection. */
    freeze() {
        this.primary.process.kill("SIGSTOP");
    }
}

export class Sentinel extends Topology {
    sentinels = [];

    async start({ restartGuard }) {
        const settings = ["--protected-mode", "no", "--replica-announce-ip", HOST, "--min-replicas-to-write", restartGuard ? "1" : "0"];
        this.restartGuard = restartGuard;
        this.primary = await this.startServer(...settings);
        await this.startReplicas(2, ...settings, "--bind-source-addr", SECOND_SITE);
        await this.createUser("a primary behind Sentinel", ...(restartGuard ? ["restart guard"] : []));

        for (let index = 0; index < 3; index += 1) {
            const lines = [`bind-source-addr ${index === 0 ? FIRST_SITE : SECOND_SITE}`, `sentinel announce-ip ${HOST}`];
            lines.push(`user ${USER} on >watching ${sentinelRights().join(" ")}`);
            // After a split vote, sentinels wait for twice the failover timeout.
            lines.push(`sentinel down-after-milliseconds main ${NEVER_MS}`, "sentinel failover-timeout main 4000");
            this.sentinels.push(await startSentinel({ main: this.primary.port }, lines));
        }
        await this.#untilReady();
        if (!restartGuard) return;

        const fresh = await run(CLI, ["declare-fresh", "--config=/dev/null", "--node-timeout=1m", `--node=${this.url()}`]);
        assert.equal(fresh.code, 0, fresh.log);
    }

    url() {
        return `redis+sentinel://${USER}:${this.password}@${hosts(this.sentinels)}/main?sentinel_username=${USER}&sentinel_password=watching`;
    }

    ioredis() {
        return { documented: ioredisOptions("Sentinel"), place: { sentinels: addresses(this.sentinels), name: "main" } };
    }

    async "a crash"() {
        await stop(this.primary.process);
        await this.#detect(this.sentinels);
    }

    /** The first sentinel is on the same machine. */
    async "a silent primary"() {
        this.freeze();
        this.sentinels[0].process.kill("SIGSTOP");
        await this.#detect(this.sentinels.slice(1));
    }

    async "a planned failover"() {
        // Sentinels demote the former primary after 10 s. Here they cannot: clients have to leave.
        await this.primary.client.call("ACL", "SETUSER", "default", "-slaveof", "-replicaof");
        await this.#force(0);
    }

    async "a planned failover beside a hung sentinel"() {
        this.sentinels[2].process.kill("SIGSTOP");
        await this["a planned failover"]();
    }

    /** The first sentinel is cut off with the primary, and goes on naming it. Clients reach all. */
    async "a cut of the network"() {
        const [first, ...others] = this.sentinels;
        const former = this.primary;
        cut(FIRST_SITE, [...others, ...this.replicas]);
        cut(SECOND_SITE, [first, former]);
        await this.#detect(others);

        assert.equal(await this.#named(0), undefined);
        assert.equal((await former.client.role())[0], "master");
    }

    /** The others announce the failover while ioredis, which reconnects, waits for the first. */
    async "a crash beside a silent sentinel"() {
        this.sentinels[0].process.kill("SIGSTOP");
        await stop(this.primary.process);
        await this.#force(1);
    }

    async "a restart of the sentinels"({ untilAllLock }) {
        await Promise.all(this.sentinels.map((sentinel) => sentinel.close()));
        await untilAllLock();
        await Promise.all(this.sentinels.map((sentinel) => sentinel.launch()));
        await this.#untilReady();
        await this["a planned failover"]();
    }

    async close() {
        await Promise.all([super.close(), ...this.sentinels.map((sentinel) => sentinel.close())]);
    }

    #ask(sentinel, question, ...args) {
        return this.#send(sentinel, "SENTINEL", question, "main", ...args);
    }

    async #send(sentinel, ...command) {
        return (await run("redis-cli", ["-h", HOST, "-p", `${sentinel.port}`, ...command])).out;
    }

    async #untilReady() {
        for (const sentinel of this.sentinels) {
            await until("a sentinel knows the others", async () => (await this.#ask(sentinel, "MASTER")).includes("num-slaves\n2\nnum-other-sentinels\n2"));
        }
    }

    async #detect(sentinels) {
        for (const sentinel of sentinels) await this.#ask(sentinel, "SET", "down-after-milliseconds", `${DETECTION_MS}`);
        await this.#untilPromoted();
        for (const sentinel of sentinels) await this.#ask(sentinel, "SET", "down-after-milliseconds", `${NEVER_MS}`);
    }

    /** Lets one sentinel fail over without asking the others. */
    async #force(index) {
        const ask = (question) => this.#ask(this.sentinels[index], question);
        await until("a replica is promoted", async () => {
            // On a slow machine, the sentinel may give a failover up.
            await ask("FAILOVER");
            await until("it has ended", async () => !(await ask("MASTER")).includes("failover_in_progress") || this.#named(index));
            return this.#named(index);
        });
        await this.#untilPromoted();
    }

    async #untilPromoted() {
        this.primary = await until("a sentinel names a replica", () => this.#named(1));
    }

    /** Returns the replica that a sentinel names as the primary, if it names one. */
    async #named(index) {
        const address = await this.#ask(this.sentinels[index], "GET-MASTER-ADDR-BY-NAME");
        return this.replicas.find(({ port }) => address.endsWith(`\n${port}\n`));
    }
}

export class Cluster extends Topology {
    static #SLOTS = [[0, 5460], [5461, 10_922], [10_923, 16_383]];

    /** Starts three primaries with slots, a replica of the first, and a primary without slots. */
    async start() {
        const buses = [];
        for (let index = 0; index < 5; index += 1) {
            // The default, the server's port plus 10,000, may be taken.
            buses.push(await port());
            const server = await this.startServer("--cluster-enabled", "yes", "--cluster-port", `${buses[index]}`, "--cluster-replica-validity-factor", "0");
            await server.client.cluster("SET-CONFIG-EPOCH", index + 1);
            if (index < 3) await server.client.cluster("ADDSLOTSRANGE", ...Cluster.#SLOTS[index]);
            for (let other = 0; other < index; other += 1) await server.client.cluster("MEET", HOST, this.servers[other].port, buses[other]);
        }
        for (const server of this.servers) await says(server, ["CLUSTER", "INFO"], "cluster_state:ok");

        const [primary, , , replica] = this.servers;
        await until("the replica follows", async () => replica.client.cluster("REPLICATE", await primary.client.cluster("MYID")));
        await says(replica, ["INFO", "replication"], "master_link_status:up");
        for (const server of this.servers) await says(server, ["CLUSTER", "NODES"], "slave");
        for (const server of this.servers) await says(server, ["CLUSTER", "NODES"], await this.servers[4].client.cluster("MYID"));

        this.primary = primary;
        this.replicas = [replica];
        this.namesOnAllShards = (await Promise.all([0, 1, 2].map((shard) => this.#namesOn(shard, "job:load", 1)))).flat();
        await this.createUser("servers of a Redis Cluster");
    }

    url() {
        return `redis+cluster://${USER}:${this.password}@${hosts(this.servers.slice(0, 3))}`;
    }

    ioredis() {
        return { documented: ioredisOptions("a cluster"), seeds: addresses(this.servers.slice(0, 3)) };
    }

    async names(count) {
        this.used = await this.#namesOn(0, "job:", count);
        return this.used;
    }

    async "a crash"() {
        await stop(this.primary.process);
        await this.#detect();
    }

    async "a silent primary"() {
        this.freeze();
        await this.#detect();
    }

    async "a planned failover"() {
        await this.replicas[0].client.cluster("FAILOVER");
        await this.#untilPromoted();
    }

    /** No connection breaks, but clients have to log in to a server that is new to them. */
    async "a rotated password, then a resharding"() {
        await this.setPassword("second");
        await this["a resharding"]({ untilAllRenew() {} });
    }

    /** The keys move first, and clients are sent after them with `ASK` until they have renewed. */
    async "a resharding"({ untilAllRenew }) {
        const [source, second, third, , target] = this.servers;
        const [sourceId, targetId] = await Promise.all([source, target].map(({ client }) => client.cluster("MYID")));
        const slots = await Promise.all(this.used.map((name) => source.client.cluster("KEYSLOT", name)));

        for (const slot of slots) {
            await target.client.cluster("SETSLOT", slot, "IMPORTING", sourceId);
            await source.client.cluster("SETSLOT", slot, "MIGRATING", targetId);
            const keys = await source.client.cluster("GETKEYSINSLOT", slot, 100);
            if (keys.length > 0) await source.client.call("MIGRATE", HOST, target.port, "", 0, NEVER_MS, "KEYS", ...keys);
        }
        await untilAllRenew(async (name) => (await target.client.pipeline().call("ASKING").pttl(name).exec())[1][1]);

        for (const slot of slots) {
            for (const { client } of [target, source, second, third]) await client.cluster("SETSLOT", slot, "NODE", targetId);
        }
        this.primary = target;
    }

    async #namesOn(shard, prefix, count) {
        const [first, last] = Cluster.#SLOTS[shard];
        const names = [];
        for (let index = 0; names.length < count; index += 1) {
            const slot = await this.primary.client.cluster("KEYSLOT", prefix + index);
            if (first <= slot && slot <= last) names.push(prefix + index);
        }
        return names;
    }

    async #detect() {
        const setTimeout = (ms) => Promise.all(this.servers.slice(1).map(({ client }) => client.config("SET", "cluster-node-timeout", ms)));
        await setTimeout(DETECTION_MS);
        await this.#untilPromoted();
        await setTimeout(NEVER_MS);
    }

    async #untilPromoted() {
        await says(this.replicas[0], ["ROLE"], "master");
        [this.primary] = this.replicas;
    }
}

/** As with a managed service, new connections reach the primary, and old ones stay as they are. */
export class MovingAddress extends Topology {
    #relay;

    async start() {
        this.primary = await this.startServer();
        await this.startReplicas(1);
        await this.createUser();
        this.#relay = await new Relay(this.primary.port).listen();
    }

    url() {
        return `redis://${USER}:${this.password}@${HOST}:${this.#relay.port}`;
    }

    ioredis() {
        return { documented: ioredisOptions("one address"), place: { host: HOST, port: this.#relay.port } };
    }

    async "a crash"() {
        await stop(this.primary.process);
        await this.#promote();
    }

    async "a silent primary"() {
        this.freeze();
        await this.#promote();
    }

    /** The former primary answers `READONLY`. */
    async "a planned failover"() {
        const former = this.primary;
        await this.#promote();
        await former.client.replicaof(HOST, this.primary.port);
    }

    /** The former primary answers `MASTERDOWN`. */
    async "a former primary without a link"() {
        const former = this.primary;
        await this.#promote();
        await former.client.config("SET", "replica-serve-stale-data", "no");
        await former.client.replicaof(HOST, await port());
    }

    async close() {
        this.#relay?.close();
        await super.close();
    }

    async #promote() {
        await this.replicas[0].client.replicaof("NO", "ONE");
        [this.primary] = this.replicas;
        this.#relay.target = this.primary.port;
    }
}
