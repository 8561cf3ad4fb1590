// Keeps one connection to a node, and replaces it when it breaks or goes silent.
//
// A dead connection looks like a server that is slow or hangs. As in the Rust driver, a second
// connection tells them apart: it replaces the first only if it gets an answer sooner.
import { ignore } from "../base/abort.js";
import { type Timer, keepProcess, sleep } from "../base/clock.js";
import { ASK_TIMEOUT } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import { nodeError, overdue } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import { afterRepetition, isOfReplica } from "../nodes/shared.js";
import { type Connection, refuse } from "./connection.js";
import { LoginError, type Open, explained } from "./open.js";
import { Queue } from "./queue.js";
import { TICK_MS, inBackground } from "./ticks.js";
import { CLUSTER } from "./url.js";

/** A node that owes an answer for this long is silent, and gets a second connection. */
const SILENCE_MS = 500;
/**
 * The same for a connection that was idle, and which a load balancer may have dropped. It leaves
 * the call half of its default node timeout to use the new connection.
 */
const SILENCE_AFTER_IDLE_MS = 200;
const IDLE_MS = 1000;
/** A connection that is silent for this long is given up, even without a replacement. */
const MAX_SILENCE_MS = 60_000;
/** The limit for a silent node. One that answers is limited by the client's window. */
const MAX_COMMANDS = 16_384;
/** The pause between attempts to connect, from the second failure on. */
const PAUSE_MS = 100;
/** A node that keeps closing connections, or stays a replica, gets a new one this often. */
const REPLACE_MS = 1000;

export interface SendOptions {
    readonly timeout?: number;
    readonly isRelease?: boolean;
}

interface Command {
    readonly args: readonly string[];
    readonly isRelease: boolean;
    /** When the caller stops waiting, by `Date.now`. */
    readonly deadline: number;
    /** How many connections have carried it. */
    writes: number;
    resolve(reply: Reply | Promise<Reply>): void;
    reject(error: NodeError): void;
}

declare const process: { on(event: "exit", listener: () => void): void };

export class Link {
    /** The links that had unanswered commands at their last tick. */
    static #watched: Set<Link> | undefined;

    /** Called when the connection has ended. */
    onDisconnect = ignore;
    readonly #open: Open;
    #connection: Connection | undefined;
    /** The attempt to connect that is under way. */
    #attempt: AbortController | undefined;
    /** Why the last attempt has failed, and when the next may begin. */
    #failure: { readonly error: NodeError; readonly retryAt: number } | undefined;
    /** The unanswered commands. The connection has carried all of them, or there is none. */
    readonly #commands = new Queue<Command>();
    #watchdog: Timer | undefined;
    /** How long the node has owed an answer, counted in ticks. */
    #silentMs = 0;
    /** The value of `silentMs` at which the next attempt to connect begins. */
    #probeAtMs = SILENCE_MS;
    /** By `Date.now`, which also counts the time that the machine is suspended. */
    #sentAt = 0;
    #replacedAt = -Infinity;
    #onIdle: (() => void)[] = [];
    /** If so, a connection lasts only while it is in use. */
    #isClosed = false;

    constructor(open: Open) {
        this.#open = open;
    }

