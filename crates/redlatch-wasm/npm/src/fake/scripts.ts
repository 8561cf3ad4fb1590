// In-memory versions of the scripts in `redlatch-core/src/wire/lua`, which document their arguments
// and replies. `test/fake.test.js` compares the two.
//
// This node is the only one, and shares its client's clock. So a fence never has to be stored on
// other nodes (sealed), and a proposed fence never has to be corrected. The node has no restart
// guard and no queues: waiters poll.
import * as constants from "../base/constants.js";
import { DONE_MARK } from "../base/constants.js";
import { NodeError } from "../base/error.js";
import type { Reply } from "../base/node.js";
import { READERS } from "../quorum/inspect.js";
import { Keys } from "./keys.js";

const REJECTED = 0;
const ACCEPTED = 1;

const MICROS_PER_MS = 1000;
const MICROS_PER_SECOND = 1_000_000;

/**
 * A client that keeps waiting for the lock says so in an argument of its release. This matches that
 * argument, and captures the waiting time in ms.
 */
const WAITS = /^[lop](\d+)\//;

interface Fence {
    readonly number: number;
    readonly isOfReaders: boolean;
}

export class Scripts {
    /** The locks, and what plain commands have stored. */
    readonly keys: Keys<string>;
    /** The last fence of each lock. */
    readonly #fences: Keys<Fence>;
    /** The tokens of each lock's readers. Ignored unless the lock's key holds `READERS`. */
    readonly #readers = new Map<string, Keys<true>>();
    /**
     * For each lock, the nonces of the writers that are waiting for its readers to finish. While a
     * writer waits, new readers are rejected.
     */
    readonly #writers = new Map<string, Keys<true>>();

    /** `now` returns the time in whole ms. */
    constructor(readonly now: () => number) {
        this.keys = new Keys(now);
        this.#fences = new Keys(now);
    }

    /**
     * Clears everything except the fences. Fences are derived from the clock, so if the test has
     * frozen it, a cleared fence would be issued again.
     */
    clear(): void {
        this.keys.clear();
        this.#readers.clear();
        this.#writers.clear();
    }

    run(sha1: string, keys: string[], args: string[]): Reply[] {
        // Keep only the lock keys. The `redlatch:` keys hold metadata of these locks, or of the
        // restart guard.
        const locks = keys.filter((key) => !key.startsWith("redlatch:"));
        const [lock = ""] = locks;

        switch (sha1) {
            case constants.ACQUIRE:
            case constants.ACQUIRE_SEVERAL:
                return this.#acquire(locks, args);
            // This node evicts nothing, so it ignores the key for the copy of a job's mark.
            case constants.EXTEND:
                return this.#extend([lock], args);
            case constants.EXTEND_SEVERAL:
                return this.#extend(locks, args);
            case constants.RELEASE:
            case constants.RELEASE_SEVERAL:
                return this.#release(locks, args);
            case constants.INSPECT:
                return this.#inspect([lock]);
            case constants.INSPECT_SEVERAL:
                return this.#inspect(locks);
            case constants.MARK:
                return this.#mark(lock, args);
            case constants.REPLACE:
                return this.#replace(lock, args);
            case constants.SHARED:
                return this.#shared(lock, args);
            default:
                throw lacks(`the script ${sha1.slice(0, 8)}`);
        }
    }

    #acquire(locks: string[], [token = "", ttl, _count, proposed, expiry]: string[]): Reply[] {
        if (this.#holderOf(locks) !== null) return this.#rejection(locks, this.#ttlOf(locks));

        for (const lock of locks) this.keys.set(lock, token, Number(ttl));

        const proposal = Number(proposed);
        if (proposal === 0) return [ACCEPTED, 0];

        const number = Math.max(this.#fenceOf(locks) + 1, proposal);
        const retention = Number(expiry) - timeOf(proposal);
        for (const lock of locks) {
            this.#fences.setUntil(lock, { number, isOfReaders: false }, timeOf(number) + retention);
        }
        return [ACCEPTED, number];
    }

    #extend(locks: string[], [token = "", ttl]: string[]): Reply[] {
        if (locks.some((lock) => this.keys.get(lock) !== token)) return [REJECTED];

        for (const lock of locks) this.keys.prolong(lock, token, Number(ttl));
        return [ACCEPTED];
    }

    #release(locks: string[], [token = "", wait = ""]: string[]): Reply[] {
        const own = locks.filter((lock) => this.keys.get(lock) === token);
        for (const lock of own) this.keys.delete(lock);

        const waitMs = WAITS.exec(wait)?.[1];
        for (const lock of locks) {
            if (waitMs === undefined) {
                this.#writers.get(lock)?.delete(nonceOf(token));
            } else if (this.keys.get(lock) === READERS) {
                this.#keepReadersOut(lock, token, Number(waitMs));
            }
        }

