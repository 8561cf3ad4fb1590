// The promises of "Requests" in docs/edge.md, under an open load in virtual time.
import assert from "node:assert/strict";
import { arrive, failuresInQueue } from "./arrivals.js";
import { simulated } from "./simulated.js";

const [COUNT, WAIT, FREE_PLAN] = [600, 10_000, 50];
const failed = (calls) => calls.filter(({ error }) => error);

for (const permits of [undefined, 2]) {
    for (const nodes of [1, 3]) {
        const what = `${permits ? "permits" : "a lock"} on ${nodes} nodes`;

        for (const busy of [0.5, 0.8]) {
            const load = { count: COUNT, busy, nodes, permits };

            // Failures come in clusters, so compare with a queue that has the same arrivals.
            simulated(`over TCP, waiters for ${what} fail about as rarely as in a queue at ${100 * busy} %`, async () => {
                const calls = await arrive({ ...load, isTcp: true, options: {} });
                const inQueue = failuresInQueue(calls, { permits, wait: WAIT, handOver: 120 });
                assert.ok(failed(calls).length <= inQueue + COUNT / 100, `${failed(calls).length} failures, and ${inQueue} in a queue`);
            });

            simulated(`over REST, waiters for ${what} keep to their budget at ${100 * busy} %, and name it`, async () => {
                for (const { requests, error } of await arrive({ ...load, options: {} })) {
                    assert.ok(requests < FREE_PLAN, `${requests} requests`);
                    if (error) assert.match(error.message, /request budget/);
                }
            });
        }

        simulated(`over REST, waiters for ${what} rarely fail with a longer wait`, async () => {
            const calls = await arrive({ count: 2 * COUNT, busy: 0.8, nodes, permits, options: { wait: 3 * WAIT } });
            assert.ok(failed(calls).length <= 0.08 * calls.length, `${failed(calls).length} failures`);
        });
    }
}
