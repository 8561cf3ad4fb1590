import { ignore, onAbort } from "../base/abort.js";
import { expectRelease } from "#batch";
import { withHolder } from "../quorum/client-name.js";
import { systemTime } from "../base/clock.js";
import type { Context } from "../quorum/context.js";
import { createCore, decode, encodeAll, instantiate } from "../base/wasm.js";
import {
    ContendedError,
    InvalidRequestError,
    type NodeError,
    type Vote,
    OverloadedError,
    check,
    quoted,
    traced,
} from "../base/error.js";
import { Lines } from "../quorum/line.js";
import { checkServers } from "../quorum/lists.js";
import { Lock } from "../lock/lock.js";
import { type Sighting, agreement, contentOf, inspectNodes } from "../quorum/inspect.js";
import { type Adopted, LockLoop } from "../lock/loop.js";
import { Attempts } from "../lock/attempts.js";
import { keepAlive } from "../lock/lifetime.js";
import type { VoteObserver } from "../lock/round.js";
import { noQuorum } from "../quorum/votes.js";
import type { Node, Signal } from "../base/node.js";
import { type NamedNode, isIterable, listOf, named } from "../peers/list.js";
import { Notifications } from "../quorum/notify.js";
import {
    type ClientOptions,
    type JobOptions,
    type LockOptions,
    type Request,
    type Settings,
    defaultsOf,
    settingsOf,
    shown,
} from "../base/options.js";
import {
    PerInvocation,
    type Platform,
    hasIsolatedRequests,
    systemPlatform,
} from "../base/runtime.js";
import { peerOf } from "../peers/peer.js";
import { Window } from "../quorum/window.js";
import { ASK_TIMEOUT, Content, FREE, Link, OVERLOADED, Setting, WAIT } from "../base/constants.js";

/** The state of a lock on the nodes. */
export interface Inspection {
    /**
     * `free`: a majority has no key. `held`: a majority has the key of one client. `undecided`: the
     * lock is being acquired or released, or too few nodes answered.
     */
    readonly state: "free" | "held" | "undecided";
    /** Set if readers hold it. */
    readonly shared?: true;
    /** Set if the key only marks a `once` job as done. */
    readonly done?: true;
    /** Set if it was revoked, and has not expired yet. */
    readonly revoked?: true;
    /**
     * When the lock expires unless it is renewed, in ms from now. `Infinity` if it never expires.
     */
    readonly remaining?: number;
    /** The answer of each node, in the order of the nodes. */
    readonly nodes: readonly NodeSighting[];
}

/** The state of a lock on one node. */
export interface NodeSighting {
    readonly node: string;
    /** `unknown`: the node did not answer; see `error`. */
    readonly state: "free" | "taken" | "unknown";
    /** When the key expires, in ms from now. `Infinity` if it never expires. */
    readonly remaining?: number;
    /** The last fence that the node remembers. */
    readonly fence?: number;
    readonly error?: NodeError;
}

/** Work that needs a lock. */
export type Work<T> = (signal: Signal, lock: Lock) => Promise<T> | T;

/** @internal */
export interface Extras extends Request {
    /** The names to show in messages, if they differ from the locked names. */
    readonly label?: readonly string[];
    readonly cleansUpFirst?: boolean;
    readonly observer?: VoteObserver;
    /** Whether the recipe has made an attempt before, and so does not wait behind new calls. */
    readonly isRetry?: boolean;
    /** Until when the call may wait for a slot, by the steady clock. */
    readonly beginBy?: number;
    /** How long the call waits for a slot during an outage, if that differs from its `wait`. */
    readonly maxOutage?: number;
    /** Called with the first attempt, and with the time of outage that has passed before it. */
    readonly onAttempt?: (outage: number) => void;
    /** The arrival of a call that has waited in its own line, by the steady clock. */
    readonly since?: number;
    readonly isInternal?: boolean;
}

/** @internal */
export type ModuleLoader = () => WebAssembly.Module | Promise<WebAssembly.Module>;

