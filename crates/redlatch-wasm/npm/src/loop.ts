import { onAbort } from "./abort.js";
import { type Timer, inBackground, inForeground, wakeAfter } from "./clock.js";
import type { Context } from "./context.js";
import { type Core, decode, encode, hex, textOf } from "./core.js";
import { Vote as Answer, EventKind, Input, Op, READER_DIGIT, Setting, Shape } from "./shared.js";
import {
    type AcquireError,
    AtRiskError,
    ContendedError,
    DeadlineExceededError,
    InvalidRequestError,
    LostError,
    NoQuorumError,
    type NodeError,
    QuarantinedError,
    TooLateError,
    UnconfirmedError,
    type Vote,
    check,
    nodeError,
    overdue,
    unexpected,
} from "./error.js";
import { type EventName, publish, warn } from "./events.js";
import { register } from "./lists.js";
import { READERS, type Sighting, look, nameAll, understood } from "./look.js";
import type { Reply, Signal } from "./node.js";
import type { Settings } from "./options.js";
import { hasIsolatedRequests } from "./runtime.js";
import type { Peer } from "./scripts.js";

/** What one lock is about. @internal */
export interface LoopOptions {
    readonly resources: readonly string[];
    /**
     * Rejects an acquire only after the nodes that had accepted it have released it, or did not
     * answer in time.
     */
    readonly cleansUpFirst: boolean;
    readonly waitUntil: ((work: Promise<void>) => void) | undefined;
    readonly observer: VoteObserver | undefined;
}

/** A lease that ends after `remaining` ms. @internal */
export interface Adopted {
    readonly token: string;
    readonly remaining: number;
    readonly fence?: number;
    /** For each node, the answer that the first command waits for. */
    readonly after?: readonly Promise<unknown>[];
}

/** Follows how each node votes, for statistics. @internal */
export interface VoteObserver {
    /** Commands are sent together. The result records the votes of their nodes. */
    onSent(op: Op): VoteRecorder | undefined;
}

/** @internal */
export interface VoteRecorder {
    asked(node: number): void;
    vote(node: number, vote: Answer, error: NodeError | undefined): void;
    /** The others did not answer in time. */
    end(): void;
}

/** Commands that are sent together. */
class Round {
    readonly op: Op;
    readonly recorder: VoteRecorder | undefined;
    /**
     * What transports are given. The deadline is waited for only if one looks at the signal: not
     * every transport does.
     */
    readonly options: { readonly signal: Signal };
    readonly #timeout: number;
    #controller: AbortController | undefined;
    #timer: Timer | undefined;
    #pending = 0;

    constructor(op: Op, timeout: number, recorder: VoteRecorder | undefined) {
        this.op = op;
        this.#timeout = timeout;
        this.recorder = recorder;
        const round = this;
        this.options = {
            get signal() {
                round.#controller ??= new AbortController();
                round.#start();
                return round.#controller.signal as Signal;
            },
        };
        if (recorder !== undefined) this.#start();
    }

    asked(node: number): void {
        this.#pending += 1;
        this.recorder?.asked(node);
    }

    answered(node: number, vote: Answer, error: NodeError | undefined): void {
        this.#pending -= 1;
        if (this.#pending === 0) clearTimeout(this.#timer);
        this.recorder?.vote(node, vote, error);
    }

    #start(): void {
        if (this.#timer !== undefined) return;
        this.#timer = wakeAfter(this.#timeout, () => {
            this.#controller?.abort(overdue());
            this.recorder?.end();
        });
        inBackground(this.#timer);
    }
}

/** Whether a node would answer the same again. @internal */
export function isDenied(core: Core, { code, message }: NodeError): boolean {
    return core.is_denied(encode(`${code} ${message}`));
}

function isOverdue({ error }: Vote): boolean {
    return error?.code === "ETIMEDOUT";
}

/** The longest delay between two attempts, by default. */
const MOMENT_MS = 200;

/** When the timer of each lock is due, in runtimes where it may never fire. */
const timers = new Map<LockLoop, number>();
/** A timer that is overdue by this much has ended with its request. */
const OVERDUE_MS = 60_000;
/** How many of them each new lock looks at, in turn. */
const MAX_CHECKS = 8;

