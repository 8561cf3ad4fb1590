// Reads `INFO` on each new connection of a node, so that its clients notice a restart (R23). The
// module draws the conclusions: see quorum/restarts.ts. `embed/servers.rs` of the core is this
// file's Rust counterpart.
import { codeOf, nodeError, sendError } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import { textOf } from "../base/text.js";
import type { Follower, ServerInfo, WatchedServer } from "../base/watched.js";
import { afterReplay } from "./shared.js";

/** Redis 6.2 takes only one section in each command. */
const SECTIONS = ["server", "persistence"];

/** The errors of `INFO` that do not show whether the node allows the command. */
const TRANSIENT = /^(BUSY|LOADING|NOAUTH)\b|timed out|in time|offline|client (is|has) closed/i;

/**
 * Sends a command on the current connection only. `onReply` gets its reply or its error, which it
 * also gets if the connection ends first.
 */
type SendOnce = (args: string[], onReply: (reply: Reply | Error) => void) => void;

/** The `INFO` commands of one connection. */
interface Query {
    readonly replies: (Reply | Error)[];
    /** Resolves to the first error, if there is one. Unset once the query has ended. */
    pending: Promise<Error | undefined> | undefined;
    resolve(error: Error | undefined): void;
}

/**
 * Whether the node refuses `INFO`. A server that is down closes a connection just as a proxy does,
 * so a refusal is final only once the node has served a command after it.
 *
 * - `suspected`: `INFO` has failed on the current connection.
 * - `tested`: it has failed on the previous connection, so the current one sends none.
 */
type Refusal = "none" | "suspected" | "tested" | "final";

export class ServerWatch implements WatchedServer {
    latest: ServerInfo | undefined;
    previous: ServerInfo | undefined;
    connections = 0;
    readonly hasSentinels: boolean;
    readonly followers = new Set<Follower>();
    isWanted = false;
    readonly #send: SendOnce;
    /** The query of the current connection. */
    #query: Query | undefined;
    #refusal: Refusal = "none";
    #isLoading = false;

    constructor(send: SendOnce, hasSentinels: boolean) {
        this.#send = send;
        this.hasSentinels = hasSentinels;
    }

    /** Records that the node has a new connection. */
    noteConnection(): void {
        this.connections += 1;
        this.#query?.resolve(sendError("the connection was replaced", true));
        this.#query = undefined;

        if (this.#refusal === "suspected") this.#refusal = "tested";
        else if (this.#refusal === "tested") this.#refusal = "none";
    }

    /** Sends `INFO`, unless the current connection has done so. It must be ready for commands. */
    read(): void {
        if (this.#query || !this.isWanted || this.#refusal !== "none") return;

        const query = { replies: [] } as unknown as Query;
        query.pending = new Promise((resolve) => (query.resolve = resolve));
        this.#query = query;
        for (const section of SECTIONS) {
            this.#send(["INFO", section], (reply) => this.#handleReply(query, reply));
        }
    }

    /** Records that the node has run a command other than `INFO`. */
    noteServed(): void {
        if (this.#refusal !== "none") this.#refusal = "final";

        // Read `INFO` again after the loading. Otherwise each new client of this connection would
        // take the server for one that has just become available, and wait for the grace.
        if (this.#isLoading && !this.#query?.pending) {
            this.#isLoading = false;
            this.#query = undefined;
        }
    }

    /**
     * Passes a command's reply on once its connection's `INFO` is known. A Redis library may write
     * its queued commands first when it reconnects.
     */
    afterInfo(reply: Reply): Reply | Promise<Reply> {
        const pending = this.#query?.pending;
        if (!pending) {
            this.noteServed();
            return reply;
        }

        return pending.then((error) => {
            // Drop the vote of a server that has left without saying whether it had restarted.
            if (error && this.latest && !codeOf(error.message)) throw sendError(error, true);
            return reply;
        });
    }

    /**
     * Sends a command through a Redis library, and once more if it fails because a proxy has closed
     * the connection on `INFO`. twemproxy does that for each command that it does not know
     * (`notes/redis.md` lists those that it does).
     */
    sendWithRetry(
        send: (args: string[]) => Promise<Reply>,
        args: string[],
        options: { readonly isRelease?: boolean; readonly isUndone?: boolean } | undefined,
    ): Promise<Reply> {
        if (this.latest || this.#refusal !== "none") return send(args);

        return send(args).catch(async (error) => {
            await this.#query?.pending;
            const isCutOff = this.#refusal !== "none" && !codeOf(`${error?.message}`);
            if (!isCutOff || options?.isUndone) throw error;

            return afterReplay(send, args, options?.isRelease, await send(args));
        });
    }

    #handleReply(query: Query, reply: Reply | Error): void {
        const { replies } = query;
        replies.push(reply);
        if (query !== this.#query || replies.length < SECTIONS.length) return;

        const error = replies.find((it) => it instanceof Error);
        query.pending = undefined;
        query.resolve(error);

        if (!error) this.#record(textOf(replies[0]), textOf(replies[1]));
        else if (TRANSIENT.test(error.message)) this.#query = undefined;
        else if (!this.latest) this.#refusal = "suspected";
    }

    #record(server: string, persistence: string): void {
        this.previous = this.latest;
        this.latest = { server, persistence, readAt: performance.now() };
        this.#isLoading = /^loading:1/m.test(persistence);
        for (const follower of this.followers) follower.update();
    }
}

/** Passes the result of a Redis library's command to the callback of a `SendOnce`. */
export function forward(reply: Promise<unknown>, onReply: Parameters<SendOnce>[1]): void {
    reply.then(
        (value) => onReply(value as Reply),
        (error) => onReply(nodeError(error)),
    );
}
