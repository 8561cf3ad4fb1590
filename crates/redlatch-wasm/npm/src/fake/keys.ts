// Keys that expire like Redis keys.

export class Keys<Value> {
    readonly #entries = new Map<string, { value: Value; until: number; ttl?: number }>();

    /** `now` returns the time in whole ms. */
    constructor(readonly now: () => number) {}

    get(key: string): Value | null {
        const entry = this.#entries.get(key);
        return entry && this.now() <= entry.until ? entry.value : null;
    }

    /** Returns a key's remaining ttl in ms, or 0 if it is missing. */
    timeLeft(key: string): number {
        const entry = this.#entries.get(key);
        return entry ? (entry.ttl ?? Math.max(entry.until - this.now(), 0)) : 0;
    }

    /** Returns the `timeLeft` of the key that lives longest, or `undefined` if there is none. */
    longestTimeLeft(): number | undefined {
        const live = [...this.#entries.keys()].filter((key) => this.get(key) !== null);
        if (live.length === 0) return undefined;

        return Math.max(...live.map((key) => this.timeLeft(key)));
    }

    set(key: string, value: Value, ttl: number): void {
        this.setUntil(key, value, this.now() + ttl);
    }

    /** Sets a key that always has `ttl` ms left, as if its holder renewed it. */
    setRenewed(key: string, value: Value, ttl: number): void {
        this.#entries.set(key, { value, until: Infinity, ttl });
    }

    setUntil(key: string, value: Value, until: number): void {
        this.#entries.set(key, { value, until });
    }

    /** Sets a key with a ttl of `ttl` ms, or with its current ttl if that is longer. */
    prolong(key: string, value: Value, ttl: number): void {
        this.set(key, value, Math.max(ttl, this.timeLeft(key)));
    }

    delete(key: string): void {
        this.#entries.delete(key);
    }

    clear(): void {
        this.#entries.clear();
    }
}
