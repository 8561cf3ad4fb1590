/** A FIFO queue. An array would be slow, because `shift` copies all items of a large array. */
export class Queue<T> {
    #newer: T[] = [];
    /** In reverse order. */
    #older: T[] = [];

    get size(): number {
        return this.#older.length + this.#newer.length;
    }

    push(item: T): void {
        this.#newer.push(item);
    }

    shift(): T | undefined {
        if (this.#older.length === 0) {
            const empty = this.#older;
            this.#older = this.#newer.reverse();
            this.#newer = empty;
        }
        return this.#older.pop();
    }

    some(test: (item: T) => boolean): boolean {
        return this.#older.some(test) || this.#newer.some(test);
    }

    takeAll(): T[] {
        return this.#older.splice(0).reverse().concat(this.#newer.splice(0));
    }
}
