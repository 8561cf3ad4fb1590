// An acquire, from its first attempt to its grant or its error. The wasm module runs the attempts,
// and this class turns the module's events into the result of the caller's promise.
//
// The *nonce* is the part of the lock's token that all attempts share. It also identifies the call
// in the queues that the nodes keep for a contended lock.
import { ignore, onAbort } from "../base/abort.js";
import { EventKind, FOREIGN_HOLDER, Input, RECORD_HOLDER } from "../base/constants.js";
import {
    type AcquireError,
    ContendedError,
    QuarantinedError,
    TooLateError,
    type Vote,
    quoted,
} from "../base/error.js";
import { throwIfProblem } from "../base/problem.js";
import { hex } from "../base/text.js";
import type { Waiter } from "../quorum/notify.js";
import {
    deadlineExceeded,
    isOutage,
    mayHaveKey,
    noQuorum,
    noteSpentBudget,
    vetoed,
} from "../quorum/votes.js";
import type { Attempts } from "./attempts.js";
import type { Call } from "./call.js";
import type { Hold, Resolvers } from "./hold.js";

export class Acquisition implements Waiter {
    readonly hold: Hold;
    readonly attempts: Attempts;
    /** The call's nonce if it may wait in the nodes' queues, and otherwise `undefined`. */
    queueNonce: Uint8Array | undefined;
    readonly #call: Call;
    #resolvers: Resolvers | undefined;
    #forgetSignal = ignore;
    #isContended = false;
    /**
     * The deadline of the in-flight attempt. `Infinity` between attempts, and if no node uses HTTP.
     */
    #attemptEndsAt = Infinity;
    /** The nonce in hex. Empty until the call has registered for notifications. */
    #waiterId = "";
    /**
     * Set while a failed acquire waits for its releases. Calling it rejects the caller's promise.
     */
    #afterCleanup: (() => void) | undefined;

    constructor(hold: Hold, call: Call, attempts: Attempts) {
        this.hold = hold;
        this.#call = call;
        this.attempts = attempts;
    }

    /**
     * Starts the acquire. If it rejects, nothing is held. With `since`, the call waits in the
     * nodes' queues with that arrival time.
     */
    start(since: number | undefined): Promise<void> {
        const { context, sender, lifetime, isRenewed } = this.hold;
        const { core } = context;
        const { signal, fence } = this.#call.options;

        return new Promise((resolve, reject) => {
            this.#resolvers = { resolve, reject };
            try {
                // Check the signal first: one that has already aborted never calls its listeners.
                if (signal?.aborted) throw signal.reason;

                const nonceBytes = 16;
                const nonce = context.platform.random(nonceBytes);
                nonce.set(context.id);
                this.#forgetSignal = onAbort(signal, () => sender.input(Input.Release));

                const hasFence = fence !== false && !context.options.plain;
                throwIfProblem(core.acquire(sender.lock as number, nonce, hasFence));
                sender.noteCold();
                lifetime.outliveCaller(isRenewed, signal);

                if (since !== undefined) this.#allowQueueing(nonce, since);
            } catch (error) {
                this.#stopListening().reject(error);
                this.hold.detach();
            }
        });
    }

    /** Records that an attempt sends a command with this reply timeout. */
    noteSent(timeout: number): void {
        const { clock, isHttp } = this.hold.context;
        this.attempts.noteSent(timeout);

        // Subtract 1 ms, because the module may consider the attempt timed out slightly earlier: it
        // also reads the wall clock, which is rounded to whole ms.
        if (isHttp) {
            this.#attemptEndsAt = Math.min(this.#attemptEndsAt, clock.performance() + timeout - 1);
        }
    }

    /** Tells the module which nodes can notify this waiter. */
    listen(): void {
        const { sender, context } = this.hold;
        sender.input(Input.Listen, context.notifications.subscribed);
    }

    /** Tells the module that a node has reserved the lock for this waiter. */
    notify(node: number): void {
        this.hold.sender.input(Input.Notify, node);
    }

