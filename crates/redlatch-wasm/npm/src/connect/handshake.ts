// The handshake commands of a connection, and the validation of their replies.
import { USE_SENTINELS } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import { nodeError } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import { type Access, AuthError, explained } from "./advice.js";
import type { Auth } from "./url.js";

/** Returns the credentials for a new connection. */
export async function authOf({ auth, credentials }: Access): Promise<Auth> {
    if (!credentials) return auth;

    try {
        const { username = auth.username, password } = ((await credentials()) ??
            {}) as Partial<Auth>;
        if (typeof username !== "string" || typeof password !== "string") {
            throw new Error("it must return `{ password }` or `{ username, password }`, as texts");
        }
        return { username, password };
    } catch (error) {
        throw new NodeError(`\`credentials\` has failed: ${nodeError(error).message}`);
    }
}

export function greeting({ username, password }: Auth, database: number): string[][] {
    const commands: string[][] = [];
    if (password) commands.push(username ? ["AUTH", username, password] : ["AUTH", password]);
    if (database) commands.push(["SELECT", `${database}`]);
    return commands;
}

/** Throws unless the connection can be used after this reply. */
export function checkReply([command, argument]: readonly string[], reply: Reply | NodeError): void {
    const error = reply instanceof NodeError ? reply : undefined;
    // Shorten the message. In protected mode, Redis 7.2 adds a page of advice, most of it to turn
    // the protection off (`clientAcceptHandler` in `networking.c`).
    if (error?.code === "DENIED") {
        throw new NodeError(error.message.replace(/ because.*/, ""), "DENIED");
    }
    if (error && (command === "AUTH" || error.code === "NOAUTH")) {
        throw new AuthError(error.message, error.code);
    }

    if (command === "AUTH" || command === "SELECT") {
        if (error) throw explained(`cannot select database ${argument}: `, error);
        if (reply !== "OK") throw new NodeError(`unexpected answer to ${command}`);
        return;
    }

    // Tolerate a server that forbids or lacks `PING` or `ROLE`. Locks need neither command, because
    // a replica rejects writes anyway. Also keep the connection to a server that is loading its
    // data, so that `INFO` shows the restart (R23).
    if (error && !/NOPERM|unknown command|^LOADING/.test(error.message)) throw error;
    if (command !== "ROLE" || !Array.isArray(reply)) return;

    if (reply[0] === "sentinel") throw new NodeError(`it is a sentinel: ${USE_SENTINELS}`);
    if (reply[0] !== "master") throw new NodeError("it is a replica", "READONLY");
}
