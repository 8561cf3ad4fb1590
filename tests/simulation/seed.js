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

/**
 * Returns the cases that run: all of them, or only `count` if `REDLATCH_SAMPLE` is set, as in the
 * gate. The sample moves through the cases with the base seed, and with `turn`. So rows that pass
 * their index as `turn` give each case a similar share.
 */
export function sample(cases, count, turn = 0) {
    if (process.env.REDLATCH_SAMPLE === undefined) return cases;

    const first = (Number(base) + turn) * count;
    const isPicked = (_, index) => (index + first) % cases.length < count;
    return cases.filter(isPicked);
}
