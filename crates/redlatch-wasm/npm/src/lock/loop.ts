// The state of one lock as the application sees it. The module decides, and `loop/` has the parts
// that send its commands and explain its results.
import { onAbort } from "../base/abort.js";
import { type Timer, inBackground, inForeground, wakeAfter } from "../base/clock.js";
import type { Context } from "../quorum/context.js";
import { decode, encode, encodeAll, hex } from "../base/wasm.js";
import {
    type AcquireError,
    AtRiskError,
    ContendedError,
    InvalidRequestError,
    LostError,
    type NodeError,
    QuarantinedError,
    TooLateError,
    UnconfirmedError,
    type Vote,
    check,
    quoted,
} from "../base/error.js";
import { type EventName, publish } from "../base/events.js";
import { register } from "../quorum/lists.js";
import { forgetAbandoned, unwatchTimer, watchTimer } from "./abandoned.js";
import type { Attempts } from "./attempts.js";
import { proofOfLoss } from "./check.js";
import { KeepAlive, keepAlive } from "./lifetime.js";
import type { Round, VoteObserver } from "./round.js";
import { Sender } from "./sender.js";
import {
    deadlineExceeded,
    isOutage,
    mayHaveKey,
    noQuorum,
    voteOf,
    warnOfOtherList,
} from "../quorum/votes.js";
import type { Signal } from "../base/node.js";
import { type Settings, number } from "../base/options.js";
import type { Peer } from "../peers/peer.js";
import {
    ABOVE_GUARD,
    type Vote as Answer,
    EventKind,
    FOREIGN_HOLDER,
    Input,
    MAX_RETRY_DELAY,
    Op,
    RECORD_HOLDER,
    Setting,
} from "../base/constants.js";

/** The options of one lock's event loop. @internal */
export interface LoopOptions {
    readonly resources: readonly string[];
    /**
     * Rejects an acquire only after the nodes that had accepted it have released it, or did not
     * answer in time.
     */
    readonly cleansUpFirst: boolean;
    /** The application does not see the lock, so it publishes no events. */
    isInternal: boolean;
    readonly waitUntil: ((work: Promise<void>) => void) | undefined;
    readonly observer: VoteObserver | undefined;
}

/** A lease that ends after `remaining` ms. @internal */
export interface Adopted {
    readonly token: string;
    readonly remaining: number;
    readonly fence?: number;
    /** Whether another loop of this client has held it until now, and has published its grant. */
    readonly isContinued?: boolean;
    /** For each node, the answer that the first command waits for. */
    readonly after?: readonly Promise<unknown>[];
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
    /** Whether the lock was held when last checked. Reading this does not check the clock. */
    isHeld = false;
    readonly ttl: number;
    /** The longer of the ttl and the longest extension. */
    longestTtl: number;
    readonly #context: Context;
    readonly #options: LoopOptions;
    readonly #isRenewed: boolean;
    readonly #sender: Sender;
    /** Absent without `waitUntil`. */
    readonly #keepAlive: KeepAlive | undefined;
    #isAtRisk = false;
    #isContended = false;
    #isBackground = false;
    #loss: LostError | undefined;
    /** Set if the lock may wait in the queues of the nodes. */
    #nonce: Uint8Array | undefined;
    /** The digits of that nonce, once it waits. */
    #waiter = "";
    /** Absent for a lease that was taken over. */
    #attempts: Attempts | undefined;
    #afterHold: (() => void) | undefined;
    /** The nodes' responses, collected for the next event. */
    #votes: Vote[] = [];
    #acquiring: Promised | undefined;
    #extensions: Promised[] = [];
    #releasing: Promised | undefined;
    #release: Promise<void> | undefined;
    /** The first commands of the application's release. */
    #releaseRound: Round | undefined;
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
        this.ttl = this.longestTtl = settings[Setting.Ttl] ?? 0;
        this.#isRenewed = settings[Setting.MaxHold] !== undefined;
        this.#sender = new Sender(context, options.observer);
        const { waitUntil } = options;
        this.#keepAlive = waitUntil && new KeepAlive(() => keepAlive(waitUntil, this.settled()));
        forgetAbandoned();
        const lock = context.core.open(this, encodeAll(names, context.keyPrefix), settings);
        if (lock < 0) check(-lock, this.#sender.args[0]);
        this.#sender.lock = lock;
    }

