// The seeds of the simulated tests in JavaScript. `seed.rs` is its twin.

/** No test takes more seeds than this, so neighbouring base seeds share none. */
const SEEDS_PER_BASE = 1_000_000;
const MAX_BASE = 2 ** 32 - 1;

const base = process.env.REDLATCH_BASE_SEED || "0";
if (!/^\d+$/.test(base) || Number(base) > MAX_BASE) {
    throw new Error(`REDLATCH_BASE_SEED is "${base}"; use a whole number from 0 to ${MAX_BASE}`);
}

export const firstSeed = Number(base) * SEEDS_PER_BASE + 1;

/** Returns the line that says how to run `command` again with the same seeds. */
export const howToRepeat = (command) => `repeat it: REDLATCH_BASE_SEED=${base} ${command}`;
