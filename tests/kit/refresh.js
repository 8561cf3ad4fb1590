// What both example workers promise of a refresh token that may be used only once.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ask } from "./worker.js";

/** `example()` has the `url` of a worker, its token `provider`, and `logIn()`. */
export function testRefresh(example) {
    /** The examples answer 503 while the refresh is not over, and their callers ask again. */
    async function callUntilAnswered(errors) {
        for (;;) {
            const response = await ask(`${example().url}call`, { method: "POST" });
            const text = await response.text();
            if (!response.ok) errors.add(`${response.status} ${text}`);
            if (response.status !== 503) return response.status;
        }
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

            const errors = new Set();
            const together = await Promise.all(Array.from({ length: count }, () => callUntilAnswered(errors)));
            const afterwards = await callUntilAnswered(errors);

            const seen = { together, afterwards, refreshes: provider.refreshes, isRevoked: provider.isRevoked };
            const expected = { together: Array(count).fill(status), afterwards: status, refreshes: 1, isRevoked: false };
            assert.deepEqual(seen, expected, [JSON.stringify(seen), ...errors].join("\n"));
        });
    }
}
