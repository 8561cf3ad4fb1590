// Tests that run in virtual time.
import assert from "node:assert/strict";
import { test } from "node:test";
import { firstSeed, howToRepeat } from "./seed.js";
import { run } from "./world.js";

/** Declares a test whose `body` is one run of the world. */
export function simulated(name, body) {
    test(name, async (context) => {
        try {
            assert.ok(await run(firstSeed, () => body(context)), "a call hangs");
        } catch (error) {
            console.error(howToRepeat(`node ${process.argv[1]}`));
            throw error;
        }
    });
}