/** The base class of the client, shared by the builds for all runtimes. */
export class Client {
    /** Set in the test double, which knows which resources are not worth a wait. @internal */
    declare readonly fake?: { isHopeless(names: readonly string[]): boolean };
    readonly #nodes: readonly NamedNode[];
    readonly #isHttp: boolean;
    readonly #options: ClientOptions;
    readonly #defaults: readonly [name: string, value: unknown][];
    readonly #loadModule: ModuleLoader;
    readonly #platform: Platform;
    readonly #lines = new Lines();
    #handOvers = 0;
    #context: Context | undefined;

    /** @internal */
    constructor(
        nodes: Iterable<Node>,
        options: ClientOptions,
        loadModule: ModuleLoader,
        platform = systemPlatform,
    ) {
        this.#defaults = defaultsOf(options);
        const list = listOf(nodes);
        this.#nodes = named(list);
        this.#isHttp = list.some((node) => node.isHttp);
        this.#options = options;
        this.#loadModule = loadModule;
        this.#platform = platform;
    }

    /**
     * Acquires a lock on one resource, or on several together, for `ttl` ms. Waits if another
     * client holds it. Several resources must be in one Redis Cluster slot: give their names the
     * same hash tag, as in `{order:7}:stock`.
     *
     * Rejects with an `AcquireError`, an `InvalidRequestError`, or the reason of the signal.
     */
    acquire(
        resources: string | readonly string[],
        ttl: number,
        options: LockOptions = {},
    ): Promise<Lock> {
        return traced(this.acquireLock(resources, ttl, this.withDefaults(options), {}));
    }

    /** Acquires the lock if it is free. Does not wait. */
    tryAcquire(
        resources: string | readonly string[],
        ttl: number,
        options: LockOptions = {},
    ): Promise<Lock> {
        return traced(
            this.acquireLock(resources, ttl, this.withDefaults(options), { isSingleAttempt: true }),
        );
    }

    /**
     * Acquires the lock, runs `work`, and releases the lock. Renews the lock while `work` runs, for
     * up to an hour (`renewUpTo`).
     *
     * If the lock is lost, the signal that `work` gets aborts before another client can have the
     * lock. When `work` has ended, this rejects with the `LostError`, unless `work` threw another
     * error.
     */
    async using<T>(
        resources: string | readonly string[],
        ttl: number,
        ...rest: [work: Work<T>] | [options: LockOptions | undefined, work: Work<T>]
    ): Promise<T> {
        const [given, work] = workOf<T>("using", rest);
        const options = this.withDefaults(given);
        const lock = await traced(this.acquireLock(resources, ttl, options, { isRenewed: true }));
        return this.workAndRelease(lock, options, work);
    }

