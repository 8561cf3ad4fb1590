// The names under which clients have announced themselves.
import { ignore } from "../base/abort.js";
import { ASK_TIMEOUT, CLIENT_KEY, Content, RECORD_HOLDER, WRONG_TYPE } from "../base/constants.js";
import { ContendedError, quoted } from "../base/error.js";
import { textOf } from "../base/text.js";
import { query } from "../peers/query.js";
import type { Context } from "./context.js";
import { contentOf, inspectNodes } from "./inspect.js";
import { isVetoed } from "./votes.js";

/** The digits at the start of a token that name its client. */
const CLIENT_DIGITS = 16;

/** Returns the key that stores the name of the client with this id or token. */
export function nameKey({ keyPrefix }: Context, id: string): string {
    return CLIENT_KEY + keyPrefix + id.slice(0, CLIENT_DIGITS);
}

export function printable(name: string): string {
    return name.replace(/\p{Cc}/gu, " ");
}

/** Adds the holder's name to the error, if a node returns the name quickly. */
export async function withHolder(
    context: Context,
    names: readonly string[],
    error: ContendedError,
): Promise<ContendedError> {
    const node = context.nodes[error.votes.findIndex(({ vote }) => vote === "rejected")];
    if (!node || isVetoed(error) || names.some((name) => context.held.has(name))) return error;
    const timeout = ASK_TIMEOUT / 4;
    const [key] = await inspectNodes(context, names, timeout, undefined, { nodes: [node] });
    const content = key?.holder && contentOf(context, key);
    const heldBy = (holder: string): ContendedError =>
        new ContendedError(quoted(names), error.votes, error.retryAfter, false, holder);

    // Check whether the key holds application data instead of a lock. With the option `plain`, the
    // node's rejection of the acquire does not distinguish the two.
    const isRecord = content === Content.Record || key?.error?.message.includes(WRONG_TYPE);
    if (isRecord) return heldBy(RECORD_HOLDER);
    if (content === Content.Done) return heldBy("a job that is finished");
    if (content !== Content.Lock) return error;

    const reply = query(node, ["GET", nameKey(context, key?.holder as string)], timeout);
    const name = await reply.then(textOf, ignore);
    return name ? heldBy(printable(name)) : error;
}
