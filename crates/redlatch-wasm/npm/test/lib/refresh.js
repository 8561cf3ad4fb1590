// What both example workers promise of a refresh token that may be used only once.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ask } from "./worker.js";

/** `example()` has the `url` of a worker, its token `provider`, and `logIn()`. */
export function testRefresh(example) {
    /** Returns the statuses of so many requests at once. */
    async function call(count) {
        const one = () => ask(`${example().url}call`, { method: "POST" }).then(async (response) => (await response.text(), response.status));
        return (await Promise.all(Array.from({ length: count }, one))).sort();
    }

    /** The examples answer 503 while the refresh is not over, and their callers ask again. */
    async function callUntilAnswered(count) {
        const statuses = (await call(count)).filter((status) => status !== 503);
        return statuses.length === count ? statuses : [...statuses, ...(await callUntilAnswered(count - statuses.length))];
    }

    for (const [what, count, faults, status] of [
        ["50 requests at once cause one refresh, and all get the new token", 50, [], 200],
        ["another request refreshes the token if it was certainly not used", 5, ["busy"], 200],
        ["no request uses a token again that may have been used", 5, ["lost"], 401],
    ]) {
        test(what, async () => {
            const { provider, logIn } = example();
            await logIn();
            provider.faults.push(...faults);
            assert.deepEqual(await callUntilAnswered(count), Array(count).fill(status));
            assert.deepEqual(await callUntilAnswered(1), [status]);
            assert.deepEqual([provider.refreshes, provider.isRevoked], [1, false]);
        });
    }
}