    /** Fills in a call's unset options from the client's defaults. @internal */
    withDefaults<Options extends LockOptions>(options: Options): Options {
        if (this.#defaults.length === 0) return options;
        const all = { ...options } as Record<string, unknown>;
        // A default number of attempts would cut short the wait that a call asks for.
        const skipped = options.wait === undefined ? undefined : "maxAttempts";
        for (const [name, value] of this.#defaults) if (name !== skipped) all[name] ??= value;
        return all as Options;
    }

    /** @internal */
    async workAndRelease<T>(lock: Lock, options: LockOptions, work: Work<T>): Promise<T> {
        let output: T;
        try {
            output = await this.work(lock, options.signal, work);
        } finally {
            expectRelease(lock, options);
            // An unconfirmed release does not change the result of the work.
            await finish(lock.loop.release(), options);
        }
        // The release may be what finds the loss.
        if (lock.loss) throw lock.loss;
        return output;
    }

    /** Does `work`, whose signal aborts when the lock is lost or `signal` aborts. @internal */
    async work<T>(lock: Lock, signal: Signal | undefined, work: Work<T>): Promise<T> {
        const controller = this.#platform.newController();
        const own = controller.signal;
        const done = onAbort(signal, () => controller.abort(signal?.reason));
        if (signal?.aborted) controller.abort(signal.reason);
        lock.onLost((loss) => controller.abort(loss));
        // A process that was paused beyond the lease may read the signal before any timer fires.
        // Use the signal's own prototype, because the global class may differ, as in the edge
        // runtime of Next.js.
        const prototype: object = Object.getPrototypeOf(own);
        Object.defineProperty(own, "aborted", {
            get: () => Reflect.get(prototype, "aborted", (lock.remaining(), own)),
        });
        try {
            const output = await work(own as Signal, lock);
            // The work may have blocked the thread, so that no timer could fire.
            const { loss } = lock;
            if (loss) throw loss;
            return output;
        } finally {
            done();
        }
    }

    /**
     * Asks all nodes for the state of a lock. Use it for monitoring: the answer may be outdated.
     */
    async inspect(resources: string | readonly string[]): Promise<Inspection> {
        const context = await this.ready();
        const answers = await inspectNodes(
            context,
            namesOf(resources),
            ASK_TIMEOUT,
            undefined,
            true,
        );
        const nodes = context.nodes.map(({ name }, index) => sighted(name, answers[index]));
        const node = agreement(context, answers);
        const agreed = answers[node];
        if (!agreed) return { state: node === FREE ? "free" : "undecided", nodes };
        const flag = FLAGS[contentOf(context, agreed)];
        const { remaining = Infinity } = agreed;
        return { state: "held", ...(flag && { [flag]: true }), remaining, nodes };
    }

    /** @internal */
    async acquireLock(
        resources: string | readonly string[],
        ttl: number,
        options: LockOptions,
        extras: Extras,
    ): Promise<Lock> {
        const names = namesOf(resources);
        try {
            return new Lock(names, await this.acquireLoop(names, ttl, options, extras), options);
        } catch (error) {
            // Looking up the holder's name costs time and requests, so do it only for a call that
            // has waited, and never over HTTP.
            const hasWaited =
                options.wait !== 0 && options.maxAttempts !== 1 && !extras.isSingleAttempt;
            if (!(error instanceof ContendedError) || !hasWaited || extras.isRetry || this.#isHttp)
                throw error;
            throw await withHolder(await this.ready(), names, error);
        }
    }

    /** Acquires a lock, without its handle. @internal */
    async acquireLoop(
        names: readonly string[],
        ttl: number,
        options: LockOptions,
        extras: Extras,
    ): Promise<LockLoop> {
        const context = this.#context ?? (await this.ready());
        const settings = settingsOf(ttl, this.#isHttp, extras, this.#options, options);
        const { fence, signal, maxAttempts, shared } = options;
        const { clock } = context;
        const since = extras.since ?? clock.performance();
        const key = names.join("\0");
        let wait = settings[Setting.Wait] ?? WAIT;
        const canWait = wait > 0 && !hasIsolatedRequests();
        const patience = timeOfAttempts(context, names, settings, options);
        const windows = extras.isRetry ? context.retryWindow : context.firstWindow;
        // Even with a free slot, this lets the application start its other calls before the clock
        // of this one runs.
        let admission = await windows.current.enter(
            extras.maxOutage ?? Math.min(wait, patience),
            extras.beginBy,
            signal,
        );
        // Readers and calls with `maxAttempts` skip the local line and ask the nodes directly.
        const skipsLine = maxAttempts || shared || extras.since !== undefined;
        let isFirst = canWait && !skipsLine && admission.window !== undefined;
        if (isFirst && !this.#lines.tryEnter(key)) {
            admission.window?.leave();
            // Refuses an invalid call before the wait.
            validate(context, names, settings);
            const enteredAt = clock.performance() - admission.outage;
            isFirst = await this.#lines.enter(key, wait - admission.outage, signal);
            wait -= clock.performance() - enteredAt;
            admission = await context.retryWindow.current.enter(wait, undefined, signal);
        }
        const { window, outage, votes } = admission;
        const attempts = window && new Attempts(context, window, Math.min(wait, patience) - outage);
        let loop: LockLoop | undefined;
        try {
            if (!attempts)
                throw signal?.aborted
                    ? signal.reason
                    : notAdmitted(context, extras.label ?? names, votes);
            if (needsServerCheck(context))
                await checkServers(context, validate(context, names, settings));
            settings[Setting.Wait] = Math.max(wait - outage, 0);
            loop = openLoop(context, names, settings, options, extras);
            try {
                const hasFence = fence !== false && !this.#options.plain;
                const acquired = loop.acquire(
                    attempts,
                    hasFence,
                    signal,
                    canWait ? since : undefined,
                );
                extras.onAttempt?.(outage);
                await acquired;
            } finally {
                // Also after a failure: with `plain`, a server that is listed twice rejects once.
                if (needsServerCheck(context))
                    await checkServers(context, validate(context, names, settings));
            }
        } catch (error) {
            attempts?.end();
            if (loop?.remaining()) await loop.release().catch(ignore);
            if (isFirst) this.#lines.leave(key);
            throw error;
        }
        if (isFirst) this.#leaveLine(key, loop);
        return loop;
    }

    /**
     * Lets the next local call proceed. If the lock has queues on the nodes, that call joins them
     * immediately. Otherwise it waits for the release, except on every eighth handover, so that
     * other clients have a chance to find the lock free.
     */
    #leaveLine(key: string, loop: LockLoop): void {
        const lines = this.#lines;
        if (loop.hasQueue || !lines.hasMore(key) || ++this.#handOvers % 8 === 0) lines.leave(key);
        else loop.afterHold(() => lines.leave(key));
    }

    /** Takes over a lease. @internal */
    adoptLoop(
        context: Context,
        names: readonly string[],
        ttl: number,
        options: LockOptions,
        lease: Adopted,
        extras: Extras,
    ): LockLoop {
        const settings = settingsOf(
            ttl,
            this.#isHttp,
            { ...extras, isAdopted: true },
            this.#options,
            options,
        );
        const loop = openLoop(context, names, settings, options, extras);
        loop.adopt(lease, options.signal);
        return loop;
    }

    /**
     * Loads the module at the first use: at global scope, workers may not wait for
     * anything. @internal
     */
    async ready(): Promise<Context> {
        if (!this.#context) instantiate(await this.#loadModule());
        // Another call may have got here first.
        if (!this.#context) {
            const {
                restartGuard,
                plain,
                acceptOtherNodes,
                keyPrefix = "",
                clock = systemTime,
            } = this.#options;
            const nodes = this.#nodes;
            const core = createCore(clock, nodes.length);
            const id = this.#platform.random(8);
            const addresses = nodes.flatMap(({ address }) => address || []);
            if (!acceptOtherNodes) {
                const view = new DataView(id.buffer);
                const marked = core.set_node_list(
                    encodeAll(addresses),
                    this.#isHttp,
                    view.getUint32(0),
                );
                view.setUint32(0, marked);
            }
            const sharesRequests = nodes.every((node) => !node.isHttp || node.sharesRequests);
            const ofHttp = sharesRequests ? Link.Pipelines : Link.Requests;
            const link = this.#isHttp ? ofHttp : Link.Sockets;
            const newWindow = (): Window => new Window(clock, core, link);
            this.#context = {
                // If each request creates a client, registering would cost every request two
                // rounds.
                registers: !(acceptOtherNodes || this.#isHttp || hasIsolatedRequests()),
                hasTwins: !acceptOtherNodes && new Set(addresses).size < addresses.length,
                restartGuard: restartGuard ?? 0,
                recoverAfter: this.#options.recoverAfter,
                idleCores: [],
                lines: this.#lines,
                isPlain: plain,
                latestGrants: new Map(),
                clock,
                platform: this.#platform,
                notifications: new Notifications(nodes),
                core,
                nodes: nodes.map((node) => peerOf(core, node)),
                isHttp: this.#isHttp,
                link,
                firstWindow: new PerInvocation(newWindow),
                retryWindow: new PerInvocation(newWindow),
                keyPrefix,
                id,
            };
        }
        return this.#context;
    }
}

function openLoop(
    context: Context,
    names: readonly string[],
    settings: Settings,
    { waitUntil }: LockOptions,
    { label = names, cleansUpFirst = false, isInternal = false, observer }: Extras,
): LockLoop {
    return new LockLoop(context, settings, names, {
        resources: label,
        cleansUpFirst,
        isInternal,
        waitUntil,
        observer,
    });
}

/** Throws if the module would refuse this lock. Returns its node timeout. */
function validate(
    { core, keyPrefix }: Context,
    names: readonly string[],
    settings: Settings,
): number {
    let reason: string | undefined;
    const arg = (text: Uint8Array): string => (reason = decode(text));
    const timeout = core.validate({ arg }, encodeAll(names, keyPrefix), settings);
    if (timeout < 0) check(-timeout, reason);
    return timeout;
}

/** How long the attempts of a call take during an outage, if it limits them. */
function timeOfAttempts(
    context: Context,
    names: readonly string[],
    settings: Settings,
    { maxAttempts, retryDelay, nodeTimeout }: LockOptions,
): number {
    if (maxAttempts === 1) return 0;
    if (!maxAttempts || !retryDelay) return Infinity;
    return maxAttempts * ((nodeTimeout ?? validate(context, names, settings)) + retryDelay[1]);
}

/** The error of a call that got no slot. It has `votes` if the reason is an outage. */
function notAdmitted(
    { core }: Context,
    names: readonly string[],
    votes: readonly Vote[] | undefined,
): Error {
    if (votes) return noQuorum(core, quoted(names), votes);
    return new OverloadedError(`${quoted(names)} was not locked: ${OVERLOADED}`);
}

const FLAGS: { readonly [content: number]: keyof Inspection } = {
    [Content.Readers]: "shared",
    [Content.Done]: "done",
    [Content.Revoked]: "revoked",
};

/**
 * Waits for the last step of a call, unless the caller has asked not to. Resolves to its error if
 * it has one. @internal
 */
export function finish(step: Promise<unknown>, options: LockOptions): Promise<unknown> {
    const done = step.then(ignore, (error: unknown) => error);
    return options.releaseInBackground && keepAlive(options.waitUntil, done.then(ignore))
        ? Promise.resolve()
        : done;
}

function needsServerCheck({ core, nodes, hasTwins }: Context): boolean {
    return hasTwins || (nodes.length > 1 && core.needs_server_check());
}

function sighted(node: string, answer: Sighting | undefined): NodeSighting {
    const { holder, remaining = Infinity, fence, error } = answer ?? {};
    if (holder === undefined) return { node, state: "unknown", ...(error && { error }) };
    const known = fence === undefined ? {} : { fence };
    return holder === null
        ? { node, state: "free", ...known }
        : { node, state: "taken", remaining, ...known };
}

/** Splits the arguments of a function whose options may be left out. @internal */
export function workOf<T>(what: string, rest: readonly unknown[]): [JobOptions, Work<T>] {
    const work = rest.at(-1);
    if (typeof work !== "function")
        throw new InvalidRequestError(`\`${what}\` needs a function as its last argument`);
    return [
        (rest.length > 1 ? (rest[0] as LockOptions | undefined) : undefined) ?? {},
        work as Work<T>,
    ];
}

/** The names of resources: one text, or a list of texts. @internal */
export function namesOf(resources: string | Iterable<string>): readonly string[] {
    const names =
        typeof resources === "string" ? [resources] : isIterable(resources) ? [...resources] : [];
    if (names.length === 0) throw new InvalidRequestError("name at least one resource");
    for (const name of names) {
        // Half a surrogate pair would become the same key as another half.
        if (typeof name !== "string" || /\p{Surrogate}/u.test(name)) {
            throw new InvalidRequestError(
                `the name of a resource must be a well-formed string, and is ${shown(name)}`,
            );
        }
    }
    return names;
}