    /**
     * Acquires the lock. If this rejects, nothing is held. With `since`, the call waits in the
     * nodes' queues with that arrival time.
     */
    acquire(
        attempts: Attempts,
        fence: boolean,
        signal: Signal | undefined,
        since?: number,
    ): Promise<void> {
        const { core, id, notifications, platform } = this.#context;
        this.#attempts = attempts;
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
                // A signal that has aborted already never calls its listeners.
                if (signal?.aborted) throw signal.reason;
                const nonce = platform.random(16);
                nonce.set(id);
                forget = onAbort(signal, () => this.#input(Input.Release));
                check(core.acquire(this.#sender.lock as number, nonce, fence));
                this.#outliveCaller(signal);
                if (since === undefined || this.#sender.lock === undefined) return;
                if (core.queue(this.#sender.lock, this.#context.clock.performance() - since))
                    this.#nonce = nonce;
                if (notifications.subscribed) this.listen();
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

    /** Calls back once, when the lock is released, or has been held for one retry delay. */
    afterHold(callback: () => void): void {
        this.#afterHold = () => {
            this.#afterHold = undefined;
            clearTimeout(timer);
            callback();
        };
        const timer = wakeAfter(MAX_RETRY_DELAY, this.#afterHold);
    }

    /** Takes over a lease. */
    adopt(
        { token, remaining, fence = 0, isContinued, after = [] }: Adopted,
        signal: Signal | undefined,
    ): void {
        this.token = token;
        this.fence = fence;
        this.#sender.after = [...after];
        // Before `adopt`, which reports the loss at once if the lease has ended.
        this.#hold();
        if (!isContinued) this.publish("acquired");
        const found = this.#context.core.adopt(
            this.#sender.lock as number,
            encode(token),
            remaining,
        );
        if (found !== 0) this.handOver();
        check(found);
        this.#outliveCaller(signal);
    }

    /** For each node, the answer to its latest command. */
    get latest(): readonly Promise<unknown>[] {
        return this.#sender.latest;
    }

    /** Makes a permit the application's. Over HTTP, it may send so many commands in all. */
    keep(maxCommands: number): void {
        if (this.#context.isHttp) this.#input(Input.Budget, maxCommands);
        if (!this.#options.isInternal) return;
        this.#options.isInternal = false;
        if (this.isHeld) this.publish("acquired");
    }

    get hasQueue(): boolean {
        return this.#nonce !== undefined;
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
        return this.isHeld ? this.#context.core.remaining(this.#sender.lock as number) : 0;
    }

    /** Resolves when the lock is lost; never, if it is released before. */
    lost(): Promise<LostError> {
        return new Promise((resolve) => this.onLost(resolve));
    }

    /** Calls back as soon as the loss is known. */
    onLost(listener: (loss: LostError) => void): void {
        // The lease may have ended before its timer has fired. The getter reads the clock.
        const { loss } = this;
        if (loss) return listener(loss);
        this.#onLost.push(listener);
        this.#stay();
    }

    /** Resolves when nothing is left to be done. */
    settled(): Promise<void> {
        if (this.#sender.lock === undefined) return Promise.resolve();
        return new Promise((resolve) => {
            this.#onSettled.push(resolve);
            this.#stay();
        });
    }

    extend(ms = this.ttl): Promise<void> {
        return new Promise((resolve, reject) => {
            const { core, restartGuard } = this.#context;
            const ttl = Math.ceil(number("the duration", ms, 1));
            if (restartGuard > 0 && ttl > Math.max(restartGuard, this.ttl))
                throw new InvalidRequestError(ABOVE_GUARD);
            // A lease that has ended must not come back, even if its timer has not fired yet.
            if (this.remaining() === 0) return reject(this.notHeld());
            this.#extensions.push({ resolve, reject });
            check(core.extend(this.#sender.lock as number, ttl));
            this.longestTtl = Math.max(this.longestTtl, ttl);
        });
    }

    /** Releases the lock; further calls return the same promise. */
    release(): Promise<void> {
        this.#release ??= new Promise((resolve, reject) => {
            if (this.remaining() === 0) return reject(this.notHeld());
            // Before the first release is sent: from then on, another client can get the lock.
            this.isHeld = false;
            this.#releasing = { resolve, reject };
            this.#rejectExtensions();
            this.#input(Input.Release);
        });
        return this.#release;
    }

    /** Stops, and leaves the keys to another client. */
    handOver(): void {
        this.detach();
        // The module may have found the loss just now.
        if (!this.#loss) this.publish("released");
    }

    /** Stops, and leaves the keys to the loop that takes the lease over. */
    detach(): void {
        this.isHeld = false;
        this.#isBackground = true;
        this.#rejectExtensions();
        this.#input(Input.Detach);
    }

    /**
     * Asks the nodes whether they have the lock, and so reads a clock that stands still between
     * I/O.
     */
    async check(names: readonly string[], nodeTimeout: number): Promise<number> {
        if (this.remaining() === 0) throw this.notHeld();
        const votes = await proofOfLoss(this.#context, names, this.token, nodeTimeout);
        // The key may be missing because the application released the lock during the check.
        if (votes && this.remaining() > 0) {
            this.#loss = new LostError(this.#names(), votes, "gone");
            this.#input(Input.Lose);
        }
        const remaining = this.remaining();
        // The application would wait for a loss that never comes.
        if (remaining === 0 && !this.#loss) throw this.notHeld();
        return remaining;
    }

    /**
     * Frees the memory of a lock whose request has ended. It sends nothing and settles no promise,
     * because this runs in another request.
     */
    forget(): void {
        if (this.isHeld || (this.#releasing && !this.#isBackground))
            this.publish("lost", { loss: "expired" });
        if (this.isHeld) this.#loss = new LostError(this.#names(), [], "expired");
        this.#input(Input.Forget);
        this.isHeld = false;
        this.#close();
    }

    #hold(): void {
        this.isHeld = true;
        for (const name of this.#options.resources) this.#context.latestGrants.set(name, this);
    }

    /** Drops the lock's state after the wasm module has closed the lock. */
    #close(): void {
        const { latestGrants } = this.#context;
        this.#sender.close();
        // The promises of a call that has waited keep this object until the next full collection.
        this.#releaseRound = undefined;
        this.#onLost = [];
        // A later lock on this resource may have been granted while this one cleaned up.
        for (const name of this.#options.resources)
            if (latestGrants.get(name) === this) latestGrants.delete(name);
    }

    #input(input: Input, number = 0): void {
        const { lock } = this.#sender;
        if (lock !== undefined) this.#context.core.input(lock, input, number);
    }

    /** Why the lock cannot be used any more. */
    notHeld(): Error {
        return this.#loss ?? new InvalidRequestError(`the lock on ${this.#names()} was released`);
    }

    #names(): string {
        return quoted(this.#options.resources);
    }

    publish(event: EventName, more: object = {}): void {
        const { resources, isInternal } = this.#options;
        if (isInternal) return;
        publish(event, () => ({
            resources,
            ...(this.fence > 0 && { fence: this.fence }),
            ...more,
        }));
    }

    /** Creates no error unless an extension is pending: its stack trace takes long. */
    #rejectExtensions(error?: Error): void {
        for (const extension of this.#extensions.splice(0))
            extension.reject((error ??= this.notHeld()));
    }

    /** Moves the remaining work to the background, once the application no longer waits for it. */
    #enterBackground(): void {
        if (this.#isBackground) return;
        this.#isBackground = true;
        this.#afterHold?.();
        this.#keepAlive?.start();
    }

    /**
     * Registers the lock with `waitUntil`, because the runtime cancels all other work when the
     * caller disconnects. A lock that is not renewed may be left to expire on purpose, so by
     * default it is not registered in advance.
     */
    #outliveCaller(signal: Signal | undefined): void {
        if (this.#sender.lock === undefined) return;
        if (this.#isRenewed) this.#keepAlive?.start();
        else this.#keepAlive?.watch(signal);
    }

    /** Whether the application waits for an event, other than the end of the lease. */
    get isAwaited(): boolean {
        const isBusy = this.isHeld
            ? this.#isRenewed || this.#extensions.length > 0 || this.#onLost.length > 0
            : !this.#isBackground;
        return isBusy || this.#onSettled.length > 0;
    }

    /** Keeps the process alive while the lock is awaited. */
    #stay(): void {
        if (this.#timer) (this.isAwaited ? inForeground : inBackground)(this.#timer);
    }

    // The wasm driver calls the methods below.

    arg(text: Uint8Array, isFirst: boolean): void {
        // A new array: a command that waits for its turn still refers to the old one.
        if (isFirst) this.#sender.args = [];
        // Many arguments are one digit, for which the decoder is slow.
        this.#sender.args.push(
            text.length === 1 ? String.fromCharCode(text[0] as number) : decode(text),
        );
    }

    send(id: number, node: number, op: Op, timeout: number): void {
        if (op === Op.Acquire) this.#attempts?.noteSent(timeout);
        this.#sender.send(id, node, op, timeout);
        if (this.#releasing) this.#releaseRound ??= this.#sender.round;
    }

    response(answer: Answer, remaining: number, error: NodeError | undefined): void {
        const peer = this.#context.nodes[this.#votes.length] as Peer;
        this.#votes.push(voteOf(peer, answer, remaining, error));
    }

    granted(fence: number, token: Uint8Array): void {
        this.#attempts?.noteVerdict();
        this.#attempts?.end();
        this.#attempts = undefined;
        this.#hold();
        this.fence = fence;
        this.token = decode(token);
        this.publish("acquired");
        this.#register();
        this.#acquiring?.resolve();
        this.#acquiring = undefined;
    }

    event(kind: EventKind, time: number): void {
        const names = this.#names();
        const votes = this.#votes;
        this.#votes = [];
        switch (kind) {
            case EventKind.Retrying:
                return this.#noteVerdict(votes);
            case EventKind.Contended:
                this.#attempts?.noteVerdict();
                if (this.#nonce && !this.#isContended) this.#wait(this.#nonce);
                this.#register();
                return this.#noteContention();
            case EventKind.FailedContended:
            case EventKind.FailedForeign:
            case EventKind.FailedRecord: {
                this.#noteContention();
                const { latestGrants } = this.#context;
                const isOwn = this.#options.resources.some((it) => latestGrants.get(it)?.isHeld);
                const holder =
                    kind === EventKind.FailedRecord
                        ? RECORD_HOLDER
                        : kind === EventKind.FailedForeign
                          ? FOREIGN_HOLDER
                          : undefined;
                return this.#failed(
                    new ContendedError(names, votes, time < 0 ? undefined : time, isOwn, holder),
                );
            }
            case EventKind.FailedNoQuorum:
                return this.#failed(noQuorum(this.#context.core, names, votes));
            case EventKind.FailedTooLate:
                return this.#failed(
                    new TooLateError(
                        `${names} was not locked in time; ask for a longer ttl`,
                        votes,
                    ),
                );
            case EventKind.FailedQuarantined:
                return this.#failed(new QuarantinedError(names, votes, time));
            case EventKind.FailedDeadline:
                return this.#failed(
                    deadlineExceeded(this.#context, names, votes, this.#isContended),
                );
            case EventKind.Cancelled:
                this.#attempts?.end();
                // Rejects only after the releases: the caller may exit, or ask for the lock again.
                this.#onCleanedUp = () => this.#acquiring?.reject(undefined);
                return;
            case EventKind.Extended:
                this.#register();
                this.#isAtRisk = false;
                for (const extension of this.#extensions.splice(0)) extension.resolve();
                return;
            case EventKind.AtRisk:
                this.#isAtRisk = true;
                this.publish("at-risk", { remaining: time });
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
                this.publish("released");
                this.#enterBackground();
                return this.#releasing?.resolve();
            case EventKind.Unconfirmed:
                this.publish("released");
                this.#enterBackground();
                return this.#confirmLate(votes, time);
        }
    }

    otherList(count: number, common: number): void {
        warnOfOtherList(this.#context, count, common);
    }

    wakeAfter(ms: number): void {
        clearTimeout(this.#timer);
        const wake = (): void => this.#input(Input.Wake);
        this.#timer = this.#context.platform.wakeAfter(ms, () =>
            this.#attempts ? this.#attempts.pace(wake) : wake(),
        );
        watchTimer(this, ms);
    }

    /** Runs after the driver has processed all commands and events of an input. */
    after_input(isQuiet: boolean, isOver: boolean): void {
        this.#sender.round = undefined;
        const done = this.#onCleanedUp;
        if (isQuiet && done) {
            // Every node has answered, or did not in time.
            this.#onCleanedUp = undefined;
            this.#enterBackground();
            done();
        }
        if (!isOver) return this.#stay();
        this.#close();
        clearTimeout(this.#timer);
        this.#timer = undefined;
        unwatchTimer(this);
        this.#keepAlive?.unwatch();
        for (const listener of this.#onSettled.splice(0)) listener();
    }

    #register(): void {
        void register(this.#context, this.ttl, () => !this.#isBackground);
    }

    #noteVerdict(votes: readonly Vote[]): void {
        this.#attempts?.noteVerdict(isOutage(this.#context.core, votes) ? votes : undefined);
    }

    #wait(nonce: Uint8Array): void {
        this.#waiter = hex(nonce);
        this.#context.notifications.add(this.#waiter, this);
        // The subscriptions may have changed during the attempt, when this lock was no waiter yet.
        // In a microtask, because the module is still reporting its event.
        queueMicrotask(() => this.listen());
    }

    #noteContention(): void {
        if (!this.#isContended) this.publish("contended");
        this.#isContended = true;
    }

    #failed(error: AcquireError): void {
        this.#noteVerdict(error.votes);
        this.#attempts?.end();
        const done = (): void => this.#acquiring?.reject(error);
        // A serverless function may be frozen once it responds, before its releases are sent.
        const mayLeaveKeys = this.#context.isHttp && error.votes.some(mayHaveKey);
        if (this.#options.cleansUpFirst || (mayLeaveKeys && !this.#keepAlive?.start())) {
            this.#onCleanedUp = done;
        } else {
            this.#enterBackground();
            done();
        }
    }

    /**
     * The module gives up on a release by the clock, even if the process was too busy to read the
     * answers. A majority that has deleted the key still confirms it, and rules out a loss.
     */
    #confirmLate(votes: readonly Vote[], expiresIn: number): void {
        const settle = (isConfirmed: boolean): void =>
            isConfirmed
                ? this.#releasing?.resolve()
                : this.#releasing?.reject(new UnconfirmedError(this.#names(), votes, expiresIn));
        if (!this.#releaseRound) return settle(false);
        this.#releaseRound.onVerdict(Math.floor(votes.length / 2) + 1, settle);
    }

    #lose(why: LostError["loss"], votes: readonly Vote[]): void {
        // First, so that no listener below sees the lock as held.
        this.isHeld = false;
        this.#enterBackground();
        // Only an extension that too few nodes accepted explains a loss.
        this.#loss ??= new LostError(this.#names(), this.#isAtRisk ? votes : [], why);
        this.publish("lost", { loss: why });
        this.#rejectExtensions();
        this.#releasing?.reject(this.#loss);
        for (const listener of this.#onLost.splice(0)) listener(this.#loss);
    }
}
