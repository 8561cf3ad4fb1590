// Connects to the primary that sentinels report, and closes those connections after a failover.
//
// Each sentinel is polled every second, and immediately when it announces a switch. A subscription
// alone would miss a switch while it reconnects, and would not detect an unresponsive sentinel.
import { ignore, onAbort } from "../base/abort.js";
import type { Timer } from "../base/clock.js";
import { NodeError } from "../base/error.js";
import { type SentinelReply, type Replies, agreedOn, choose } from "../nodes/primary.js";
import { AuthError, type OnStep, explained } from "./advice.js";
import { type Connection, openAt } from "./connection.js";
import type { Settings } from "./open.js";
import { Sentinel } from "./sentinel.js";
import { inBackground } from "./ticks.js";
import type { Auth, Place } from "./url.js";

const INTERVAL_MS = 1000;
/** How long a new connection waits for the other sentinels after the first reply. */
const AFTER_FIRST_MS = 200;
/**
 * How long a new connection waits for the other sentinels once a majority agrees. One of them may
 * be the leader of a failover, and have newer information.
 */
const AFTER_MAJORITY_MS = 20;

export class Sentinels {
    readonly #places: readonly Place[];
    readonly #primary: string;
    readonly #ofPrimary: Settings;
    readonly #ofSentinels: Settings;
    /** Empty while the sentinels are not being watched. */
    #sentinels: Sentinel[] = [];
    #timer: Timer | undefined;
    /** The open connections to the primary, and how many more are being opened. */
    readonly #connections = new Set<Connection>();
    #attempts = 0;
    /**
     * The primary that was chosen last. It is kept after its connection breaks, so that a stale
     * sentinel cannot lead the next connection back to a former primary.
     */
    #followed: SentinelReply | undefined;
    /**
     * Whether the last attempt to connect failed. If so, the next attempt ignores `#followed`,
     * because the sentinels may have been rebuilt. Their epochs then restart at 0, so their primary
     * would not look newer than `#followed`.
     */
    #hasFailed = false;

    constructor(places: readonly Place[], primary: string, auth: Auth, settings: Settings) {
        this.#places = places;
        this.#primary = primary;
        this.#ofPrimary = { ...settings, mustBePrimary: true };
        this.#ofSentinels = { ...settings, auth, credentials: undefined, database: 0 };
    }

