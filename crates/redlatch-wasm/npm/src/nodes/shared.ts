// Helpers that the adapters for Redis clients share.
import { BATCH, STALE_CONNECTION } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import { nodeError, sendError } from "../base/node-error.js";
import type { Health, Node, Reply, Subscription } from "../base/node.js";

export type Subscribe = NonNullable<Node["subscribe"]>;

/** The timeout hint for clients that have no keepalive option. */
export const PING_HINT = "if idle connections get dropped, send a PING every 30 s";

export function nameIfAny(name: string | undefined): { name?: string } {
    return name ? { name } : {};
}

/**
 * Attaches `isDown` to `send` as its `health`. The client uses it to recognize a lost connection,
 * and to retry a release while the library reconnects.
 */
export function withHealth(isDown: Health["isDown"], send: Node["send"]): Node["send"] {
    return Object.assign(send, { health: { isDown } });
}

/** Returns the first key of a command. */
export function firstKey(args: readonly string[]): string | undefined {
    return args[args[0]?.startsWith("EVAL") ? 3 : 1];
}

/**
 * Returns `true` if a replica has rejected a write. For a script, Redis 6.2 puts `READONLY` in the
 * middle of an `ERR` (redis/redis-py#3443), and GLIDE writes `ReadOnly:`. Matching only the first
 * word would miss both, and the client would stay with a former primary.
 */
function isReadOnly(error: unknown): boolean {
    return /\b(READONLY|ReadOnly:)/.test(`${(error as Error | undefined)?.message}`);
}

/**
 * Returns `true` if the error shows that the server is a replica. That includes the errors of a
 * replica that has lost the link to its primary.
 */
export function isOfReplica(error: unknown): boolean {
    return isReadOnly(error) || /\b(MASTERDOWN|stale replica)/.test(`${error}`);
}

/** Returns `true` if this error reply calls for a reconnect, which may reach another server. */
export function isStale(error: NodeError): boolean {
    return isOfReplica(error) || STALE_CONNECTION.includes(`${error.code}`);
}

/**
 * Turns "no such key" into "deleted" in the reply to a retried release. The first try may have
 * deleted the key, so a missing key is not a loss.
 */
export function afterRelease(again: Promise<Reply>): Promise<Reply> {
    return again.then(
        (reply) => (`${reply}` === "0" ? [1] : reply),
        (error) => Promise.reject(sendError(error, true)),
    );
}

/**
 * Corrects the reply to a command that was sent again after a reconnect. The first try may have run
 * too. A release then finds no key, and `SET NX` finds its own token, but both have in fact
 * succeeded.
 */
export async function afterReplay(
    send: (args: string[]) => Promise<Reply>,
    [name, key = "", token, ...flags]: readonly string[],
    isRelease: boolean | undefined,
    reply: Reply,
): Promise<Reply> {
    // Fail a replayed batch, because the corrections below apply only to the reply of a single
    // command. The batcher then resends the batch's commands individually.
    if (key === BATCH) throw new NodeError("the connection was replaced");
    if (isRelease) return afterRelease(Promise.resolve(reply));

    const hasFoundKey = name === "SET" && flags.includes("NX") && reply === null;
    if (!hasFoundKey) return reply;
    return (await send(["GET", key])) === token ? "OK" : null;
}

/** Rethrows the error, with advice if the connection leads to a former primary. */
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
