// Replaces the connection of an ioredis client when it has died silently, or leads to a former
// primary. The application shares that client, so a new connection has to prove first that it does
// better. ioredis then reconnects, and sends the pending commands again.
import { type Timer, inBackground, wakeAfter } from "../clock.js";

/** After this long without an answer, a load balancer may have forgotten a connection. */
const IDLE_MS = 1000;
/** The shortest wait for an idle connection. It leaves most of a node's timeout for a new one. */
const MIN_PATIENCE_MS = 100;
/** How long a probe may take, and the pause after one that led to nothing. */
const PROBE_MS = 5000;
/**
 * The wait if the application has pending commands, too. If only their answers are late, as after a
 * lost packet, they would run twice.
 */
const SHARED_PATIENCE_MS = 5000;
/** How much later than the probe's answer that of the old connection may come. */
const SETTLE_MS = 20;
/** Commands that may be silent for any time: `BLPOP` and its kind, and those of modules. */
const BLOCKING = /^(b[lrz]|xread|wait)|\./i;

// biome-ignore lint/suspicious/noExplicitAny: a client of any version, with its private parts
type Ioredis = any;

interface Queued {
    readonly command: { readonly name: string; readonly args: readonly unknown[] };
}

let watchdogs: WeakMap<object, Watchdog> | undefined;

/** The watchdog of a client; none for a cluster or a mock, which are not one connection. */
export function watchdogOf(client: Ioredis): Watchdog | undefined {
    if (!client.commandQueue?.toArray || !client.duplicate) return undefined;
    watchdogs ??= new WeakMap();
    if (!watchdogs.has(client)) watchdogs.set(client, new Watchdog(client));
    return watchdogs.get(client);
}

/** The first key of a command. */
export function firstKey(args: readonly string[]): string | undefined {
    return args[args[0]?.startsWith("EVAL") ? 3 : 1];
}

/** Whether a replica has refused to write. Redis 6 has the code in the middle of the message. */
export function isReadOnly(error: unknown): boolean {
    return /\b(READONLY|ReadOnly:)/.test(`${(error as Error | undefined)?.message}`);
}

/** A connection of ioredis that ends at its first failure. */
export function duplicateOf(client: Ioredis, options?: object): Ioredis {
    const never = (): null => null;
    return client.duplicate({
        lazyConnect: true,
        retryStrategy: never,
        sentinelRetryStrategy: never,
        ...options,
    });
}

/** Waits, but keeps no process alive. */
export function sleep(ms: number): Promise<void> {
    return new Promise((resolve) => inBackground(wakeAfter(ms, resolve)));
}

class Watchdog {
    readonly #client: Ioredis;
    /** The commands of locks that have no answer yet, oldest first. */
    readonly #pending = new Set<readonly string[]>();
    #timer: Timer | undefined;
    #answeredAt = -Infinity;
    #roundTrip = 0;
    /** When the next probe may start. */
    #probeAt = -Infinity;

    constructor(client: object) {
        this.#client = client;
    }

