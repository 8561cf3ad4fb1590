// The commands that query one sentinel for the primary, over any connection.
import { ignore } from "../base/abort.js";
import { NodeError } from "../base/error.js";
import { unexpectedReplyError } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import { placeOf } from "./address.js";
import type { SentinelReply } from "./primary.js";

/**
 * The primary counts as down if it has not replied to a sentinel's ping for this long. A sentinel
 * pings each second, but by default takes 30 s to declare its primary down.
 */
const DOWN_MS = 3000;
/**
 * How long to stop sending `SENTINEL MASTER` after a sentinel has denied it, because each denial
 * goes into the sentinel's ACL log.
 */
const REFUSAL_PAUSE_MS = 60_000;

export class PrimaryQuery {
    readonly #primary: string;
    #mayQueryStateAt = 0;
    /** The server in the sentinel's previous reply. */
    #named: string | undefined;

    constructor(primary: string) {
        this.#primary = primary;
    }

    async run(sendCommand: (command: string[]) => Promise<Reply>): Promise<SentinelReply> {
        const send = (question: string): Promise<Reply> =>
            sendCommand(["SENTINEL", question, this.#primary]);

        // Send `SENTINEL MASTER`, which returns the epoch, before the query for the address. If a
        // failover happens between the two, the old address is then never paired with the new
        // epoch.
        const mayQueryState = performance.now() >= this.#mayQueryStateAt;
        const [state, address] = await Promise.all([
            mayQueryState && send("MASTER").catch(ignore),
            send("GET-MASTER-ADDR-BY-NAME"),
        ]);
        if (address === null) throw new NodeError(`knows no primary ${this.#primary}`);
        if (!Array.isArray(address) || address.length !== 2) throw unexpectedReplyError();

        if (mayQueryState && !state) this.#mayQueryStateAt = performance.now() + REFUSAL_PAUSE_MS;

        const reply = parseReply(address, Array.isArray(state) ? state : []);
        const hasSwitched = this.#named !== undefined && this.#named !== reply.name;
        this.#named = reply.name;
        return { ...reply, hasSwitched };
    }
}

/**
 * Builds a `SentinelReply` from the primary's address and from `state`, the flat list of names and
 * values that `SENTINEL MASTER` has returned.
 */
function parseReply([host, port]: readonly Reply[], state: readonly Reply[]): SentinelReply {
    const fields = new Map<unknown, unknown>();
    for (let at = 0; at < state.length; at += 2) fields.set(state[at], state[at + 1]);

    // Use the health fields of `state` only if they describe the server at this address. The
    // sentinel that leads a failover reports the new address and epoch early
    // (`sentinelGetCurrentMasterAddress` in `sentinel.c` of Redis 7.2). For a second, its other
    // fields still describe the former primary. Without this check, the new primary would count as
    // down.
    const isDescribed = fields.get("ip") === host && fields.get("port") === port;
    const place = { host: `${host}`, port: Number(port) };
    const epoch = Number(fields.get("config-epoch"));
    return {
        place,
        name: placeOf(place),
        epoch: Number.isNaN(epoch) ? undefined : epoch,
        isDown: isDescribed && Number(fields.get("last-ok-ping-reply")) > DOWN_MS,
        isReplica: isDescribed && fields.get("role-reported") === "slave",
    };
}
