// Notices that an ioredis client is connected to a primary that sentinels have replaced.
//
// ioredis queries a sentinel only when it connects. After `SENTINEL FAILOVER`, the former primary
// accepts writes for about 10 s more, and would grant the locks that others hold on the new one.
// ioredis' option `failoverDetector` is no cure: it misses a failover while it is not subscribed,
// and can close the client for good.
//
// This file uses private parts of `connectors/SentinelConnector/index.js`, which are the same in
// ioredis 4.31 to 6.2.
import { ignore } from "../base/abort.js";
import { type Timer, keepProcess, wakeAfter } from "../base/clock.js";
import { PrimaryQuery } from "./primary-query.js";
import { type SentinelReply, choose } from "./primary.js";

const INTERVAL_MS = 1000;
/** How long a sentinel may take to connect and to reply, unless the client sets its own limit. */
const TIMEOUT_MS = 2000;

// biome-ignore lint/suspicious/noExplicitAny: a client of any version, with its private parts
type Ioredis = any;

/**
 * Makes a Sentinel client follow the primary by the same rule as `connect`. Does nothing for any
 * other client. `reconnect` ends the client's connection, and returns `false` if it may not.
 */
export function followSentinels(client: Ioredis, reconnect: () => boolean): void {
    if (!client.connector?.connectToSentinel || client.options.role === "slave") return;

    // Never repeat a move that has led back to the same server. A sentinel may use a name for that
    // server which `isConnectedTo` does not recognize, and the client would reconnect for ever.
    let lastMove: string | undefined;

    const onChoice = (better: Sentinel | undefined): void => {
        const { remoteAddress, remotePort } = client.stream;
        const move = better && `${remoteAddress} ${remotePort} ${better.latest?.name}`;
        if (better && (move === lastMove || !reconnect())) return;

        lastMove = move;
        better?.moveToFront();
    };

    client.on("ready", () => new Watch(client, onChoice));
    if (client.status === "ready") new Watch(client, onChoice);
}

/** Polls the sentinels for as long as the client's current connection lasts. */
class Watch {
    readonly #client: Ioredis;
    readonly #onChoice: (better: Sentinel | undefined) => void;
    readonly #sentinels: readonly Sentinel[];
    /** The latest reply that has named the client's server. */
    #followed: SentinelReply = {
        place: { host: "", port: 0 },
        name: "",
        epoch: undefined,
        isDown: false,
        isReplica: false,
    };
    /**
     * Nothing is chosen while starting, which lasts until all sentinels have replied, or for one
     * interval. The first replies may be stale, and would lead back to a former primary.
     */
    #state: "starting" | "watching" | "ended" = "starting";
    #timer: Timer | undefined;

    /** `onChoice` gets the sentinel that knows a better primary, or `undefined` if none does. */
    constructor(client: Ioredis, onChoice: (better: Sentinel | undefined) => void) {
        this.#client = client;
        this.#onChoice = onChoice;

        // This list also has the sentinels that ioredis has discovered.
        const addresses: object[] = client.connector.sentinelIterator.sentinels;
        this.#sentinels = addresses
            .slice(0, client.options.sentinelMaxConnections)
            .map((address) => new Sentinel(client, address, () => this.#choose()));

        client.once("close", () => this.#end());
        void this.#poll().then(() => this.#begin());
    }

    #poll(): Promise<unknown> {
        this.#timer = wakeAfter(INTERVAL_MS, () => {
            void this.#poll();
            this.#begin();
        });
        keepProcess(this.#timer, false);
        return Promise.all(this.#sentinels.map((sentinel) => sentinel.poll()));
    }

    #begin(): void {
        if (this.#state !== "starting") return;

        this.#state = "watching";
        this.#choose();
    }

    #choose(): void {
        if (this.#state !== "watching") return;

        const latest = this.#sentinels.map((sentinel) => sentinel.latest);
        const isCurrent = (reply: SentinelReply | undefined): boolean =>
            reply !== undefined && isConnectedTo(this.#client, reply);
        this.#followed = choose(latest.filter(isCurrent), undefined)[0] ?? this.#followed;

        const chosen = choose(latest, this.#followed);
        if (chosen.some(isCurrent)) return this.#onChoice(undefined);

        const better = this.#sentinels.find((it) => it.latest && it.latest === chosen[0]);
        if (better && chosen[0] !== this.#followed) this.#onChoice(better);
    }

    #end(): void {
        this.#state = "ended";
        clearTimeout(this.#timer);
        for (const sentinel of this.#sentinels) sentinel.close();
    }
}

/** Two connections to one sentinel: for queries, and for its announcements. */
class Sentinel {
    /** The sentinel's latest reply, unless a query has failed since. */
    latest: SentinelReply | undefined;
    readonly #client: Ioredis;
    readonly #address: object;
    readonly #onChange: () => void;
    readonly #query: PrimaryQuery;
    #connection: Ioredis;
    #subscriber: Ioredis;
    #isClosed = false;

    constructor(client: Ioredis, address: object, onChange: () => void) {
        this.#client = client;
        this.#address = address;
        this.#onChange = onChange;
        this.#query = new PrimaryQuery(client.options.name);
    }

    async poll(): Promise<void> {
        if (this.#isClosed) return;

        this.#connection ??= this.#open();
        const connection = this.#connection;
        try {
            this.latest = await this.#query.run((command) => connection.call(...command));
            if (connection === this.#connection) this.#subscriber ??= this.#subscribe();
        } catch {
            this.latest = undefined;
            if (connection === this.#connection) this.#disconnect();
        }
        this.#onChange();
    }

    /**
     * Makes ioredis query this sentinel first when it reconnects. ioredis believes the first
     * sentinel that replies, and another one may be stale or hang.
     */
    moveToFront(): void {
        const iterator = this.#client.connector.sentinelIterator;
        const others = iterator.sentinels.filter((it: object) => it !== this.#address);
        iterator.sentinels = [this.#address, ...others];
        iterator.reset(false);
    }

    close(): void {
        this.#isClosed = true;
        this.#disconnect();
    }

    #subscribe(): Ioredis {
        const subscriber = this.#open().on("message", () => this.poll());
        // Without the ACL permission to subscribe, the polls notice a failover.
        subscriber.subscribe("+switch-master").catch(() => subscriber.disconnect());
        return subscriber;
    }

    /** Opens a connection with the client's settings for sentinels. It does not reconnect. */
    #open(): Ioredis {
        const { connector, options } = this.#client;
        const connection = connector.connectToSentinel(this.#address, {
            commandTimeout: options.sentinelCommandTimeout ?? TIMEOUT_MS,
            // Otherwise a hung sentinel would keep the process alive for 2 s after a disconnect.
            disconnectTimeout: 0,
        });
        return connection.on("error", ignore).on("connect", () => connection.stream.unref());
    }

    #disconnect(): void {
        this.#connection?.disconnect();
        this.#subscriber?.disconnect();
        this.#connection = undefined;
        this.#subscriber = undefined;
    }
}

/**
 * Returns `true` if the client's socket leads to the server in `reply`. A socket of Node.js keeps
 * the host name that it has resolved in the private `_host` (`lookupAndConnect` in `lib/net.js`).
 */
function isConnectedTo({ connector, stream }: Ioredis, reply: SentinelReply): boolean {
    const { host, port } = connector.sentinelNatResolve(reply.place);
    return (
        Number(port) === stream.remotePort && [stream.remoteAddress, stream._host].includes(host)
    );
}
