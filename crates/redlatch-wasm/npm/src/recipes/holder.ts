// Reports which client holds a lock, for operators.
import { checkLength, namesOf } from "../base/arguments.js";
import { ASK_TIMEOUT, Content } from "../base/constants.js";
import { hex } from "../base/text.js";
import type { Client } from "../client/client.js";
import { queryAll } from "../peers/query.js";
import { nameKey, printable } from "../quorum/client-name.js";
import { agreement, contentOf, inspectNodes } from "../quorum/inspect.js";

/**
 * How long the nodes keep a client's name: 30 days. This is longer than in our other clients,
 * because no background task refreshes the name here.
 */
const NAME_RETENTION_S = 2_592_000;

/**
 * Publishes this client's name, which `holder` and `redlatch status` show while the client holds a
 * lock. The name has at most 1,024 characters, and the nodes keep it for 30 days.
 */
export async function announce(redlatch: Client, name: string): Promise<void> {
    checkLength("a client's name", name);
    const context = await redlatch.ready();
    context.name = name;

    const key = nameKey(context, hex(context.id));
    await queryAll(context, ["SET", key, name, "EX", `${NAME_RETENTION_S}`]);
}

/** The client that holds a lock. */
export interface Holder {
    /** Such as `worker-7 (pid 4211)`. */
    readonly name: string;
    /** When it acquired the lock, if that has a fence and is not older than `fenceRetention`. */
    readonly since?: Date;
}

/**
 * Queries the nodes for the client that holds a lock. Resolves to `undefined` if the lock is free,
 * if its holder has not announced a name, or if too few nodes reply. To see the nodes' errors, use
 * `inspect`.
 */
export async function holder(redlatch: Client, resource: string): Promise<Holder | undefined> {
    const context = await redlatch.ready();

    const names = namesOf(resource);
    const wantsFence = true;
    const replies = await inspectNodes(context, names, ASK_TIMEOUT, undefined, { wantsFence });
    const agreed = replies[agreement(context, replies)];
    if (!agreed?.holder || contentOf(context, agreed) !== Content.Lock) return undefined;

    const { holder: token, fence = 0 } = agreed;
    const announced = await queryAll(context, ["GET", nameKey(context, token)]);
    const name = announced.find((text) => text);
    if (!name) return undefined;

    // Derive `since` from the fence, which is the time of the grant in µs, or a little more.
    return { name: printable(name), ...(fence > 0 && { since: new Date(fence / 1000) }) };
}