interface SentRelease {
    readonly args: string[];
    readonly reply: Promise<Reply>;
    /** Those of the node at that time. */
    readonly retries: number;
}

interface Promised {
    resolve(): void;
    reject(error: unknown): void;
}

/**
 * One lock: the promises that the application waits for, and what the driver in the wasm module
 * calls. @internal
 */
export class LockLoop {
    /** 0 if the lock has none. */
    fence = 0;
    token = "";
    /** Without a look at the clock. */
    isHeld = false;
    readonly ttl: number;
    /** For each node, the answer to its latest command. */
    readonly latest: Promise<unknown>[] = [];
    #after: (Promise<unknown> | undefined)[] = [];
    readonly #context: Context;
    readonly #options: LoopOptions;
    readonly #isRenewed: boolean;
    /** The number of the lock in the module, until nothing is left to be done. */
    #lock: number | undefined;
    #isAtRisk = false;
    #isContended = false;
    #isBackground = false;
    /** Whether `waitUntil` has got the rest of this lock's work. */
    #isKeptAlive = false;
    #stopWatching: (() => void) | undefined;
    #loss: LostError | undefined;
    /** The arguments of the latest command. Those of one round are equal, and given once. */
    #args: string[] = [];
    #round: Round | undefined;
    /** For each node that keeps the order, its latest command, if that is a release. */
    readonly #releases: (SentRelease | undefined)[] = [];
    /** The nonce, if the lock may wait in the queues of the nodes. */
    #waiter = "";
    #afterHold: (() => void) | undefined;
    /** What the nodes said to what the next event is about. */
    #votes: Vote[] = [];
    #acquiring: Promised | undefined;
    #extensions: Promised[] = [];
    #releasing: Promised | undefined;
    #release: Promise<void> | undefined;
    #onCleanedUp: (() => void) | undefined;
    #onLost: ((loss: LostError) => void)[] = [];
    #onSettled: (() => void)[] = [];
    #timer: Timer | undefined;

