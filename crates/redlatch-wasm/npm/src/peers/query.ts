// Sends single commands with a timeout, for recipes and checks.
import { wakeAfter } from "../base/clock.js";
import { ASK_TIMEOUT } from "../base/constants.js";
import { timeoutError } from "../base/node-error.js";
import type { Node, Reply, Signal } from "../base/node.js";
import { textOf } from "../base/text.js";

/**
 * Sends a command. It never modifies `args`, and never throws synchronously. A failed script call
 * is retried in another way, such as `EVAL` after `NOSCRIPT`, unless `isWanted` returns `false`.
 */
export type Send = (
    args: readonly string[],
    options: { signal: Signal },
    isWanted?: () => boolean,
) => Promise<Reply>;

/**
 * Sends a command outside the lock protocol to one node. Set `endsLock` if the command ends a lock,
 * as a release does: a Worker then closes the idle connection sooner.
 */
export function query(
    node: Pick<Node, "send">,
    args: string[],
    timeout = ASK_TIMEOUT,
    { endsLock = false } = {},
): Promise<Reply> {
    const controller = new AbortController();
    return new Promise((resolve, reject) => {
        const timer = wakeAfter(timeout, () => {
            controller.abort(timeoutError());
            reject(timeoutError());
        });

        // Only the package's own nodes read `timeout` and `endsLock`. Make them non-enumerable, so
        // that a transport that spreads the options does not copy them.
        const hidden = { timeout: { value: timeout }, endsLock: { value: endsLock } };
        const options = { signal: controller.signal as Signal };
        node.send(args, Object.defineProperties(options, hidden))
            .then(resolve, reject)
            .finally(() => clearTimeout(timer));
    });
}

/**
 * Sends a command outside the lock protocol to all nodes. Each result is a string, which is empty
 * for a null reply, or `undefined` if the command failed.
 */
export function queryAll(
    { nodes }: { readonly nodes: readonly Node[] },
    args: string[],
): Promise<(string | undefined)[]> {
    return Promise.all(nodes.map((node) => query(node, args).then(textOf, () => undefined)));
}