        return [own.length === locks.length ? ACCEPTED : REJECTED];
    }

    #keepReadersOut(lock: string, token: string, ms: number): void {
        const writers = this.#writers.get(lock) ?? new Keys<true>(this.now);
        writers.prolong(nonceOf(token), true, ms);
        this.#writers.set(lock, writers);
    }

    #inspect(locks: string[]): Reply[] {
        return [this.#holderOf(locks), this.#ttlOf(locks), this.#fenceOf(locks)];
    }

    #mark(lock: string, [token = "", ttl]: string[]): Reply[] {
        const mark = markOf(token);
        if (this.keys.get(lock) === token) this.keys.set(lock, mark, Number(ttl));

        return [this.keys.get(lock) === mark ? ACCEPTED : REJECTED];
    }

    #replace(lock: string, [token = "", pattern = ""]: string[]): Reply[] {
        const left = this.keys.timeLeft(lock);
        const matches = this.keys.get(lock)?.match(pattern);
        if (!matches) return [REJECTED];

        this.keys.set(lock, token, left);
        return [ACCEPTED];
    }

    #shared(lock: string, [command, ...args]: string[]): Reply[] {
        if (this.keys.get(lock) !== READERS) this.#readers.delete(lock);
        const readers = this.#readers.get(lock) ?? new Keys<true>(this.now);

        switch (command) {
            case "acquire":
                return this.#acquireShared(lock, readers, args);
            case "extend":
                return this.#extendShared(lock, readers, args);
            case "release":
                return this.#releaseShared(lock, readers, args);
            default:
                throw lacks(`the command ${command} of readers`);
        }
    }

    #acquireShared(lock: string, readers: Keys<true>, args: string[]): Reply[] {
        const [token = "", ttl, proposed, retention] = args;
        const holder = this.keys.get(lock);
        const writersWait = this.#writers.get(lock)?.longestTimeLeft();
        if (writersWait !== undefined) {
            return this.#rejection([lock], holder === null ? writersWait : this.#ttlOf([lock]));
        }

        const hasReaders = holder === READERS;
        if (holder !== null && !hasReaders) return this.#rejection([lock], this.#ttlOf([lock]));

        readers.set(token, true, Number(ttl));
        this.#storeReaders(lock, readers);

        const proposal = Number(proposed);
        if (proposal === 0) return [ACCEPTED, 0];

        const number = fenceOfReader(this.#fences.get(lock), proposal, hasReaders);
        this.#storeFenceOfReaders(lock, number, Number(retention));
        return [ACCEPTED, number];
    }

    #extendShared(lock: string, readers: Keys<true>, args: string[]): Reply[] {
        const [token = "", ttl, _proposed, retention] = args;
        if (!readers.get(token)) return [REJECTED];

        readers.prolong(token, true, Number(ttl));
        this.#storeReaders(lock, readers);

        const fence = this.#fences.get(lock);
        if (fence?.isOfReaders) this.#storeFenceOfReaders(lock, fence.number, Number(retention));
        return [ACCEPTED];
    }

    #releaseShared(lock: string, readers: Keys<true>, [token = ""]: string[]): Reply[] {
        if (this.keys.get(lock) !== READERS) return [REJECTED];

        const wasReader = readers.get(token);
        readers.delete(token);
        this.#storeReaders(lock, readers);
        return [wasReader ? ACCEPTED : REJECTED];
    }

    /**
     * Stores the readers, and makes the lock's key live as long as the last of them, because only
     * that key keeps writers out.
     */
    #storeReaders(lock: string, readers: Keys<true>): void {
        const left = readers.longestTimeLeft();
        if (left === undefined) {
            this.keys.delete(lock);
            return;
        }

        this.#readers.set(lock, readers);
        this.keys.set(lock, READERS, Math.max(left, 1));
    }

    /**
     * Stores the readers' fence until after the last reader expires. If the fence expired sooner,
     * the next reader to join them would get a higher fence.
     */
    #storeFenceOfReaders(lock: string, number: number, retention: number): void {
        const readersEnd = this.now() + this.keys.timeLeft(lock);
        const until = Math.max(timeOf(number), readersEnd) + retention;
        this.#fences.setUntil(lock, { number, isOfReaders: true }, until);
    }

    #rejection(locks: string[], ttl: number): Reply[] {
        return [REJECTED, ttl, this.#fenceOf(locks), this.now()];
    }

    /** Returns the value of the first of these locks that is taken. */
    #holderOf(locks: string[]): string | null {
        const values = locks.map((lock) => this.keys.get(lock));
        return values.find((value) => value !== null) ?? null;
    }

    /** Returns the ms until all these locks are free. */
    #ttlOf(locks: string[]): number {
        return Math.max(...locks.map((lock) => this.keys.timeLeft(lock)));
    }

    /** Returns the highest fence of these locks, or 0. */
    #fenceOf(locks: string[]): number {
        return Math.max(...locks.map((lock) => this.#fences.get(lock)?.number ?? 0));
    }
}

/** Returns the done mark: the value that replaces `token` in the key when its job is finished. */
export function markOf(token: string): string {
    return nonceOf(token) + DONE_MARK;
}

export function lacks(what: string): NodeError {
    return new NodeError(`the test double lacks ${what}; test this call with a real Redis`);
}

/**
 * Returns a new reader's fence. The first reader after a writer raises the fence, and readers that
 * overlap share one fence.
 */
function fenceOfReader(last: Fence | null, proposal: number, hasReaders: boolean): number {
    if (last === null) return proposal;
    if (last.isOfReaders && hasReaders) return last.number;

    const least = last.isOfReaders ? last.number : last.number + 1;
    const wholeSecond = proposal - (proposal % MICROS_PER_SECOND);
    return Math.max(least, wholeSecond);
}

/** Returns the part of a token that is the same in all attempts of a call. */
function nonceOf(token: string): string {
    return token.slice(0, -DONE_MARK.length);
}

/** Returns the timestamp in ms that a fence encodes. */
function timeOf(fence: number): number {
    return Math.floor(fence / MICROS_PER_MS);
}