    /** Handles an event from the module. `Hold` handles the events of a held lock. */
    handleEvent(kind: EventKind, votes: readonly Vote[], time: number): void {
        const { attempts } = this;
        switch (kind) {
            case EventKind.Granted:
                attempts.noteVerdict();
                attempts.end();
                return this.#stopListening().resolve();
            case EventKind.Retrying:
                this.#attemptEndsAt = Infinity;
                return this.#noteVerdict(votes);
            case EventKind.Contended:
                this.#attemptEndsAt = Infinity;
                attempts.noteVerdict();
                if (this.queueNonce && !this.#isContended) this.#registerWaiter(this.queueNonce);
                // A job that loses does not wait for the lock, and its program may exit next.
                if (!this.#call.extras.run) this.hold.registerList();
                return this.#noteContention();
            case EventKind.Cancelled:
                attempts.cancel();
                // Reject only after the releases: the caller may exit, or try to acquire again.
                this.#afterCleanup = () =>
                    this.#stopListening().reject(this.#call.options.signal?.reason);
                return;
        }

        const ofJob = this.#call.extras.run?.job.errorOf(this.hold, votes, time);
        const error = ofJob ?? this.#errorOf(kind, votes, time);
        if (!error) return;
        if (this.#hasSpentDefaultBudget()) noteSpentBudget(error);

        // An attempt that was cut short keeps its slot until its replies have arrived.
        const { context, sender } = this.hold;
        const wasCutShort = context.core.was_cut_short(sender.lock as number);
        if (kind === EventKind.FailedDeadline || wasCutShort) attempts.cancel();
        else this.#noteVerdict(votes);
        this.#fail(error);
    }

    /**
     * If the acquire has failed, rejects the caller's promise now. Any remaining releases continue
     * in the background.
     */
    endCleanup(): void {
        const reject = this.#afterCleanup;
        if (!reject) return;

        this.#afterCleanup = undefined;
        this.hold.lifetime.enterBackground();
        reject();
    }

    /** Lets the call join the nodes' queues, at the position that its arrival time gives it. */
    #allowQueueing(nonce: Uint8Array, since: number): void {
        const { sender, context } = this.hold;
        // The module may have closed the lock already.
        if (sender.lock === undefined) return;

        const waited = context.clock.performance() - since;
        if (context.core.queue(sender.lock, waited)) this.queueNonce = nonce;
        if (context.notifications.subscribed) this.listen();
    }

    /** Stops listening for aborts and notifications, and returns the promise's resolvers. */
    #stopListening(): Resolvers {
        this.#forgetSignal();
        this.hold.context.notifications.remove(this.#waiterId);
        return this.#resolvers as Resolvers;
    }

    /** Returns the error for an event that fails the acquire. `time` is negative if unknown. */
    #errorOf(kind: EventKind, votes: readonly Vote[], time: number): AcquireError | undefined {
        const { context, label, sender } = this.hold;
        const names = quoted(label);
        const contended = (holder?: string): AcquireError => {
            this.#noteContention();
            const isOwn = label.some((name) => context.held.has(name));
            return new ContendedError(names, votes, time < 0 ? undefined : time, isOwn, holder);
        };

        switch (kind) {
            case EventKind.FailedContended: {
                const restarted = context.core.restarted(sender.lock as number);
                if (restarted === 0) return contended();

                this.#noteContention();
                return vetoed(names, votes, restarted, time);
            }
            case EventKind.FailedForeign:
                return contended(FOREIGN_HOLDER);
            case EventKind.FailedRecord:
                return contended(RECORD_HOLDER);
            case EventKind.FailedNoQuorum:
                return noQuorum(context.core, names, votes, this.#call.extras.isDropIn);
            case EventKind.FailedTooLate:
                return new TooLateError(
                    `${names} was not locked in time; ask for a longer ttl`,
                    votes,
                );
            case EventKind.FailedQuarantined:
                return new QuarantinedError(names, votes, time);
            case EventKind.FailedDeadline:
                return deadlineExceeded(context, names, votes, this.#isContended);
        }
    }

    #hasSpentDefaultBudget(): boolean {
        const { context, sender } = this.hold;
        const hasDefaultBudget = context.isMetered && !this.#call.options.retryDelay;
        return hasDefaultBudget && context.core.has_spent_budget(sender.lock as number);
    }

    /** Rejects the acquire: immediately, or after its releases if the caller needs that. */
    #fail(error: AcquireError): void {
        const { context, lifetime } = this.hold;
        this.attempts.end();
        this.#afterCleanup = () => this.#stopListening().reject(error);

        // Check whether the wait timed out during an attempt. If so, `error.votes` belong to an
        // earlier attempt, so assume that any node may have the key.
        const isCutShort = context.clock.performance() >= this.#attemptEndsAt;
        // Over HTTP, wait for the releases unless `waitUntil` takes them over. AWS Lambda may
        // freeze the process before it has sent them, and the keys would then block the lock until
        // they expire: see "Frozen functions" in lifetime.ts.
        const mayLeaveKeys = context.isHttp && (isCutShort || error.votes.some(mayHaveKey));
        const waitsForReleases =
            this.#call.extras.cleansUpFirst || (mayLeaveKeys && !lifetime.keepRequest());
        if (!waitsForReleases) this.endCleanup();
    }

    #noteVerdict(votes: readonly Vote[]): void {
        this.attempts.noteVerdict(isOutage(this.hold.context.core, votes) ? votes : undefined);
    }

    #noteContention(): void {
        if (!this.#isContended) this.hold.publishEvent("contended");
        this.#isContended = true;
    }

    #registerWaiter(nonce: Uint8Array): void {
        this.#waiterId = hex(nonce);
        this.hold.context.notifications.add(this.#waiterId, this);

        // Tell the module the current subscriptions: they may have changed during the attempt,
        // before this call was registered. Use a microtask, because the module is still reporting
        // its event.
        queueMicrotask(() => this.listen());
    }
}
