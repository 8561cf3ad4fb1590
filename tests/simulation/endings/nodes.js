// The nodes of one case, and a program's links to them, which end with its exit.
import { createNodes } from "../node.js";
import { sleep } from "../world.js";

export const FOREIGN = `${"b".repeat(32)}00000001`;

/** `lag` is how much longer the last node takes. A `foreign` key is on one node for some ms. */
export const layouts = {
    one: { count: 1 },
    three: { count: 3 },
    slow: { count: 3, lag: 60 },
    foreign: { count: 3, lag: 60, foreign: { node: 0, ms: 3_600_000 } },
    rival: { count: 3, lag: 60, foreign: { node: 2, ms: 120 } },
    hung: { count: 3, lag: Infinity },
};

export class Nodes {
    hasExited = false;
    #layout;
    #nodes;

    constructor(layout, names) {
        const { count, foreign } = layouts[layout];
        this.#layout = layouts[layout];
        this.#nodes = createNodes({ nodes: count, trip: 10, cost: 0, fault: {} });
        this.majority = Math.floor(count / 2) + 1;
        for (const name of foreign ? names : []) {
            this.#nodes[foreign.node].execute(["SET", name, FOREIGN, "NX", "PX", `${foreign.ms}`]);
        }
    }

    /** Returns connections for another program, which never exits. */
    connectOther() {
        return this.#nodes.map((node) => node.connect());
    }

    /** Returns the program's connections. Some Redis clients write only in the next turn. */
    connect({ hasScripts, writesLate }) {
        return this.#nodes.map((node) => {
            const connection = node.connect(hasScripts ? undefined : new Set());
            connection.call = this.#wrap(node, connection.call, writesLate);
            return connection;
        });
    }

    /** Returns the program's options for `upstash`. */
    proxies({ hasScripts }) {
        return this.#nodes.map((node) => {
            const scripts = hasScripts ? undefined : new Set();
            const fetch = this.#wrap(node, (url, init) => node.fetch(url, init, scripts), true);
            return { url: `https://n${node.index}.test`, token: "secret", fetch };
        });
    }

    flushMajority() {
        for (const node of this.#nodes.slice(0, this.majority)) node.flush();
    }

    /** Returns the value of a key on each node that answers. */
    values(name) {
        const answering = this.#nodes.filter((node) => this.#lagOf(node) < Infinity);
        return answering.map((node) => node.execute(["MGET", name])[0]);
    }

    /** Whether another client could take the lock. */
    isFree(name) {
        return this.values(name).filter((value) => !value).length >= this.majority;
    }

    #lagOf(node) {
        return (node.index === 2 && this.#layout.lag) || 0;
    }

    #wrap(node, send, writesLate) {
        const lag = this.#lagOf(node);
        return async (...args) => {
            if (writesLate) await sleep(1);
            if (this.hasExited || lag === Infinity) return untilAborted(args[1]?.signal);
            return send(...args).finally(() => lag > 0 && sleep(lag));
        };
    }
}

function untilAborted(signal) {
    return new Promise((_, reject) =>
        signal?.addEventListener("abort", () => reject(signal.reason)),
    );
}
