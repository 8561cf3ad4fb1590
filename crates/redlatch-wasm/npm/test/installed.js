// Each test file imports this. It fails unless the installed package is current, and enters the
// project that has it. Tests write their own programs there, beside copies of the examples.
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { FRESH } from "../../../../tests/kit/paths.js";
import { HASH_FILE, hashSources } from "../scripts/sources.js";

if (!existsSync(HASH_FILE) || readFileSync(HASH_FILE, "utf8") !== hashSources()) {
    const remedy = "run `npm run pack-for-tests` in crates/redlatch-wasm/npm";
    throw new Error(`the installed package is older than its sources; ${remedy}`);
}
process.chdir(FRESH);

/** Returns the path of a file in the folder `programs`. */
export const stored = (name) => join(import.meta.dirname, "programs", name);