    /** Sends a command, and connects first if that is needed. Commands keep their order. */
    send(args: readonly string[], options: SendOptions = {}): Promise<Reply> {
        const { timeout = ASK_TIMEOUT, isRelease = false } = options;
        const refusal = this.#refusal(isRelease);
        if (refusal) return Promise.reject(refusal);

        const now = Date.now();
        const wasIdle = now - this.#sentAt >= IDLE_MS;
        this.#sentAt = now;

        return new Promise((resolve, reject) => {
            this.#enqueue({ args, isRelease, deadline: now + timeout, writes: 0, resolve, reject });
            if (this.#commands.size === 1) this.#beginWatch(wasIdle);
        });
    }

    /** Opens a connection, unless an attempt is under way. Resolves to whether this one has. */
    async connect(): Promise<boolean> {
        if (this.#attempt) return false;
        const attempt = new AbortController();
        this.#attempt = attempt;

        if (this.#pauseLeft() > 0) await sleep(this.#pauseLeft());
        const result = await this.#open(attempt.signal).catch(nodeError);
        if (attempt.signal.aborted) {
            if (!(result instanceof NodeError)) result.close();
            return false;
        }

        this.#attempt = undefined;
        if (result instanceof NodeError) this.#handleFailure(result);
        else this.#use(result);
        return this.#connection === result;
    }

    /** Resolves when no command waits for an answer. */
    async idle(): Promise<void> {
        while (this.#commands.size > 0) {
            await new Promise<void>((resolve) => this.#onIdle.push(resolve));
            // An answer may lead to another command, such as the text of a missing script.
            await sleep(0);
        }
    }

    /** Closes the connection, and fails its commands. A later command connects again. */
    close(): void {
        this.#isClosed = true;
        this.#abortAttempt();
        clearTimeout(this.#watchdog);
        this.#watchdog = undefined;
        Link.#watched?.delete(this);

        const error = new NodeError("the client has closed the connection");
        // A release that the kernel delivers late can only help.
        const mayArrive = this.#rejectAll(error).every((command) => command.isRelease);
        if (mayArrive) this.#detach()?.close(error);
        else this.#detach()?.reset(error);
    }

    /** Returns the error with which a new command fails at once. */
    #refusal(isRelease: boolean): NodeError | undefined {
        if (this.#silentMs >= SILENCE_MS && this.#commands.size >= MAX_COMMANDS) {
            return overdue("too many commands wait for it");
        }
        if (this.#connection || !this.#failure) return undefined;

        const { error, retryAt } = this.#failure;
        if (!(error instanceof LoginError)) return this.#pauseLeft() > 0 ? error : undefined;

        // A refused login ends a call, so its command waits for the next login, which may succeed.
        // But the releases that are repeated after failed calls must not cause a login each.
        return isRelease && performance.now() < retryAt + REPLACE_MS ? error : undefined;
    }

    #pauseLeft(): number {
        return this.#failure ? Math.max(this.#failure.retryAt - performance.now(), 0) : 0;
    }

    #enqueue(command: Command): void {
        this.#commands.push(command);
        if (!this.#connection) return void this.connect();

        command.writes += 1;
        this.#connection.write(command.args);
    }

    /** Moves the commands to a new connection. */
    #use(connection: Connection): void {
        this.#detach()?.reset(overdue());
        this.#connection = connection;
        this.#failure = undefined;
        this.#noteAnswer();

        this.#resend(overdue());
        connection.onReply = (reply) => this.#handleReply(reply);
        connection.onEnd((error) => {
            if (this.#connection === connection) this.#handleEnd(error);
        });
    }

    /**
     * Gives each command a second connection, because its first may have been dead before it was
     * sent. The others fail with `error`. Only a release is of use after its deadline.
     */
    #resend(error: NodeError): void {
        const now = Date.now();
        for (const command of this.#commands.takeAll()) {
            const isWanted = command.isRelease || now < command.deadline;
            if (isWanted && command.writes < 2) this.#enqueue(command);
            else command.reject(error);
        }
        this.#checkIdle();
    }

    #handleReply(reply: Reply | NodeError): void {
        const { args, isRelease, writes, resolve, reject } =
            this.#commands.shift() ?? refuse(reply);
        this.#noteAnswer();
        this.#checkIdle();

        if (reply instanceof NodeError) {
            // A provider's address for a cluster looks like that of one server.
            reject(reply.code === "MOVED" ? explained("", reply, `; ${CLUSTER}`) : reply);
            // After a failover, the same address may lead to the new primary.
            const isUseless = isOfReplica(reply) || reply.code === "NOAUTH";
            if (isUseless && this.#takeReplacement()) this.#connection?.reset(reply);
        } else if (writes > 1) {
            resolve(afterRepetition((args) => this.send(args), args, isRelease, reply));
        } else {
            resolve(reply);
        }
    }

    #handleEnd(error: NodeError): void {
        this.#detach();
        // An attempt from before a failover may be waiting for the former primary.
        this.#abortAttempt();
        this.#resend(error);

        // Servers close idle connections. Far away, a handshake outlasts a call's node timeout.
        if (!this.#isClosed && this.#takeReplacement()) void this.connect();
    }

    #handleFailure(error: NodeError): void {
        const pause = this.#failure ? PAUSE_MS : 0;
        this.#failure = { error, retryAt: performance.now() + pause };
        this.#probeAtMs = this.#silentMs + SILENCE_MS;
        if (!this.#connection) this.#rejectAll(error);
    }

    #takeReplacement(): boolean {
        const now = performance.now();
        if (now < this.#replacedAt + REPLACE_MS) return false;

        this.#replacedAt = now;
        return true;
    }

    #detach(): Connection | undefined {
        const connection = this.#connection;
        this.#connection = undefined;
        this.onDisconnect();
        return connection;
    }

    #abortAttempt(): void {
        this.#attempt?.abort();
        this.#attempt = undefined;
    }

    #rejectAll(error: NodeError): Command[] {
        const commands = this.#commands.takeAll();
        for (const { reject } of commands) reject(error);
        this.#checkIdle();
        return commands;
    }

    #beginWatch(wasIdle: boolean): void {
        if (wasIdle) this.#probeAtMs = SILENCE_AFTER_IDLE_MS;
        this.#watchdog ??= inBackground(TICK_MS, () => this.#tick());
        this.#keepProcess();
    }

    #noteAnswer(): void {
        this.#silentMs = 0;
        this.#probeAtMs = SILENCE_MS;
        this.#abortAttempt();
    }

    #checkIdle(): void {
        if (this.#commands.size > 0) return;

        this.#keepProcess();
        while (this.#onIdle.length > 0) this.#onIdle.pop()?.();
    }

    /** A process stays for the releases to a node that is slow, but not for a silent one. */
    #keepProcess(): void {
        keepProcess(this.#watchdog, this.#commands.size > 0 && this.#silentMs < SILENCE_MS);
    }

    /** After the process has ended, the kernel would still deliver an acquire to a silent node. */
    #resetAtExit(): void {
        if (!Link.#watched) {
            process.on("exit", () => {
                for (const link of Link.#watched ?? []) {
                    if (link.#silentMs > TICK_MS) link.close();
                }
            });
        }
        Link.#watched ??= new Set();
        Link.#watched.add(this);
    }

    #tick(): void {
        this.#watchdog = undefined;
        Link.#watched?.delete(this);
        if (this.#commands.size === 0) {
            if (this.#isClosed) this.close();
            return;
        }

        this.#silentMs += TICK_MS;
        this.#beginWatch(false);
        this.#resetAtExit();
        if (this.#silentMs >= MAX_SILENCE_MS) this.#connection?.reset(overdue());
        else if (this.#silentMs >= this.#probeAtMs) void this.connect();
    }
}
