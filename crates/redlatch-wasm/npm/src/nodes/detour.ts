// Sends the commands of locks on a spare connection while that of an ioredis client is silent, or
// leads to a former primary. The client's own connection belongs to the application: closing it
// would end a `WATCH`, and make ioredis repeat commands that have run.
import { ignore } from "../abort.js";
import { type Timer, inBackground, wakeAfter } from "../clock.js";
import { BATCH, DONE_MARK, TOKEN_DIGITS } from "../constants.js";
import { NodeError } from "../error.js";
import type { Reply } from "../node.js";

/** After this long without an answer, a load balancer may have forgotten a connection. */
const IDLE_MS = 1000;
/** The shortest wait for an idle connection. It leaves most of a node's timeout for a new one. */
const MIN_PATIENCE_MS = 100;
/** How long a new connection may take, and the pause after one that has failed. */
const PROBE_MS = 5000;
/** The wait behind commands of the application, whose writes a release must not overtake. */
const SHARED_PATIENCE_MS = 5000;
/** A silent connection with so many of our commands gets no further copies. */
const MAX_OWED = 10_000;

// biome-ignore lint/suspicious/noExplicitAny: a client of any version, with its private parts
type Ioredis = any;
type Call = (connection: Ioredis, args: readonly string[]) => Promise<Reply>;

interface Command {
    readonly args: readonly string[];
    readonly isRelease: boolean;
    readonly database: number | undefined;
    /** How often it was sent, and the connection on which it was sent last. */
    copies: number;
    route: Ioredis;
    resolve(reply: Reply): void;
    reject(error: unknown): void;
}

let detours: WeakMap<object, Detour> | undefined;

/** The detour of a client; none for a cluster or a mock, which are not one connection. */
export function detourOf(client: Ioredis, call: Call): Detour | undefined {
    if (!client.commandQueue?.toArray || !client.duplicate) return undefined;
    detours ??= new WeakMap();
    if (!detours.has(client)) detours.set(client, new Detour(client, call));
    return detours.get(client);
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
        disconnectTimeout: 0,
        ...options,
    });
}

/** Waits, but keeps no process alive. */
export function sleep(ms: number): Promise<void> {
    return new Promise((resolve) => inBackground(wakeAfter(ms, resolve)));
}

class Detour {
    readonly #client: Ioredis;
    readonly #call: Call;
    /** The commands that have no answer yet, oldest first. */
    readonly #pending = new Set<Command>();
    /** How many of our commands the client's connection has not answered. */
    #owed = 0;
    /**
     * The nonces of the locks with unanswered commands on the client's connection, each with its
     * latest command there.
     */
    readonly #stuck = new Map<string, string>();
    #spare: Ioredis;
    /** Says whether the client's connection is still useless, while there is a spare one. */
    #isNeeded = (): boolean => false;
    #timer: Timer | undefined;
    #answeredAt = -Infinity;
    #roundTrip = 0;
    #silentSince = -Infinity;
    /** When the next spare connection may be opened. */
    #openAt = -Infinity;

    constructor(client: object, call: Call) {
        this.#client = client;
        this.#call = call;
    }

