// Finds the window of a call. In a Worker, each invocation has its own.
import type { TimeSource } from "../base/clock.js";
import type { Link } from "../base/constants.js";
import { PerInvocation } from "../base/runtime.js";
import type { Core } from "../base/wasm.js";
import { Window } from "./window.js";

/**
 * The module keeps this many policies for a client, and reuses their numbers in turn, because a
 * Worker's invocation can end without notice. Two windows that share a policy are still bounded.
 */
const MAX_POLICIES = 256;

export class Windows {
    readonly #windows: PerInvocation<Window>;

    constructor(clock: TimeSource, core: Core, link: Link) {
        let opened = 0;
        const open = (): Window => new Window(clock, core, opened++ % MAX_POLICIES, link);
        this.#windows = new PerInvocation(open);
    }

    /** Returns the window for a call of the running invocation. */
    get current(): Window {
        return this.#windows.current;
    }
}
