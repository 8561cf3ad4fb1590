// Helpers that the adapters for Redis clients share.
import { BATCH, STALE_CONNECTION } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import { nodeError, sendError } from "../base/node-error.js";
import type { Health, Node, Reply, Subscription } from "../base/node.js";

export type Subscribe = NonNullable<Node["subscribe"]>;

/** For clients that have no option to keep a connection in use. */
export const PING_HINT = "if idle connections get dropped, send a PING every 30 s";

export function nameIfAny(name: string | undefined): { name?: string } {
    return name ? { name } : {};
}

/** Lets a release through `send` outlast a short disturbance. */
export function withHealth(isDown: Health["isDown"], send: Node["send"]): Node["send"] {
    return Object.assign(send, { health: { isDown } });
}

/** The first key of a command. */
export function firstKey(args: readonly string[]): string | undefined {
    return args[args[0]?.startsWith("EVAL") ? 3 : 1];
}

/**
 * Whether a replica has refused to write. For a script, Redis 6.2 has `READONLY` in the middle of
 * an `ERR` (redis/redis-py#3443), and GLIDE writes `ReadOnly:`. A match of the first word would
 * miss both, and the client would stay with a former primary.
 */
function isReadOnly(error: unknown): boolean {
    return /\b(READONLY|ReadOnly:)/.test(`${(error as Error | undefined)?.message}`);
}

/** Whether only a replica gives this error, with or without a link to its primary. */
export function isOfReplica(error: unknown): boolean {
    return isReadOnly(error) || /\b(MASTERDOWN|stale replica)/.test(`${error}`);
}

/** Whether this answer asks for a new connection, which may lead to another server. */
export function isStale(error: NodeError): boolean {
    return isOfReplica(error) || STALE_CONNECTION.includes(`${error.code}`);
}

/** Corrects a release after one that may have run: its lock would take a missing key for a loss. */
export function afterRelease(again: Promise<Reply>): Promise<Reply> {
    return again.then(
        (reply) => (`${reply}` === "0" ? [1] : reply),
        (error) => Promise.reject(sendError(error, true)),
    );
}

/** Corrects the reply to a command that was sent twice, and so may have met its own effect. */
export async function afterRepetition(
    send: (args: string[]) => Promise<Reply>,
    [name, key = "", token, ...flags]: readonly string[],
    isRelease: boolean | undefined,
    reply: Reply,
): Promise<Reply> {
    // The commands of a batch that has failed are sent again, one by one.
    if (key === BATCH) throw new NodeError("the connection was replaced");
    if (isRelease) return afterRelease(Promise.resolve(reply));

    const hasFoundKey = name === "SET" && flags.includes("NX") && reply === null;
    if (!hasFoundKey) return reply;
    return (await send(["GET", key])) === token ? "OK" : null;
}

/** Says what to do about a connection to a former primary. */
export function rethrowWithAdvice(error: unknown): never {
    if (!isReadOnly(error)) throw error;
    const message =
        "READONLY the server is a replica; if there was a failover, close the client and reconnect";
    throw nodeError({ message, code: "READONLY" });
}

/**
 * Closes a connection at the end of its subscription, and ignores errors. If the connection is
 * closed already, node-redis 5.12 throws `ClientClosedError` (`destroy` in `client/socket.js`),
 * which would be an unhandled rejection.
 */
export function onEnd({ signal }: Subscription, close: () => unknown): void {
    const quietly = (): void =>
        void Promise.resolve()
            .then(close)
            .catch(() => {});
    if (signal.aborted) quietly();
    else signal.addEventListener("abort", quietly);
}
