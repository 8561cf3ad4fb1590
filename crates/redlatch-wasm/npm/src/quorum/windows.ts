// Finds the window of a call. Each shard of a cluster has its own window, so that a hung shard
// blocks no other shard. In a Worker, each invocation has its own window.
import type { TimeSource } from "../base/clock.js";
import type { Link } from "../base/constants.js";
import type { Node } from "../base/node.js";
import { PerInvocation } from "../base/runtime.js";
import type { Core } from "../base/wasm.js";
import { Window } from "./window.js";

/**
 * Each window has a policy in the module, which computes its limit. This is the maximum number of
 * policies for a client. Their ids are reused round-robin instead of being freed, because a
 * Worker's invocation can end without notice. If two windows end up sharing a policy, each still
 * limits its attempts.
 */
const MAX_POLICIES = 256;

export class Windows {
    readonly #open: () => Window;
    readonly #clusters: readonly Node[];
    readonly #keyPrefix: string;
    /**
     * The windows of each shard. The key joins the names of the primaries that serve the shard, one
     * for each cluster node. It is "" if no node is a cluster.
     */
    readonly #byShard = new Map<string, PerInvocation<Window>>();

    constructor(
        clock: TimeSource,
        core: Core,
        link: Link,
        nodes: readonly Node[],
        keyPrefix: string,
    ) {
        let opened = 0;
        this.#open = () => new Window(clock, core, opened++ % MAX_POLICIES, link);
        this.#clusters = nodes.filter((node) => node.shardOf);
        this.#keyPrefix = keyPrefix;
    }

    /**
     * Returns the running invocation's window for the lock on `names`. Only the first name is used
     * to find the shard, because all names of a lock are in one hash slot.
     */
    of(names: readonly string[]): Window {
        let shard = "";
        for (const node of this.#clusters) shard += node.shardOf?.(this.#keyPrefix + names[0]);
        return (this.#byShard.get(shard) ?? this.#add(shard)).current;
    }

    #add(shard: string): PerInvocation<Window> {
        // Drop the idle windows when the map gets large. Each failover can bring a new primary, and
        // so a new entry.
        if (this.#byShard.size >= MAX_POLICIES) {
            for (const [name, { current }] of this.#byShard) {
                if (current.isIdle) this.#byShard.delete(name);
            }
        }

        const windows = new PerInvocation(this.#open);
        this.#byShard.set(shard, windows);
        return windows;
    }
}
