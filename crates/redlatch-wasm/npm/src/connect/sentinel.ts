// Queries one sentinel for the primary, and keeps its latest reply.
import { ignore } from "../base/abort.js";
import { nodeError } from "../base/node-error.js";
import { placeOf } from "../nodes/address.js";
import { PrimaryQuery } from "../nodes/primary-query.js";
import type { SentinelReply } from "../nodes/primary.js";
import { AuthError, explained, withAdvice } from "./advice.js";
import { type Open, openAt } from "./connection.js";
import { Link } from "./link.js";
import type { Settings } from "./open.js";
import { Subscriber } from "./subscribe.js";
import { within } from "./ticks.js";
import type { Place } from "./url.js";

const AUTH_HINT =
    " (sentinels have their own login, which is set by `?sentinel_username=…&sentinel_password=…`)";

export class Sentinel {
    /** The sentinel's latest reply, unless a query has failed since. */
    latest: SentinelReply | undefined;
    readonly #name: string;
    readonly #query: PrimaryQuery;
    readonly #settings: Settings;
    readonly #onChange: () => void;
    readonly #open: Open;
    readonly #link: Link;
    /**
     * Whether the next successful poll must subscribe to `+switch-master`. The subscription ends
     * with the link's connection, so each new connection needs a new one.
     */
    #needsSubscription = true;

    /** `onChange` is called whenever the sentinel replies or fails. */
    constructor(place: Place, primary: string, settings: Settings, onChange: () => void) {
        this.#name = placeOf(place);
        this.#query = new PrimaryQuery(primary);
        this.#settings = settings;
        this.#onChange = onChange;
        this.#open = (signal, onStep) => openAt(place, settings, signal, onStep);
        this.#link = new Link(this.#open);
    }

    async poll(): Promise<SentinelReply> {
        const { timeout, auth } = this.#settings;
        try {
            const reply = this.#query.run((command) => this.#link.send(command, { timeout }));
            this.latest = await within(timeout, reply);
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