    async open(signal: AbortSignal, onStep: OnStep = ignore): Promise<Connection> {
        signal.throwIfAborted();
        if (this.#sentinels.length === 0) this.#beginWatch();

        const race = new AbortController();
        const forgetSignal = onAbort(signal, () => race.abort());
        this.#attempts += 1;
        try {
            onStep("sentinels");
            const replies = await pollAll(this.#sentinels);
            const missing = this.#sentinels.filter((it) => !it.latest);
            const connection = await this.#openChosen(replies, race, onStep);

            // Choose again if a slow sentinel replied during the handshake: it may have reported a
            // new primary.
            if (missing.some((it) => it.latest)) this.#leaveFormerPrimaries();
            return connection;
        } finally {
            this.#attempts -= 1;
            forgetSignal();
        }
    }

    /** Closes the connections to the sentinels, until the next call of `open`. */
    close(): void {
        clearTimeout(this.#timer);
        for (const sentinel of this.#sentinels.splice(0)) sentinel.close();
    }

    /**
     * Connects to the server that `choose` picks from the replies. In a tie, tries all candidates
     * concurrently, and keeps the first that turns out to be a primary.
     */
    async #openChosen(
        replies: Replies,
        race: AbortController,
        onStep: OnStep,
    ): Promise<Connection> {
        const followed = this.#hasFailed ? undefined : this.#followed;
        const errors = new Map<string, NodeError>();

        const attempt = (reply: SentinelReply): Promise<Connection> =>
            this.#openNamed(reply, race, onStep).catch((error) => {
                errors.set(reply.name, explained(`the primary ${reply.name}: `, error));
                throw error;
            });
        // If a server turned out to be a replica when we connected, record that in the replies that
        // name it. Only `SENTINEL MASTER` shows that a sentinel names a replica (`role-reported` in
        // `sentinel.c` of Redis 7.0.15), and the user may lack the ACL permission for it. Without
        // this correction, `choose` would stay with the replica.
        const corrected = (it: SentinelReply | undefined): SentinelReply | undefined =>
            it && errors.get(it.name)?.code === "READONLY" ? { ...it, isReplica: true } : it;

        for (;;) {
            const chosen = choose(replies.map(corrected), followed);
            const untried = chosen.filter((it) => !errors.has(it.name));
            if (untried.length === 0) break;

            const connection = await Promise.any(untried.map(attempt)).catch(ignore);
            if (connection) return connection;
            race.signal.throwIfAborted();
        }

        this.#hasFailed = true;
        throw joinErrors([...errors.values()]);
    }

    /**
     * Connects to the server that `reply` names. The first connection to succeed aborts `race`,
     * which cancels the competing attempts, and its server becomes `#followed`.
     */
    async #openNamed(
        reply: SentinelReply,
        race: AbortController,
        onStep: OnStep,
    ): Promise<Connection> {
        const connection = await openAt(reply.place, this.#ofPrimary, race.signal, onStep);
        if (race.signal.aborted) connection.close();
        race.signal.throwIfAborted();
        race.abort();

        this.#followed = reply;
        this.#hasFailed = false;
        this.#connections.add(connection);
        connection.onEnd(() => this.#connections.delete(connection));
        return connection;
    }

    #beginWatch(): void {
        const onChange = (): void => this.#leaveFormerPrimaries();
        this.#sentinels = this.#places.map(
            (place) => new Sentinel(place, this.#primary, this.#ofSentinels, onChange),
        );
        this.#timer = inBackground(INTERVAL_MS, () => this.#poll());
    }

    #poll(): void {
        if (this.#connections.size + this.#attempts === 0) return this.close();

        this.#timer = inBackground(INTERVAL_MS, () => this.#poll());
        for (const sentinel of this.#sentinels) sentinel.poll().catch(ignore);
    }

    #leaveFormerPrimaries(): void {
        if (this.#connections.size === 0) return;

        const latest = this.#sentinels.map((it) => it.latest);
        const chosen = choose(latest, this.#followed);
        this.#followed = chosen.find((it) => it.name === this.#followed?.name) ?? chosen[0];

        for (const connection of this.#connections) {
            if (connection.name === this.#followed?.name) continue;
            connection.reset(new NodeError(`${connection.name} is a former primary`));
        }
    }
}

/** Waits until all sentinels have replied, but only briefly for a sentinel that hangs. */
async function pollAll(sentinels: readonly Sentinel[]): Promise<Replies> {
    const replies: (SentinelReply | undefined)[] = sentinels.map(() => undefined);
    const polls = sentinels.map(async (sentinel, index) => {
        replies[index] = await sentinel.poll();
    });
    await Promise.any(polls).catch(({ errors }) => Promise.reject(joinErrors(errors)));

    await new Promise<void>((resolve) => {
        // After `ms`, wait for one more timer. If the event loop was blocked, that gives it a
        // chance to read the replies that have already arrived.
        const endAfter = (ms: number): Timer => inBackground(ms, () => inBackground(1, resolve));

        endAfter(AFTER_FIRST_MS);
        for (const poll of polls) {
            poll.then(() => agreedOn(replies) && endAfter(AFTER_MAJORITY_MS), ignore);
        }
        void Promise.allSettled(polls).then(() => resolve());
    });
    return replies;
}

/** Returns one error for attempts that have all failed. */
function joinErrors(errors: readonly NodeError[]): NodeError {
    // Leave out authentication and ACL errors, unless there are no others. A call stops retrying if
    // the message contains such an error, but here the other servers may still recover.
    const outages = errors.filter((it) => !(it instanceof AuthError) && it.code !== "NOPERM");
    const [first, ...others] = outages.length > 0 ? outages : errors.slice(0, 1);
    return explained("", first, others.map(({ message }) => `; ${message}`).join(""));
}
