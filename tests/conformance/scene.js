// The situation of one row: a name on three servers, and the links to them.
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Relay } from "../kit/network.js";
import { newHost } from "../kit/ports.js";
import { until } from "../kit/processes.js";
import { startUpstash } from "../kit/stub.js";
import { clients, has } from "./clients.js";

const HOUR = 3_600_000;
const NODES = [0, 1, 2];
const ENDINGS = ["failed", "hang", "stop"];
const OVER_HTTP = ["edge", "npm"];
const PASSWORD = "correct-password";
export const READONLY = "READONLY You can't write against a read only replica.";

/** The values that a key can have, as docs/format.md says. */
const values = {
    lock: `${"a".repeat(32)}00000001`,
    rival: `${"b".repeat(32)}00000001`,
    reserved: `${"b".repeat(32)}00000000`,
    done: `${"a".repeat(32)}fffffffe`,
    "done by a rival": `${"b".repeat(32)}fffffffe`,
    revoked: `${"a".repeat(32)}ffffffff`,
    readers: `${"f".repeat(32)}fffffffd`,
    foreign: "of another library",
    record: "a note",
};

/** Recognises a script by its arguments. */
const commands = {
    inspect: /@1(#done\{.*)?\r\n\$1\r\n1\r\n/,
    read: /MGET|@1(#done\{.*)?\r\n\$1\r\n1\r\n/i,
    extend: /@1(#done\{.*)?\r\n\$40\r\n\w+\r\n\$7\r\n3605000/,
    mark: /@1(#done\{.*)?\r\n\$40\r\n\w+\r\n\$7\r\n(35|3600000)/,
    replace: /[0-9a-f]{32}ffffffff/,
    "replace the holder": /ffffffff(\W+32)?\W+a{32}/,
};

/** Replaces the scripts of commands by one that returns the error. */
function failing(bytes, error) {
    const script = `return {err=[[${error}]]}`;
    return bytes.toString().replace(/\$7\r\nEVALSHA\r\n\$40\r\n\w+/gi, () => `$4\r\nEVAL\r\n$${script.length}\r\n${script}`);
}

/** Replaces the hashes of scripts by one that no node knows. */
function unknown(bytes) {
    return bytes.toString().replace(/(?<=EVALSHA\r\n\$40\r\n)\w{40}/gi, "0".repeat(40));
}

export class Scene {
    #servers;
    #name;
    #host = newHost();
    #cut = [];
    #relays = NODES.map(() => new Relay());
    #error;
    #refusal;
    /** For each node, the connection that leads to a former primary, once one has sent a script. */
    #toFormerPrimary;
    /** Matches the commands whose scripts the nodes lack. */
    #lacksScripts;
    #url = (url) => url;
    #database = "";
    #user;
    #password = PASSWORD;
    /** For each node, functions that get each command before the node does. */
    #hooks = NODES.map(() => []);
    #received = NODES.map(() => "");
    #pending = [];
    #events = new EventEmitter();
    #links;
    #waiter;
    #closers = [];
    /** The fence of each work that has begun, how many are under way, and the most that were. */
    works = { fences: [], running: 0, most: 0 };

    constructor(servers, name, who) {
        [this.#servers, this.#name, this.who] = [servers, name, who];
    }

    get connections() {
        return this.#relays.flatMap(({ routes }) => routes).length;
    }

    /** Runs a call with a new client, and with a timeout that only a hang can reach. */
    async call({ run = 1, who = this.who, ...call }, steps = []) {
        let failure;
        const { works } = this;
        const work = async (fence) => {
            works.fences.push(Number(fence));
            works.most = Math.max(works.most, ++works.running);
            try {
                for (const step of steps) {
                    const ending = await step(this);
                    if (ENDINGS.includes(ending)) return ending;
                }
            } catch (error) {
                failure = error;
            } finally {
                works.running -= 1;
            }
            return "ran";
        };
        this.#links ??= Promise.all(NODES.map((node) => this.#link(node)));
        // A step may need a call that the client under test does not have.
        const result = await clients[has(who, call) ? who : "native"]({ name: this.#name.replace("@1", `@${run}`), ttl: HOUR, nodeTimeout: 20_000, ...call }, await this.#links, work);
        // The clients in this process cannot exit, so their proxies take no more requests.
        if (call.exits) this.cut(NODES);
        if (failure) throw failure;
        return result;
    }

    /** Waits until so many nodes have this key, in which `NAME` stands for the name. */
    untilKey(pattern, nodes = 2) {
        const key = pattern.replace("NAME", this.#name);
        const count = async () => (await Promise.all(this.#servers.map(({ client }) => client.exists(key)))).filter(Boolean).length;
        return until(`${key} is there`, async () => (await count()) >= nodes);
    }

    /** Waits until this node has run an extension. */
    async untilRenewed(node) {
        const left = () => this.#servers[node].client.pttl(this.#name);
        let before = await left();
        await until("the lock is renewed", async () => {
            const earlier = before;
            before = await left();
            return before > earlier;
        });
    }

    /** Waits until a client has waited for the name, or for its permit with this suffix. */
    untilWaiter(suffix = "*") {
        // Over HTTP or in a Worker, a client does not queue for permits, but reads them.
        let hasRead = false;
        if ([...OVER_HTTP, "worker"].includes(this.who)) for (const hooks of this.#hooks) hooks.push((text) => (hasRead ||= /MGET/i.test(text)));
        const hasQueue = async ({ client }) => (await client.keys(`redlatch:queue:{${this.#name}${suffix}}`)).length > 0;
        return (this.#waiter ??= until("a client waits", async () => hasRead || !(await Promise.all(this.#servers.map(hasQueue))).includes(false)));
    }

    /** Takes the step beside the following ones. The row waits for it after its call. */
    begin(step) {
        this.#pending.push(step(this));
    }

    /** Records never expire, unless the row says so. */
    async set(content, nodes = NODES, ttl = ["record", "hash"].includes(content) ? Infinity : HOUR, suffix = "") {
        const name = this.#name + suffix;
        for (const node of nodes) {
            const steps = this.#servers[node].client.multi().del(name);
            if (content === "hash") steps.hset(name, "plan", "basic");
            else if (content !== "free") steps.set(name, values[content]);
            if (ttl < Infinity) steps.pexpire(name, ttl);
            await steps.exec();
        }
    }

    async contents() {
        const read = async ({ client }) => {
            const value = await client.get(this.#name).catch(() => "hash");
            const isMarked = (known) => known.length === 40 && value?.slice(32) === known.slice(32);
            return Object.keys(values).find((content) => values[content] === value || isMarked(values[content])) ?? value ?? "free";
        };
        return Promise.all(this.#servers.map(read));
    }

    /** Checks that the key lives for about this long on a majority. `NAME` stands for the name. */
    async checkTtl(ms, pattern = "NAME") {
        const ttls = await Promise.all(this.#servers.map(({ client }) => client.pttl(pattern.replace("NAME", this.#name))));
        assert.ok(ttls.filter((ttl) => ttl <= ms && ttl > ms * 0.9).length >= 2, `${ttls}`);
    }

    /** The restart guard lets the nodes vote. */
    async declareFresh() {
        for (const { client } of this.#servers) await client.set("redlatch:run_id", /run_id:(\w+)/.exec(await client.info("server"))[1]);
    }

    /** These nodes close each connection, after their last words if they have any. */
    cut(nodes, lastWords) {
        const refuse = (client) => (lastWords ? client.resume().end(lastWords) : client.destroy());
        this.#cut = nodes;
        for (const node of NODES) this.#relays[node].refuse = nodes.includes(node) ? refuse : undefined;
    }

    /** This node closes its connections, and then so many new ones, as a proxy that restarts. */
    interrupt(node, refusals) {
        const relay = this.#relays[node];
        let left = refusals;
        relay.refuse = (client) => {
            client.destroy();
            left -= 1;
            if (left === 0) relay.refuse = undefined;
        };
        for (const route of relay.routes) route.client.destroy();
    }

    /** The nodes know no script by its SHA, or only lack the script of this command. */
    forgetScripts(command) {
        this.#lacksScripts = command ? commands[command] : /^/;
    }

    /** All nodes answer each script with this error. */
    answer(error) {
        this.#error = error;
    }

    /** The first connection that locks on each node stays with a former primary. */
    failOver() {
        this.#toFormerPrimary = [];
    }

    #errorFor(node, connection, bytes) {
        if (!this.#toFormerPrimary || !bytes.includes(this.#name)) return this.#error;
        this.#toFormerPrimary[node] ??= connection;
        return this.#toFormerPrimary[node] === connection && READONLY;
    }

    /** All proxies answer with this status and error. `TOKEN` in it stands for their token. */
    refuse(status, error) {
        this.#refusal = [status, error.replace("TOKEN", PASSWORD)];
    }

    /** As `refuse`, but a gateway answers in place of each proxy, with this body. */
    intercept(status, body) {
        this.#refusal = [status, Buffer.from(body.replace("TOKEN", PASSWORD))];
    }

    /** The addresses of the servers name this database. */
    select(database) {
        this.#database = `/${database}`;
    }

    /** The URLs of the proxies have this login. */
    logInByUrl(login) {
        this.#url = (url) => url.replace("//", `//${login}@`);
    }

    /** All nodes answer each script with an error, until the client reads a key of the name. */
    failOnce() {
        this.answer("LOADING Redis is loading the dataset in memory");
        for (const hooks of this.#hooks) hooks.push((text) => commands.read.test(text) && this.answer(undefined));
    }

    /** The node loses its key between the claim of a job and its mark. */
    async dropBeforeMark(node) {
        await until("the node has got the claim", () => this.#received[node].includes(this.#name));
        await this.set("free", [node]);
        // A program ends soon after a majority has the mark, so this node must not be the slowest.
        const untilMark = () => until("the node has got the mark", () => commands.mark.test(this.#received[node]));
        if (!OVER_HTTP.includes(this.who)) this.beforeCommand("mark", (node + 1) % 3, untilMark);
    }

    /** The client is a user with these rights. */
    async logIn(rights, password = PASSWORD) {
        [this.#user, this.#password] = [this.#name.replace(/\W/g, ""), password];
        await this.allow(`on >${PASSWORD} ${rights}`);
    }

    async allow(rights) {
        for (const { client } of this.#servers) await client.acl("SETUSER", this.#user, ...rights.split(" "));
    }

    /** Takes the step when a node has denied the user something. */
    onDenial(step) {
        const isDenied = async () => (await this.#servers[0].client.acl("LOG", 128)).flat().includes(this.#user);
        this.#pending.push(until("a node denies access", isDenied).then(step));
    }

    /** Takes the step before a node gets this command for the first time. */
    beforeCommand(command, node, step) {
        let done;
        this.#hooks[node].push((text) => commands[command].test(text) && (done ??= step()));
    }

    /** Takes the step when a node gets this command for the second time. */
    onCommand(command, step) {
        const counts = NODES.map(() => 0);
        let done;
        for (const node of NODES) this.#hooks[node].push((text) => commands[command].test(text) && ++counts[node] === 2 && (done ??= step()));
    }

    /** The commands about the name reach this node only when the call is over. */
    silence(node) {
        this.#hooks[node].push((text) => {
            if (!text.includes(this.#name)) return;
            const over = once(this.#events, "over");
            // By the answer to this, the node has the command.
            this.#pending.push(over.then(() => nextTurn()).then(() => this.#servers[node].client.ping()));
            return over;
        });
    }

    /** Ends the silence of nodes, and waits until the commands that were held up have arrived. */
    async quiet() {
        this.#hooks = NODES.map(() => []);
        this.#events.emit("over");
        await Promise.all(this.#pending);
    }

    async close() {
        for (const close of this.#closers) await close();
    }

    /** A relay with the hooks before the server, and an HTTP proxy before that. */
    async #link(node) {
        const login = this.#user ? `${this.#user}:${this.#password}@` : "";
        const token = this.#password;
        const relay = await this.#relay(node);
        const proxy = await startUpstash(relay, PASSWORD, this.#user && { username: this.#user, password: PASSWORD }, this.#host);
        this.#closers.unshift(proxy.close);
        proxy.link.before = () => (this.#cut.includes(node) ? [502, "bad gateway"] : this.#refusal);
        return { redis: `redis://${login}${this.#host}:${relay}${this.#database}`, url: this.#url(proxy.url), token };
    }

    async #relay(node) {
        const relay = this.#relays[node];
        relay.target = this.#servers[node].port;
        relay.onRequest = async (bytes, route) => {
            for (const hook of this.#hooks[node]) await hook(bytes.toString());
            const error = this.#errorFor(node, route, bytes);
            this.#received[node] += bytes;
            return error ? failing(bytes, error) : this.#lacksScripts?.test(bytes.toString()) ? unknown(bytes) : bytes;
        };
        this.#closers.push(() => relay.close());
        return (await relay.listen(this.#host)).port;
    }
}
