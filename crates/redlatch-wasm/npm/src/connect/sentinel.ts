// Queries one sentinel for the primary, and keeps its latest reply.
import { ignore } from "../base/abort.js";
import { NodeError } from "../base/error.js";
import { nodeError, unexpectedReplyError } from "../base/node-error.js";
import type { Reply } from "../base/node.js";
import { placeOf } from "../nodes/address.js";
import { AuthError, explained, withAdvice } from "./advice.js";
import { type Open, openAt } from "./connection.js";
import { Link } from "./link.js";
import type { Settings } from "./open.js";
import type { SentinelReply } from "./primary.js";
import { Subscriber } from "./subscribe.js";
import { within } from "./ticks.js";
import type { Place } from "./url.js";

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
const AUTH_HINT =
    " (sentinels have their own login, which is set by `?sentinel_username=…&sentinel_password=…`)";

export class Sentinel {
    /** The sentinel's latest reply, unless a query has failed since. */
    latest: SentinelReply | undefined;
    readonly #name: string;
    readonly #primary: string;
    readonly #settings: Settings;
    readonly #onChange: () => void;
    readonly #open: Open;
    readonly #link: Link;
    /**
     * Whether the next successful poll must subscribe to `+switch-master`. The subscription ends
     * with the link's connection, so each new connection needs a new one.
     */
    #needsSubscription = true;
    #mayQueryStateAt = 0;
    #named: string | undefined;

    /** `onChange` is called whenever the sentinel replies or fails. */
    constructor(place: Place, primary: string, settings: Settings, onChange: () => void) {
        this.#name = placeOf(place);
        this.#primary = primary;
        this.#settings = settings;
        this.#onChange = onChange;
        this.#open = (signal, onStep) => openAt(place, settings, signal, onStep);
        this.#link = new Link(this.#open);
    }

    async poll(): Promise<SentinelReply> {
        const { timeout, auth } = this.#settings;
        try {
            this.latest = await within(timeout, this.#query());
            if (this.#needsSubscription) this.#subscribe();
            return this.latest;
        } catch (error) {
            this.latest = undefined;
            const lacksCredentials = error instanceof AuthError && !auth.password;
            const { step } = this.#link.dialer;
            const cause = step ? withAdvice(nodeError(error), step, this.#settings) : error;
            throw explained(`sentinel ${this.#name}: `, cause, lacksCredentials ? AUTH_HINT : "");
        } finally {
            this.#onChange();
        }
    }

    close(): void {
        this.#link.close();
        // Keep `poll` from subscribing after the close: it may still process a reply that has
        // already arrived.
        this.#needsSubscription = false;
    }

    async #query(): Promise<SentinelReply> {
        const { timeout } = this.#settings;
        const send = (question: string): Promise<Reply> =>
            this.#link.send(["SENTINEL", question, this.#primary], { timeout });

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

    #subscribe(): void {
        const subscription = new AbortController();
        this.#needsSubscription = false;
        this.#link.onDisconnect = () => {
            this.#needsSubscription = true;
            subscription.abort();
        };

        const poll = (): void => void this.poll().catch(ignore);
        new Subscriber(this.#open)
            .subscribe("+switch-master", poll, subscription)
            .catch(() => subscription.abort());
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