    send(args: readonly string[], isRelease: boolean): Promise<Reply> {
        if (isRelease && this.#spare && this.#owed > 0 && this.#waitsForApplication())
            return sleep(MIN_PATIENCE_MS).then(() => this.send(args, isRelease));
        const database = this.#database();
        if (this.#spare && this.#spare.options.db !== database) this.#switchTo(undefined);
        if (this.#pending.size === 0) {
            const isIdle = performance.now() - this.#answeredAt >= IDLE_MS;
            this.#checkAfter(Math.max(isIdle ? MIN_PATIENCE_MS : IDLE_MS, 2 * this.#roundTrip));
        }
        return new Promise((resolve, reject) => {
            const command = {
                args,
                isRelease,
                database,
                copies: 0,
                route: undefined,
                resolve,
                reject,
            };
            this.#pending.add(command);
            if (this.#spare) this.#followStuck(command);
            this.#transmit(command, this.#spare ?? this.#client);
        });
    }

    /** `duplicate` copies the options of a client, and not the database that it has selected. */
    #database(): number | undefined {
        return this.#client.condition?.select;
    }

    #waitsForApplication(): boolean {
        const isShared = this.#client.commandQueue.length > this.#owed;
        return isShared && performance.now() - this.#silentSince < SHARED_PATIENCE_MS;
    }

    /** A stuck acquire may still arrive, so its release has to follow it on the same connection. */
    #followStuck(command: Command): void {
        const [[nonce = ""], text] = [noncesOf(command), command.args.join()];
        // Renewals are identical, so only the first is copied to the silent connection.
        const isNew = (this.#stuck.get(nonce) ?? text) !== text;
        if (!isNew || isBatch(command) || this.#owed >= MAX_OWED) return;
        this.#stuck.set(nonce, text);
        this.#transmit(command, this.#client);
    }

    #transmit(command: Command, route: Ioredis): void {
        const isClient = route === this.#client;
        // The commands of a batch are then sent alone, so that each lock can be followed.
        if (!isClient && isBatch(command)) {
            command.reject(new NodeError(command.copies > 0 ? "no answer" : "BUSY"));
            return this.#end(command);
        }
        const sentAt = performance.now();
        command.route = route;
        command.copies += 1;
        if (isClient) this.#owed += 1;
        (command.copies > 1 ? this.#repeat(command) : this.#call(route, command.args)).then(
            (reply) => {
                if (isClient) this.#owed -= 1;
                this.#answeredAt = performance.now();
                // An answer that an outage has delayed does not measure the round trip.
                const took = this.#answeredAt - sentAt;
                if (took < IDLE_MS && command.copies === 1) this.#roundTrip = took;
                // The other copy may have run first. Then a release finds no key, which the lock
                // would take for a sign of its loss.
                const isRepeated = command.copies > 1 && command.isRelease;
                command.resolve(isRepeated && `${reply}` === "0" ? [1] : reply);
                this.#end(command);
            },
            (error) => {
                if (isClient) this.#owed -= 1;
                if (command.route !== route) return this.#returnIfPossible();
                command.reject(error);
                this.#end(command);
                if (!isReadOnly(error)) return;
                if (route === this.#spare) this.#switchTo(undefined);
                void this.#open(command, () => true);
            },
        );
    }

    /** A repeated `SET NX` may find the key of its first copy. */
    async #repeat({ route, args }: Command): Promise<Reply> {
        const [name, key = "", token] = args;
        const reply = await this.#call(route, args);
        if (name !== "SET" || reply !== null) return reply;
        return (await this.#call(route, ["GET", key])) === token ? "OK" : null;
    }

    #end(command: Command): void {
        this.#pending.delete(command);
        if (this.#pending.size === 0) clearTimeout(this.#timer);
        this.#returnIfPossible();
    }

    /**
     * Switches back to the client's connection, but only while no command is pending: two
     * connections do not keep commands in order.
     */
    #returnIfPossible(): void {
        if (this.#spare && this.#owed + this.#pending.size === 0 && !this.#isNeeded())
            this.#switchTo(undefined);
    }

    /** Looks whether anything has arrived after `ms`, and again as long as commands are pending. */
    #checkAfter(ms: number, since = performance.now()): void {
        const route = this.#spare ?? this.#client;
        const [stream, bytesRead] = [route.stream, route.stream?.bytesRead];
        const isSilent = (): boolean =>
            bytesRead !== undefined && route.stream === stream && stream.bytesRead === bytesRead;
        if (!this.#spare) this.#silentSince = since;
        const seemsDead = (): boolean =>
            isSilent() && (this.#spare || !this.#waitsForApplication());
        this.#timer = wakeAfter(ms, () => {
            this.#checkAfter(IDLE_MS, isSilent() ? since : undefined);
            const ofLock = [...this.#pending].find((command) => noncesOf(command).length > 0);
            const [oldest] = this.#pending;
            void this.#open(ofLock ?? (oldest as Command), seemsDead);
        });
        inBackground(this.#timer);
    }

    /** Opens a spare connection, and uses it if that `isNeeded` both before and afterwards. */
    async #open({ args }: Command, isNeeded: () => boolean): Promise<void> {
        const [client, former, database] = [this.#client, this.#spare, this.#database()];
        const isDue = (): boolean =>
            client.status === "ready" &&
            this.#spare === former &&
            this.#database() === database &&
            isNeeded();
        // After a busy moment, timers fire before the answers that have arrived are read.
        await sleep(1);
        if (database === undefined || performance.now() < this.#openAt || !isDue()) return;
        this.#openAt = performance.now() + PROBE_MS;
        // Other versions and wrappers of ioredis may differ. They get no spare connection.
        const spare = await connect(client, database, firstKey(args) ?? "").catch(ignore);
        if (!spare) return;
        this.#openAt = performance.now() + IDLE_MS;
        if (!isDue()) return spare.disconnect();
        if (!former) this.#isNeeded = isNeeded;
        spare.once("close", () => this.#spare === spare && this.#switchTo(undefined));
        this.#switchTo(spare);
    }

    /** Moves the pending commands to a `spare` connection, or back to that of the client. */
    #switchTo(spare: Ioredis): void {
        this.#spare?.disconnect();
        this.#spare = spare;
        if (this.#owed === 0) this.#stuck.clear();
        const route = spare ?? this.#client;
        for (const command of [...this.#pending]) {
            if (command.route === route || command.database !== this.#database()) continue;
            if (command.route === this.#client)
                for (const nonce of noncesOf(command)) this.#stuck.set(nonce, "");
            this.#transmit(command, route);
        }
        clearTimeout(this.#timer);
        if (this.#pending.size > 0) this.#checkAfter(IDLE_MS);
    }
}

function isBatch({ args }: Command): boolean {
    return args[1] === BATCH;
}

/** The nonces of the locks that a command is about. Their tokens follow its keys. */
function noncesOf({ args }: Command): string[] {
    const values = args.slice(args[0]?.startsWith("EVAL") ? 3 + Number(args[2]) : 2);
    return values
        .filter((it) => it.length === TOKEN_DIGITS)
        .map((it) => it.slice(0, -DONE_MARK.length));
}

/** Opens a connection that ends with the client's. Rejects unless it may write to `key`. */
async function connect(client: Ioredis, db: number, key: string): Promise<Ioredis> {
    const spare = duplicateOf(client, {
        db,
        enableAutoPipelining: false,
        enableOfflineQueue: true,
        enableReadyCheck: false,
        reconnectOnError: null,
    });
    let hasFailed = false;
    const close = (): void => {
        hasFailed = true;
        client.off("close", close);
        if (spare.status !== "end") spare.disconnect();
    };
    const timer = wakeAfter(PROBE_MS, close);
    inBackground(timer);
    client.on("close", close);
    // After a `SELECT` that has failed, ioredis goes on in database 0.
    spare.on("error", close).once("end", close);
    // A write that is invalid, so it changes nothing. Unlike `PING`, it waits during `CLIENT PAUSE
    // WRITE` as the commands of locks do, and a replica refuses it.
    const answer = await spare.pexpire(key, "probe").catch(String);
    clearTimeout(timer);
    if (hasFailed || !/not an integer/.test(answer)) {
        close();
        throw new NodeError(answer);
    }
    spare.stream.unref();
    return spare;
}
