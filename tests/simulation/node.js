// A simulated node, and the two ways to it: a socket, and an HTTP proxy.
import { createHash } from "node:crypto";
import { EventEmitter } from "node:events";
import { readFileSync } from "node:fs";
import { at, note, random, wallClock, world } from "./world.js";

const module = readFileSync(new URL("../../target/wasm/model.wasm", import.meta.url));
export const model = new WebAssembly.Instance(new WebAssembly.Module(module)).exports;

export function createNodes(plan) {
    model.reset();
    return Array.from({ length: plan.nodes }, (_, index) => new Node(index, plan));
}

class Node {
    /** The tokens whose acquire has run after their release or extension. */
    overtakenTokens = new Set();
    /** Whether the next request gets no answer. */
    losesRequest = false;
    #followedTokens = new Set();
    #plan;
    /** The listener of each channel. */
    #channels = new Map();

    constructor(index, plan) {
        this.index = index;
        this.#plan = plan;
    }

    flush() {
        model.flush(this.index);
    }

    /**
     * Returns the reply, or an object with an `error`. With `scripts`, the node has only the
     * scripts whose hashes are in this set, and adds those that it gets.
     */
    execute(args, scripts, time = world.now) {
        if (args[0] === "EVAL") scripts?.add(createHash("sha1").update(args[1]).digest("hex"));
        if (args[0] === "EVALSHA" && scripts?.has(args[1]) === false) return { error: "NOSCRIPT No matching script." };
        const text = `${[...this.#channels.keys()]}\0${args.join("\0")}`;
        bytes(text.length).latin1Write(text);
        const [reply, ...notified] = JSON.parse(bytes(model.execute(this.index, wallClock(time))).latin1Slice());
        note(() => `n${this.index} ${args.map((arg) => arg.replace(/^(.{6}).{20,}(.{12})$/s, "$1…$2")).join(" ")} → ${JSON.stringify(reply)}`);
        const token = args[3 + Number(args[2])];
        if (reply?.length === 1) this.#followedTokens.add(token);
        else if (this.#followedTokens.has(token)) this.overtakenTokens.add(token);
        for (const nonce of notified) this.#channels.get(`redlatch:notify:${nonce.slice(0, 16)}`)(nonce);
        return reply;
    }

    /** Returns a connection that keeps the order of commands, with the methods of ioredis. */
    connect(scripts) {
        const latest = { there: 0, back: 0 };
        const hop = (way, time) => (latest[way] = Math.max(latest[way], this.#arrival(time)));
        const send = (action, cost) => new Promise((resolve, reject) =>
            this.#exchange(hop, cost, action, (reply) => (reply?.error ? reject(new Error(reply.error)) : resolve(reply))));
        let [channel, isClosed] = [undefined, false];
        const listener = (nonce) => at(hop("back", world.now), () => client.emit("message", channel, nonce));
        const client = Object.assign(new EventEmitter(), {
            options: { host: `n${this.index}`, port: 6379 },
            // A batch costs the client as much as its commands.
            call: (name, ...args) => send(() => this.execute([name.toUpperCase(), ...args], scripts), Math.ceil(args.length / 12)),
            duplicate: () => this.connect(),
            connect: () => send(() => "OK", 1),
            subscribe: (name) => send(() => isClosed || this.#channels.set((channel = name), listener), 1),
            disconnect: () => ((isClosed = true), this.#channels.get(channel) === listener && this.#channels.delete(channel)),
        });
        return client;
    }

    /** Answers as the REST interface of Upstash does, within the connections of the invocation. */
    fetch = (url, { body, signal }, scripts) => new Promise((resolve, reject) => {
        const { invocation } = world;
        const isPipeline = url.endsWith("/pipeline");
        const commands = isPipeline ? JSON.parse(body) : [JSON.parse(body)];
        const end = () => {
            invocation.waiting.delete(begin);
            if (invocation.open.delete(begin)) invocation.waiting.values().next().value?.();
        };
        const begin = () => {
            invocation.waiting.delete(begin);
            invocation.open.add(begin);
            if (this.losesRequest) return void (this.losesRequest = false);
            const action = () => commands.map((args) => this.execute(args, scripts)).map((result) => (result?.error ? result : { result }));
            this.#exchange((_, time) => this.#arrival(time), commands.length, action, (answers) => {
                end();
                if (answers.error) return reject(new Error(answers.error));
                const json = isPipeline ? answers : answers[0];
                resolve({ status: json.error ? 400 : 200, text: async () => JSON.stringify(json) });
            }, signal);
        };
        if (signal.aborted) return reject(signal.reason);
        invocation.requests += 1;
        signal.addEventListener("abort", () => (end(), reject(signal.reason)));
        if (invocation.open.size < invocation.connections) begin();
        else invocation.waiting.add(begin);
    });

    /** Sending and reading each take the client some time. */
    #exchange(hop, commands, action, answer, signal) {
        const { invocation } = world;
        const spend = () => (world.now += commands * this.#plan.cost);
        spend();
        at(hop("there", world.now), (time) => {
            // If it ran after all, no client could know of its key.
            if (signal?.aborted) return;
            const fault = this.#faultAt(time);
            const reply = fault === "outage" ? { error: "connection refused" } : action();
            at(hop("back", time), () => (spend(), answer(fault === "lost answers" ? { error: "connection reset" } : reply)), invocation);
        });
    }

    /** A node that hangs lets a message go on when the fault ends. */
    #arrival(sentAt) {
        const time = sentAt + (this.#plan.trip / 2) * (0.8 + 0.4 * random());
        return this.#faultAt(time) === "hang" ? this.#plan.fault.to : time;
    }

    #faultAt(time) {
        const { kind, nodes, from, to } = this.#plan.fault;
        return this.index < nodes && time >= from && time < to ? kind : undefined;
    }
}

/** Returns the module's buffer, with this length. */
export function bytes(length) {
    // This may grow the memory.
    const start = model.buffer(length);
    return Buffer.from(model.memory.buffer, start, length);
}
