// Connects to the primary that sentinels name, and ends those connections when they name another.
//
// It asks each sentinel every second, and at once when that announces a switch. A subscription
// alone would miss a switch while it reconnects, and would not notice a silent sentinel.
import { ignore, onAbort } from "../base/abort.js";
import type { Timer } from "../base/clock.js";
import { NodeError } from "../base/error.js";
import { unexpected } from "../base/node-error.js";
import { placeOf } from "../nodes/address.js";
import type { Connection } from "./connection.js";
import { Link } from "./link.js";
import { LoginError, type Open, type Settings, explained, open } from "./open.js";
import { subscribe } from "./subscribe.js";
import { inBackground, within } from "./ticks.js";
import type { Login, Place } from "./url.js";

const INTERVAL_MS = 1000;
const LOGIN =
    " (sentinels have their own login, which is set by `?sentinel_username=…&sentinel_password=…`)";

interface Sentinel {
    readonly name: string;
    readonly open: Open;
    readonly link: Link;
    /** Whether it was asked for its announcements since the link has connected. */
    isSubscribed?: boolean;
    /** The server in its latest answer, unless it has failed since. */
    named?: string | undefined;
}

export class Sentinels {
    readonly #places: readonly Place[];
    readonly #primary: string;
    readonly #ofPrimary: Settings;
    readonly #ofSentinels: Settings;
    /** Empty while nothing is watched. */
    #sentinels: Sentinel[] = [];
    #timer: Timer | undefined;
    /** The open connections to the primary, and how many more are being opened. */
    readonly #connections = new Set<Connection>();
    #attempts = 0;
    /** The server to try first after a switch: sentinels that are behind still name the old one. */
    #promoted: Place | undefined;
    /** The server to which a sentinel has switched last. */
    #switchedTo: string | undefined;

    constructor(places: readonly Place[], primary: string, login: Login, settings: Settings) {
        this.#places = places;
        this.#primary = primary;
        this.#ofPrimary = { ...settings, mustBePrimary: true };
        this.#ofSentinels = { ...settings, login, credentials: undefined, database: 0 };
    }

    async open(signal: AbortSignal): Promise<Connection> {
        signal.throwIfAborted();
        if (this.#sentinels.length === 0) this.#beginWatch();

        this.#attempts += 1;
        try {
            const connection = (await this.#openPromoted(signal)) ?? (await this.#openAny(signal));
            this.#connections.add(connection);
            connection.onEnd(() => this.#connections.delete(connection));
            return connection;
        } finally {
            this.#attempts -= 1;
        }
    }

    /** Closes the connections to the sentinels, until the next call of `open`. */
    close(): void {
        clearTimeout(this.#timer);
        this.#promoted = undefined;
        for (const { link } of this.#sentinels.splice(0)) link.close();
    }

    async #openPromoted(signal: AbortSignal): Promise<Connection | undefined> {
        const place = this.#promoted;
        this.#promoted = undefined;
        return place && open(place, this.#ofPrimary, signal).catch(() => undefined);
    }

    /** Asks all sentinels at once, and takes the first named server that is a primary. */
    async #openAny(signal: AbortSignal): Promise<Connection> {
        signal.throwIfAborted();
        const race = new AbortController();
        const forgetSignal = onAbort(signal, () => race.abort());

        const servers = new Map<string, Promise<Connection>>();
        const attempts = this.#sentinels.map(async (sentinel) => {
            const place = await this.#ask(sentinel);
            const name = placeOf(place);
            const attempt = servers.get(name) ?? this.#openPrimary(place, race.signal);
            servers.set(name, attempt);
            return attempt;
        });

        try {
            const first = await Promise.any(attempts);
            for (const other of servers.values())
                other.then((it) => it === first || it.close(), ignore);
            return first;
        } catch {
            // If a sentinel has named a server, the other sentinels are not the reason.
            throw await joinErrors(servers.size > 0 ? [...servers.values()] : attempts);
        } finally {
            forgetSignal();
            race.abort();
        }
    }

    #openPrimary(place: Place, signal: AbortSignal): Promise<Connection> {
        return open(place, this.#ofPrimary, signal).catch((error) => {
            throw explained(`the primary ${placeOf(place)}: `, error);
        });
    }

