// Opens the connections of one link, with linear backoff after failures.
import { sleep } from "../base/clock.js";
import { REPLICA_PAUSE } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import { nodeError, sendError } from "../base/node-error.js";
import { AuthError, type Step } from "./advice.js";
import type { Connection, Open } from "./connection.js";
import { since } from "./ticks.js";

/** The backoff grows by this much per failure, from the second failure on. */
const BACKOFF_STEP_MS = 5;
const MAX_BACKOFF_MS = 100;
/** A node counts as hung if a handshake takes this much longer than its previous handshake. */
const MARGIN_MS = 1000;
/**
 * Caps the measured duration of a handshake. A longer duration most likely means that the process
 * was frozen.
 */
const MAX_HANDSHAKE_MS = 10_000;

interface Attempt {
    readonly controller: AbortController;
    readonly begunAt: number;
    readonly isUnasked: boolean;
    step?: Step;
}

interface Failure {
    readonly error: NodeError;
    readonly at: number;
    readonly backoffMs: number;
}

export class Dialer {
    /** The failure of the last attempt. */
    failure: Failure | undefined;
    /** How long a new connection may take before the node counts as hung. */
    hungAfterMs = MARGIN_MS;
    connectedAt = 0;
    #replacedAt = 0;
    readonly #open: Open;
    readonly #onResult: (result: Connection | NodeError) => void;
    /** In-flight connection attempts. Keep the oldest, which may just be slow, and the newest. */
    #attempts: Attempt[] = [];

    constructor(open: Open, onResult: (result: Connection | NodeError) => void) {
        this.#open = open;
        this.#onResult = onResult;
    }

    /** How long the latest connection took to open, which is at least one round trip. */
    get handshakeMs(): number {
        return this.hungAfterMs - MARGIN_MS;
    }

    /** The step that the oldest attempt has reached. */
    get step(): Step | undefined {
        return this.#attempts[0]?.step;
    }

    /**
     * Opens a connection. Does nothing while another attempt is in flight, unless that attempt is
     * stuck (see `#mayBeForgotten`). Resolves to `true` if this call connected.
     *
     * If no command has asked for the connection, a failure starts no backoff. A call would
     * otherwise fail because of this attempt, even if the server is back by then.
     */
    async dial({ isUnasked = false } = {}): Promise<boolean> {
        const newest = this.#attempts.at(-1);
        if (newest && !this.#mayBeForgotten(newest)) return false;

        const controller = new AbortController();
        const attempt: Attempt = { controller, begunAt: Date.now(), isUnasked };
        const { signal } = controller;
        for (const other of this.#attempts.splice(1, 1, attempt)) other.controller.abort();

        if (this.#backoffLeft() > 0) await sleep(this.#backoffLeft());
        const result = await this.#open(signal, (step) => (attempt.step = step)).catch(nodeError);
        if (result instanceof NodeError) {
            if (!signal.aborted) this.#handleFailure(attempt, result);
            return false;
        }
        if (signal.aborted) {
            result.close();
            return false;
        }

        this.cancel();
        this.connectedAt = Date.now();
        this.hungAfterMs = MARGIN_MS + Math.min(since(attempt.begunAt), MAX_HANDSHAKE_MS);
        this.#onResult(result);
        return true;
    }

    /** Cancels all attempts, and clears the last failure. */
    cancel(): void {
        this.failure = undefined;
        while (this.#attempts.length > 0) this.#attempts.pop()?.controller.abort();
    }

    /**
     * During the backoff after a failed connection attempt, commands fail without connecting.
     * Returns the error for such a command, or `undefined` if the command may connect.
     */
    refusal(isRelease: boolean): NodeError | undefined {
        if (!this.failure) return undefined;

        const { error, at } = this.failure;
        if (!(error instanceof AuthError)) return this.#backoffLeft() > 0 ? error : undefined;

        // After an authentication failure, let the command connect again. A lock call stops
        // retrying when it gets an authentication error, so the cached error would end the call,
        // although the next authentication may succeed. The exception is a release within
        // `MARGIN_MS` of the failure: failed calls retry their releases, and each retry must not
        // trigger another authentication.
        return isRelease && since(at) < MARGIN_MS ? error : undefined;
    }

    /**
     * Returns `true` if the link may drop a working connection now, in the hope of reaching another
     * server. Allows that only once per `REPLICA_PAUSE`, because the address may lead to the same
     * server again.
     */
    takeReplacement(): boolean {
        if (since(this.#replacedAt) < REPLICA_PAUSE) return false;

        this.#replacedAt = Date.now();
        return true;
    }

    /**
     * Returns `true` if an attempt is stuck after its TCP handshake, so that a second attempt is
     * worthwhile. A gateway may have accepted the connection during an outage, and never forward
     * it.
     */
    #mayBeForgotten({ step, begunAt }: Attempt): boolean {
        return (step === "tls" || step === "login") && since(begunAt) >= this.hungAfterMs;
    }

    #handleFailure(attempt: Attempt, error: NodeError): void {
        this.#attempts = this.#attempts.filter((it) => it !== attempt);

        const backoffMs = this.failure ? this.failure.backoffMs + BACKOFF_STEP_MS : 0;
        const failure = {
            error: error instanceof AuthError ? error : sendError(error, false),
            at: Date.now(),
            backoffMs: Math.min(backoffMs, MAX_BACKOFF_MS),
        };
        if (!attempt.isUnasked) this.failure = failure;
        this.#onResult(failure.error);
    }

    #backoffLeft(): number {
        return this.failure ? this.failure.backoffMs - since(this.failure.at) : 0;
    }
}
