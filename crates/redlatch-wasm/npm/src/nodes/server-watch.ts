// Reads `INFO` on each new connection of a node, so that its clients notice a restart (R23). The
// module draws the conclusions: see quorum/restarts.ts. `embed/servers.rs` of the core is this
// file's Rust counterpart.
import { codeOf, nodeError, sendError } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import { SECTIONS, ServerHistory } from "./server-history.js";
import { afterReplay } from "./shared.js";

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

export class ServerWatch extends ServerHistory {
    readonly #send: SendOnce;
    /** The query of the current connection. */
    #query: Query | undefined;
    #refusal: Refusal = "none";
    /** Whether `INFO` gets a second chance: one broken connection may be a coincidence. */
    #mayAskAgain = true;
    /** Whether a connection has worked since the last one has closed. */
    #wasConnected = true;
    /** Whether the current query has shown that the server is loading. */
    #wasLoading = false;

    constructor(send: SendOnce, hasSentinels: boolean) {
        super(hasSentinels);
        this.#send = send;
    }

    /** Records that a connection has closed, or an attempt to connect has failed. */
    noteClose(): void {
        if (!this.#wasConnected) this.failures += 1;
        this.#wasConnected = false;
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
        // Before the first lock, no reply to `INFO` shows that the connection works.
        if (!this.isWanted) this.#wasConnected = true;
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
        if (this.#refusal === "tested" && this.#mayAskAgain) {
            this.#refusal = "none";
            this.#mayAskAgain = false;
        } else if (this.#refusal !== "none") {
            this.#refusal = "final";
        }

        // Read `INFO` again after the loading. Otherwise each new client of this connection would
        // take the server for one that has just become available, and wait for the grace. And only
        // now does the server show its append-only file.
        if (this.#wasLoading && !this.#query?.pending) {
            this.#wasLoading = false;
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

        const text = error?.message ?? "";
        if (this.record(replies)) {
            this.#wasConnected = true;
            this.#wasLoading = this.isLoading;
        } else if (TRANSIENT.test(text)) {
            this.#query = undefined;
        } else if (!this.latest) {
            this.#refusal = "suspected";
        }
    }
}

/** Passes the result of a Redis library's command to the callback of a `SendOnce`. */
export function forward(reply: Promise<unknown>, onReply: Parameters<SendOnce>[1]): void {
    reply.then(
        (value) => onReply(value as Reply),
        (error) => onReply(nodeError(error)),
    );
}
