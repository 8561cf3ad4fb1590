// Renews the lock of `using`. It uses only the lock's public members, because a subclass or a test
// may have replaced `acquire` with a function that returns its own lock object.
import { type Timer, wakeAfter } from "../base/clock.js";
import { LostError, quoted } from "../base/error.js";

interface Extensible<Lock> {
    readonly resources: string[];
    readonly expiration: number;
    extend(duration: number): Promise<Lock>;
}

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

    #watch(): void {
        // A test's stub of a lock may have no expiration.
        this.#expiration = this.lock.expiration ?? Infinity;

        clearTimeout(this.#expiry);
        this.#expiry = wakeAfter(this.#timeLeft(), () => this.#expire());
        this.#extendLater();
    }

    #extendLater(): void {
        this.#next = wakeAfter(this.#timeLeft() / 3, () => this.#extend());
    }

    async #extend(): Promise<void> {
        try {
            const extended = await this.lock.extend(this.#duration);
            if (this.#isStopped) return;

            this.lock = extended;
            this.#failure = undefined;
            this.#watch();
        } catch (error) {
            this.#failure = error;
            const { cause } = Object(error);
            if (cause instanceof LostError) this.#lose(cause);
            else if (this.#timeLeft() <= 0) this.#expire();
            else if (!this.#isStopped) this.#extendLater();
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
