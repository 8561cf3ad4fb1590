// Renews the lock of `using`. It uses only the lock's public members, because a subclass or a test
// may have replaced `acquire` with a function that returns its own lock object.
import { type Timer, wakeAfter } from "../base/clock.js";
import { LostError, quoted } from "../base/error.js";

interface Extensible<Lock> {
    readonly resources: string[];
    readonly expiration: number;
    extend(duration: number): Promise<Lock>;
}

/** The least delay before an extension is retried after a restart. The longest is twice that. */
const RETRY_AFTER_RESTART_MS = 125;
/** The longest delay for a timer: about 23 days, which is close to the limit of `setTimeout`. */
const MAX_DELAY_MS = 2e9;

export class Renewal<Lock extends Extensible<Lock>> {
    /** The result of the latest extension. */
    lock: Lock;
    readonly #duration: number;
    readonly #onLoss: (loss: LostError, failure: unknown) => void;
    /** The error of the latest extension, if it failed. */
    #failure: unknown;
    /**
     * A copy of `lock.expiration`. `extend()` zeroes the old lock's `expiration` before the new
     * lock arrives here.
     */
    #expiration = 0;
    #expiry: Timer | undefined;
    #next: Timer | undefined;
    #isStopped = false;
    #isExtending = false;
    /** How many restarts of servers there have been, and how many the lock has survived. */
    #restarts = 0;
    #survivedRestarts = 0;

    constructor(lock: Lock, duration: number, onLoss: (loss: LostError, failure: unknown) => void) {
        this.lock = lock;
        this.#duration = duration;
        this.#onLoss = onLoss;
        this.#watch();
    }

    /**
     * Stops renewing. Reports a loss if the lock has expired by now: the routine may have blocked
     * the event loop, so that the expiry timer could not fire.
     */
    end(): void {
        if (this.#timeLeft() <= 0) this.#expire();
        this.#stop();
    }

    /** R23: extends the lock immediately, because a restarted server may have lost its key. */
    readonly handleRestart = (): void => {
        this.#restarts += 1;
        if (this.#isStopped || this.#isExtending) return;

        clearTimeout(this.#next);
        void this.#extend();
    };

    #watch(): void {
        // A test's stub of a lock may have no expiration.
        this.#expiration = this.lock.expiration ?? Infinity;

        clearTimeout(this.#expiry);
        this.#expiry = wakeAfter(this.#timeLeft(), () => this.#expire());
        this.#extendLater();
    }

    #extendLater(): void {
        // Until an extension that began after a restart has succeeded, retry well within the grace.
        // The jitter keeps the holders of a starting server from acting in step.
        const isInDoubt = this.#survivedRestarts < this.#restarts;
        const maxDelay = isInDoubt ? RETRY_AFTER_RESTART_MS * (1 + Math.random()) : Infinity;
        this.#next = wakeAfter(Math.min(this.#timeLeft() / 3, maxDelay), () => this.#extend());
    }

    async #extend(): Promise<void> {
        const restarts = this.#restarts;
        this.#isExtending = true;
        try {
            const extended = await this.lock.extend(this.#duration);
            if (this.#isStopped) return;

            this.lock = extended;
            this.#failure = undefined;
            this.#survivedRestarts = restarts;
            this.#watch();
        } catch (error) {
            this.#failure = error;
            const { cause } = Object(error);
            if (cause instanceof LostError) this.#lose(cause);
            else if (this.#timeLeft() <= 0) this.#expire();
            else if (!this.#isStopped) this.#extendLater();
        } finally {
            this.#isExtending = false;
        }
    }

    #expire(): void {
        this.#lose(new LostError(quoted([this.lock.resources].flat()), [], "expired"));
    }

    #lose(loss: LostError): void {
        if (this.#isStopped) return;

        this.#stop();
        this.#onLoss(loss, this.#failure);
    }

    #stop(): void {
        this.#isStopped = true;
        clearTimeout(this.#expiry);
        clearTimeout(this.#next);
    }

    #timeLeft(): number {
        return Math.min(this.#expiration - Date.now(), MAX_DELAY_MS);
    }
}