    #beginWatch(): void {
        this.#sentinels = this.#places.map((place) => {
            const openIt: Open = (signal) => open(place, this.#ofSentinels, signal);
            return { name: placeOf(place), open: openIt, link: new Link(openIt) };
        });
        this.#timer = inBackground(INTERVAL_MS, () => this.#poll());
    }

    #poll(): void {
        if (this.#connections.size + this.#attempts === 0) return this.close();

        this.#timer = inBackground(INTERVAL_MS, () => this.#poll());
        // Without an answer, the primary counts as unchanged.
        for (const sentinel of this.#sentinels) this.#ask(sentinel).catch(ignore);
    }

    async #ask(sentinel: Sentinel): Promise<Place> {
        const { timeout, login } = this.#ofSentinels;
        const question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", this.#primary];
        try {
            const asked = sentinel.link.send(question, { timeout });
            const reply = await within(timeout, "no answer", asked);
            if (reply === null) throw new NodeError(`knows no primary ${this.#primary}`);
            if (!Array.isArray(reply) || reply.length !== 2) throw unexpected();

            const place = { host: `${reply[0]}`, port: Number(reply[1]) };
            this.#handleAnswer(sentinel, place);
            if (!sentinel.isSubscribed) this.#subscribe(sentinel);
            return place;
        } catch (error) {
            sentinel.named = undefined;
            const lacksLogin = error instanceof LoginError && !login.password;
            throw explained(`sentinel ${sentinel.name}: `, error, lacksLogin ? LOGIN : "");
        }
    }

    #subscribe(sentinel: Sentinel): void {
        // The client may have been closed since the answer.
        if (!this.#sentinels.includes(sentinel)) return;

        const subscription = new AbortController();
        sentinel.isSubscribed = true;
        sentinel.link.onDisconnect = () => {
            sentinel.isSubscribed = false;
            subscription.abort();
        };

        const ask = (): void => void this.#ask(sentinel).catch(ignore);
        subscribe(sentinel.open, "+switch-master", ask, subscription).catch(() =>
            subscription.abort(),
        );
    }

    /** Leaves a server when a sentinel switches away from it, or more of them name another. */
    #handleAnswer(sentinel: Sentinel, place: Place): void {
        const before = sentinel.named;
        const named = placeOf(place);
        sentinel.named = named;
        if (before !== undefined && before !== named) this.#switchedTo = named;

        const votes = (name: string) => this.#sentinels.filter((it) => it.named === name).length;
        for (const connection of this.#connections) {
            const { name } = connection;
            // After a switch, the sentinels that disagree are behind, however many they are.
            const isNew = name === this.#switchedTo && votes(name) > 0;
            const isOutvoted = !isNew && votes(named) > votes(name);
            const hasSwitched = before === name && named !== name;
            if (!isOutvoted && !hasSwitched) continue;

            this.#promoted = place;
            connection.reset(new NodeError(`${connection.name} is a former primary`));
        }
    }
}

/** Returns one error for attempts that have all failed. */
async function joinErrors(attempts: readonly Promise<unknown>[]): Promise<NodeError> {
    const errors = (await Promise.all(
        attempts.map((it) => it.catch((error) => error)),
    )) as NodeError[];

    // The words of a refusal would end the call, although the other servers may come back.
    const outages = errors.filter((it) => !(it instanceof LoginError) && it.code !== "NOPERM");
    const [first, ...others] = outages.length > 0 ? outages : errors.slice(0, 1);
    return explained("", first, others.map(({ message }) => `; ${message}`).join(""));
}