    /** Follows a command that was just sent. */
    watch(args: readonly string[], reply: Promise<unknown>): void {
        const sentAt = performance.now();
        if (this.#pending.size === 0) {
            const isIdle = sentAt - this.#answeredAt >= IDLE_MS;
            const patience = Math.max(isIdle ? MIN_PATIENCE_MS : IDLE_MS, 2 * this.#roundTrip);
            this.#checkAfter(patience);
        }
        this.#pending.add(args);
        const end = (): void => {
            this.#answeredAt = performance.now();
            // An outage says nothing about the distance.
            const took = this.#answeredAt - sentAt;
            if (took < IDLE_MS && this.#answeredAt > this.#probeAt) this.#roundTrip = took;
            this.#pending.delete(args);
            if (this.#pending.size === 0) clearTimeout(this.#timer);
        };
        reply.then(end, (error) => {
            end();
            if (isReadOnly(error)) void this.#replaceIf(args, () => this.#foreign().length === 0);
        });
    }

    /** Looks whether anything has arrived after `ms`, and again as long as commands are pending. */
    #checkAfter(ms: number, since = performance.now()): void {
        const client = this.#client;
        const [stream, bytesRead] = [client.stream, client.stream?.bytesRead];
        const isSilent = (): boolean =>
            bytesRead !== undefined && client.stream === stream && stream.bytesRead === bytesRead;
        const seemsDead = (): boolean => {
            // A large value may still be on its way to the server.
            if (!isSilent() || stream.writableLength > 0) return false;
            const foreign = this.#foreign();
            if (foreign.some((name) => BLOCKING.test(name))) return false;
            return foreign.length === 0 || performance.now() - since >= SHARED_PATIENCE_MS;
        };
        this.#timer = wakeAfter(ms, () => {
            const [oldest = []] = this.#pending;
            this.#checkAfter(IDLE_MS, isSilent() ? since : undefined);
            void this.#replaceIf(oldest, () => this.#pending.size > 0 && seemsDead());
        });
        inBackground(this.#timer);
    }

    /** The names of the application's commands that wait for an answer. */
    #foreign(): string[] {
        const own = new Set([...this.#pending].map(([name, first]) => headOf(name, first)));
        return this.#client.commandQueue
            .toArray()
            .filter(({ command }: Queued) => !own.has(headOf(command.name, command.args[0])))
            .map(({ command }: Queued) => command.name);
    }

    /** Replaces the connection if that `isNeeded` both before and after a successful probe. */
    async #replaceIf(args: readonly string[], isNeeded: () => boolean): Promise<void> {
        const client = this.#client;
        const { stream } = client;
        const isDue = (): boolean =>
            client.status === "ready" && client.stream === stream && isNeeded();
        try {
            // After a busy moment, timers fire before the answers that have arrived are read.
            await sleep(1);
            if (performance.now() < this.#probeAt || !isDue()) return;
            this.#probeAt = performance.now() + PROBE_MS;
            const isWritable = await probe(client, firstKey(args) ?? "");
            // A server that has hung answers both connections at once, in any order.
            await sleep(SETTLE_MS);
            // Without a delay from its strategy, the client would end for good.
            const replaces =
                isWritable && isDue() && typeof client.options.retryStrategy?.(1) === "number";
            if (replaces) stream.destroy();
            // The next connection may die too, as may one that was only slow.
            if (replaces || (isWritable && !isNeeded()))
                this.#probeAt = performance.now() + IDLE_MS;
        } catch {
            // Other versions and wrappers of ioredis may differ. They keep their connection.
        }
    }
}

function headOf(name: string | undefined, first: unknown): string {
    return `${name?.toLowerCase()} ${typeof first === "string" && first}`;
}

/** Whether a new connection leads to a server that takes writes. */
function probe(client: Ioredis, key: string): Promise<boolean> {
    const own = duplicateOf(client, {
        enableAutoPipelining: false,
        enableOfflineQueue: true,
        enableReadyCheck: false,
        reconnectOnError: null,
        disconnectTimeout: 0,
    });
    return new Promise<boolean>((resolve) => {
        const end = (isWritable: boolean): void => {
            clearTimeout(timer);
            client.off("close", fail);
            if (own.status !== "end") own.disconnect();
            resolve(isWritable);
        };
        const fail = (): void => end(false);
        const timer = wakeAfter(PROBE_MS, fail);
        inBackground(timer);
        client.on("close", fail);
        own.on("error", () => {});
        // A write that is invalid, so it changes nothing. Unlike `PING`, it waits during `CLIENT
        // PAUSE WRITE` as the commands of locks do, and a replica refuses it.
        own.pexpire(key, "probe").then(fail, ({ message }: Error) =>
            end(/not an integer|^NOPERM/.test(message)),
        );
    });
}