    constructor(
        context: Context,
        settings: Settings,
        names: readonly string[],
        options: LoopOptions,
    ) {
        this.#context = context;
        this.#options = options;
        this.ttl = settings[Setting.Ttl] ?? 0;
        this.#isRenewed = settings[Setting.MaxHold] !== undefined;
        let checks = MAX_CHECKS;
        for (const [loop, due] of timers) {
            if (checks-- === 0) break;
            timers.delete(loop);
            if (!loop.#forgetIfAbandoned(Date.now() - due)) timers.set(loop, due);
        }
        // Holes become NaN.
        const list = Float64Array.from(Object.assign([], settings));
        nameAll(context, names);
        const lock = context.core.open(this, list);
        if (lock < 0) check(-lock, this.#args[0]);
        this.#lock = lock;
    }

    /**
     * Acquires the lock. When it rejects, nothing is held. With `since`, it waits in the queues as
     * one that came then.
     */
    acquire(fence: boolean, signal: Signal | undefined, since?: number): Promise<void> {
        const { core, id, notifications } = this.#context;
        return new Promise((resolve, reject) => {
            let forget = (): void => {};
            const done = (): void => {
                forget();
                notifications.remove(this.#waiter);
            };
            this.#acquiring = {
                resolve: () => (done(), resolve()),
                // Without an error, it was the application that gave up.
                reject: (error) => (done(), reject(error ?? signal?.reason)),
            };
            try {
                if (signal?.aborted) throw signal.reason;
                const nonce = crypto.getRandomValues(new Uint8Array(16));
                nonce.set(id);
                forget = onAbort(signal, () => this.#input(Input.Release));
                check(core.acquire(this.#lock as number, nonce, fence));
                this.#outliveCaller(signal);
                if (since === undefined || this.#lock === undefined) return;
                if (core.queue(this.#lock, this.#context.clock.performance() - since))
                    this.#waiter = hex(nonce);
                this.listen();
            } catch (error) {
                done();
                this.detach();
                reject(error);
            }
        });
    }

    listen(): void {
        this.#input(Input.Listen, this.#context.notifications.subscribed);
    }

    notify(node: number): void {
        this.#input(Input.Notify, node);
    }

    /** Calls back when the lock is released, or has been held for a moment. */
    afterHold(callback: () => void): void {
        const timer = wakeAfter(MOMENT_MS, callback);
        this.#afterHold = () => {
            clearTimeout(timer);
            callback();
        };
    }

    /** Takes over a lease. */
    adopt({ token, remaining, fence = 0, after = [] }: Adopted, signal: Signal | undefined): void {
        this.token = token;
        this.fence = fence;
        this.#after = [...after];
        this.#hold();
        const found = this.#context.core.adopt(this.#lock as number, encode(token), remaining);
        if (found !== 0) this.detach();
        check(found);
        this.#outliveCaller(signal);
    }

    get hasQueue(): boolean {
        return this.#waiter !== "";
    }

    get isAtRisk(): boolean {
        return this.remaining() > 0 && this.#isAtRisk;
    }

    get loss(): LostError | undefined {
        this.remaining();
        return this.#loss;
    }

    /**
     * For how long the lock is held; finds out if it no longer is. Once it returned 0, it never
     * returns more.
     */
    remaining(): number {
        return this.isHeld ? this.#context.core.remaining(this.#lock as number) : 0;
    }

    /** Resolves when the lock is lost; never, if it is released before. */
    lost(): Promise<LostError> {
        return new Promise((resolve) => this.onLost(resolve));
    }

    /** Calls back as soon as the loss is known. */
    onLost(listener: (loss: LostError) => void): void {
        const { loss } = this;
        if (loss !== undefined) return listener(loss);
        this.#onLost.push(listener);
        this.#stay();
    }

    /** Resolves when nothing is left to be done. */
    settled(): Promise<void> {
        if (this.#lock === undefined) return Promise.resolve();
        return new Promise((resolve) => {
            this.#onSettled.push(resolve);
            this.#stay();
        });
    }

    extend(): Promise<void> {
        return new Promise((resolve, reject) => {
            if (this.remaining() === 0) return reject(this.notHeld());
            this.#extensions.push({ resolve, reject });
            this.#input(Input.Extend);
        });
    }

    /** Releases the lock; further calls return the same promise. */
    release(): Promise<void> {
        this.#release ??= new Promise((resolve, reject) => {
            if (this.remaining() === 0) return reject(this.notHeld());
            this.isHeld = false;
            this.#releasing = { resolve, reject };
            this.#rejectExtensions(this.notHeld());
            this.#input(Input.Release);
        });
        return this.#release;
    }

    /** Stops, and leaves the keys to the loop that takes the lease over. */
    detach(): void {
        this.isHeld = false;
        this.#rejectExtensions(this.notHeld());
        this.#input(Input.Detach);
    }

    /**
     * Asks the nodes whether they have the lock, and so reads a clock that stands still between
     * I/O.
     */
    async check(names: readonly string[], nodeTimeout: number): Promise<number> {
        if (this.remaining() === 0) throw this.notHeld();
        const { nodes } = this.#context;
        const majority = Math.floor(nodes.length / 2) + 1;
        const token = this.token[32] === READER_DIGIT ? READERS : this.token;
        const isGone = (answers: readonly Sighting[]): boolean =>
            answers.filter(({ holder }) => holder !== token).length > nodes.length - majority;
        const answers = await look(this.#context, names, nodeTimeout, (all) => {
            const answers = understood(all);
            const ours = answers.filter(({ holder }) => holder === token).length;
            return ours >= majority || isGone(answers);
        });
        if (isGone(understood(answers)) && this.remaining() > 0) {
            this.#loss = new LostError(
                this.#names(),
                nodes.map(({ name }, index) => holderVote(name, answers[index], token)),
                "gone",
            );
            this.#input(Input.Lose);
        }
        const remaining = this.remaining();
        // The application would wait for a loss that never comes.
        if (remaining === 0 && this.#loss === undefined) throw this.notHeld();
        return remaining;
    }

    #hold(): void {
        this.isHeld = true;
        for (const name of this.#options.resources) this.#context.latestGrants.set(name, this);
    }

    /** The module has nothing of this lock any more. */
    #close(): void {
        const { latestGrants } = this.#context;
        this.#lock = undefined;
        for (const name of this.#options.resources)
            if (latestGrants.get(name) === this) latestGrants.delete(name);
    }

    #input(input: Input, number = 0): void {
        if (this.#lock !== undefined) this.#context.core.input(this.#lock, input, number);
    }

    /** Why the lock cannot be used any more. */
    notHeld(): Error {
        return this.#loss ?? new InvalidRequestError(`the lock on ${this.#names()} was released`);
    }

    #names(): string {
        return this.#options.resources.map((name) => `\`${name}\``).join(", ");
    }

    #publish(event: EventName, more: object = {}): void {
        const { resources } = this.#options;
        publish(event, () => ({
            resources,
            ...(this.fence > 0 ? { fence: this.fence } : {}),
            ...more,
        }));
    }

    #rejectExtensions(error: Error): void {
        for (const extension of this.#extensions.splice(0)) extension.reject(error);
    }

    /** The application waits for nothing any more. */
    #enterBackground(): void {
        if (this.#isBackground) return;
        this.#isBackground = true;
        this.#afterHold?.();
        this.#keepAlive();
    }

    /**
     * Prepares for a caller that goes away, which cancels all that `waitUntil` has not got. A lock
     * that is not renewed may be left to expire on purpose, so it prolongs no request in advance.
     */
    #outliveCaller(signal: Signal | undefined): void {
        if (this.#options.waitUntil === undefined || this.#lock === undefined) return;
        if (this.#isRenewed) this.#keepAlive();
        else this.#stopWatching = onAbort(signal, () => this.#keepAlive());
    }

    #keepAlive(): void {
        const { waitUntil } = this.#options;
        this.#stopWatching?.();
        if (this.#isKeptAlive || waitUntil === undefined) return;
        this.#isKeptAlive = true;
        // Before the application goes on, and not in the midst of this: what it throws is its own.
        queueMicrotask(() => waitUntil(this.settled()));
    }

    /**
     * Frees the memory of a lock whose request has ended. It sends nothing and settles no promise,
     * because this runs in another request.
     */
    #forgetIfAbandoned(overdue: number): boolean {
        // A later request may still extend or release a lock that is held.
        if (overdue < OVERDUE_MS + (this.isHeld ? this.ttl : 0)) return false;
        if (this.isHeld) this.#loss = new LostError(this.#names(), [], "expired");
        this.#input(Input.Forget);
        this.isHeld = false;
        this.#close();
        return true;
    }

    /**
     * Keeps the process for what is going to happen, if somebody waits for it. That a lease ends is
     * no reason.
     */
    #stay(): void {
        if (this.#timer === undefined) return;
        const isAwaited = this.isHeld
            ? this.#isRenewed || this.#extensions.length > 0 || this.#onLost.length > 0
            : !this.#isBackground;
        (isAwaited || this.#onSettled.length > 0 ? inForeground : inBackground)(this.#timer);
    }

    // What follows is called by the driver.

    arg(text: Uint8Array, isFirst: boolean): void {
        if (isFirst) this.#args = [];
        this.#args.push(decode(text));
    }

    send(id: number, node: number, op: Op, timeout: number): void {
        const { core, nodes } = this.#context;
        // After a late timer, the releases of one attempt and the next attempt come together.
        if (this.#round?.op !== op)
            this.#round = new Round(op, timeout, this.#options.observer?.onSent(op));
        const round = this.#round;
        round.asked(node);
        const fail = (error: NodeError): void => {
            this.#releases[node] = undefined;
            this.#context.notifications.distrust(node);
            round.answered(node, Answer.Failed, error);
            if (this.#lock !== undefined) core.fail(this.#lock, id, error, isDenied(core, error));
        };
        // Where commands keep their order, a second release does nothing that the first does not.
        // And it could follow the application's QUIT, which fails then.
        const [target, args, latest] = [nodes[node] as Peer, this.#args, this.#releases[node]];
        const { retries } = target;
        const isRepeated = latest?.args === args && latest.retries === retries;
        const send = (): Promise<Reply> => target.send(args, round.options);
        const answer = isRepeated ? latest.reply : (this.#after[node]?.then(send, send) ?? send());
        this.#after[node] = undefined;
        this.latest[node] = answer;
        this.#releases[node] =
            target.isOrdered && op === Op.Release ? { args, reply: answer, retries } : undefined;
        answer.then(
            (reply) => {
                const numbers = numbersOf(reply);
                if (numbers === undefined) return fail(unexpected());
                const vote =
                    this.#lock === undefined ? Answer.Pending : core.reply(this.#lock, id, numbers);
                round.answered(node, vote, vote === Answer.Failed ? unexpected() : undefined);
            },
            (error: unknown) => fail(nodeError(error)),
        );
    }

    response(answer: Answer, remaining: number, error: NodeError | undefined): void {
        const peer = this.#context.nodes[this.#votes.length] as Peer;
        const node = peer.name;
        const time = remaining < 0 ? {} : { remaining };
        switch (answer) {
            case Answer.Accepted:
                this.#votes.push({ node, vote: "accepted" });
                break;
            case Answer.Rejected:
                this.#votes.push({ node, vote: "rejected", ...time });
                break;
            case Answer.Quarantined:
                this.#votes.push({ node, vote: "quarantined", ...time });
                break;
            case Answer.Failed:
                this.#votes.push({ node, vote: "failed", error: error ?? unexpected() });
                break;
            case Answer.Overdue:
                peer.overdue ??= overdue(peer.timeoutHint);
                this.#votes.push({ node, vote: "failed", error: peer.overdue });
                break;
            case Answer.Pending:
                this.#votes.push({ node, vote: "silent" });
                break;
        }
    }

    granted(fence: number, token: Uint8Array): void {
        this.#hold();
        this.fence = fence;
        this.token = decode(token);
        this.#publish("acquired");
        this.#register();
        this.#acquiring?.resolve();
    }

    event(kind: EventKind, time: number): void {
        const [names, votes] = [this.#names(), this.#votes];
        this.#votes = [];
        switch (kind) {
            case EventKind.Contended:
                if (this.#waiter && !this.#isContended) this.#wait();
                this.#register();
                return this.#noteContention();
            case EventKind.FailedContended: {
                this.#noteContention();
                const { latestGrants } = this.#context;
                const isOwn = this.#options.resources.some((it) => latestGrants.get(it)?.isHeld);
                return this.#failed(
                    new ContendedError(names, votes, time < 0 ? undefined : time, isOwn),
                );
            }
            case EventKind.FailedNoQuorum: {
                const needed = Math.floor(votes.length / 2) + 1;
                const hint = votes.some(isOverdue) ? "; distant ones need more `nodeTimeout`" : "";
                const text = `${names} cannot be locked: too few nodes accepted (${needed} of ${votes.length} needed${hint})`;
                return this.#failed(new NoQuorumError(text, votes));
            }
            case EventKind.FailedTooLate:
                return this.#failed(
                    new TooLateError(
                        `${names} was not locked in time; ask for a longer ttl`,
                        votes,
                    ),
                );
            case EventKind.FailedQuarantined:
                return this.#failed(new QuarantinedError(names, votes, time));
            case EventKind.FailedDeadline: {
                const silent = this.#context.nodes[votes.findIndex((it) => it.vote === "silent")];
                // If the lock was contended, the nodes do answer.
                const hint = !this.#isContended && silent?.timeoutHint;
                const text = `${names} was not locked: the wait ended before enough nodes answered`;
                return this.#failed(
                    new DeadlineExceededError(hint ? `${text} (${hint})` : text, votes),
                );
            }
            case EventKind.Cancelled:
                this.#onCleanedUp = () => this.#acquiring?.reject(undefined);
                return;
            case EventKind.Extended:
                this.#register();
                this.#isAtRisk = false;
                for (const extension of this.#extensions.splice(0)) extension.resolve();
                return;
            case EventKind.AtRisk:
                this.#isAtRisk = true;
                this.#publish("at-risk", { remaining: time });
                if (this.#extensions.length > 0)
                    this.#rejectExtensions(new AtRiskError(names, votes, time));
                return;
            case EventKind.LostExpired:
                return this.#lose("expired", votes);
            case EventKind.LostGone:
                return this.#lose("gone", votes);
            case EventKind.LostMaxHold:
                return this.#lose("maxHold", votes);
            case EventKind.Released:
                this.#publish("released");
                this.#enterBackground();
                return this.#releasing?.resolve();
            case EventKind.Unconfirmed:
                this.#publish("released");
                this.#enterBackground();
                return this.#releasing?.reject(new UnconfirmedError(names, votes, time));
        }
    }

    otherList(count: number, common: number): void {
        const nodes = this.#context.nodes.filter((_, index) => (common >> index) & 1);
        const text =
            `redlatch: a client with another list of nodes (${count} in all) has a lock of this client on ` +
            `${nodes.map(({ name }) => name).join(", ")}, so both could hold it. Give all clients of a lock ` +
            "the same nodes under the same addresses";
        // Not in the midst of the driver's work: the application may have replaced the function.
        queueMicrotask(() => warn(text));
    }

    wakeAfter(ms: number): void {
        clearTimeout(this.#timer);
        this.#timer = wakeAfter(ms, () => this.#input(Input.Wake));
        if (hasIsolatedRequests()) timers.set(this, Date.now() + ms);
    }

    /** Everything that follows from an input was done. */
    rest(isQuiet: boolean, isOver: boolean): void {
        this.#round = undefined;
        const done = this.#onCleanedUp;
        if (isQuiet && done !== undefined) {
            // Every node has answered, or did not in time.
            this.#onCleanedUp = undefined;
            this.#enterBackground();
            done();
        }
        if (!isOver) return this.#stay();
        this.#close();
        clearTimeout(this.#timer);
        timers.delete(this);
        this.#stopWatching?.();
        for (const listener of this.#onSettled.splice(0)) listener();
    }

    #register(): void {
        void register(this.#context, this.ttl, () => !this.#isBackground);
    }

    #wait(): void {
        const { notifications } = this.#context;
        notifications.add(this.#waiter, this);
        // They may have changed during the attempt.
        queueMicrotask(() => this.listen());
    }

    #noteContention(): void {
        if (!this.#isContended) this.#publish("contended");
        this.#isContended = true;
    }

    #failed(error: AcquireError): void {
        const done = (): void => this.#acquiring?.reject(error);
        const { cleansUpFirst, waitUntil } = this.#options;
        // A function may be frozen as soon as it has answered, before its requests are sent.
        const mayLeaveKeys =
            this.#context.isHttp &&
            waitUntil === undefined &&
            error.votes.some((vote) => vote.vote === "accepted" || isOverdue(vote));
        if (cleansUpFirst || mayLeaveKeys) {
            this.#onCleanedUp = done;
        } else {
            this.#enterBackground();
            done();
        }
    }

    #lose(why: LostError["loss"], votes: readonly Vote[]): void {
        this.isHeld = false;
        this.#enterBackground();
        // Only an extension that too few nodes accepted explains a loss.
        this.#loss ??= new LostError(this.#names(), this.#isAtRisk ? votes : [], why);
        this.#publish("lost", { loss: why });
        this.#rejectExtensions(this.#loss);
        this.#releasing?.reject(this.#loss);
        for (const listener of this.#onLost.splice(0)) listener(this.#loss);
    }
}

/**
 * The reply of a node as the module reads it; `undefined` if no command of ours has such a reply.
 */
function numbersOf(reply: unknown): number[] | undefined {
    if (reply === null) return [Shape.Nil];
    if (typeof reply === "string" || ArrayBuffer.isView(reply))
        return textOf(reply) === "OK" ? [Shape.Ok] : undefined;
    const items = Array.isArray(reply) ? reply : [reply];
    if (items.length > 8) return undefined;
    const numbers = items.map((item: unknown) => (typeof item === "bigint" ? Number(item) : item));
    if (!numbers.every(Number.isSafeInteger)) return undefined;
    return [Array.isArray(reply) ? Shape.Array : Shape.Int, ...(numbers as number[])];
}

function holderVote(node: string, answer: Sighting | undefined, token: string): Vote {
    if (answer === undefined) return { node, vote: "silent" };
    const { holder, error } = answer;
    if (error !== undefined) return { node, vote: "failed", error };
    return { node, vote: holder === token ? "accepted" : "rejected" };
}
