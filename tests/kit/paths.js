// The places of the repository that tests use, from whichever folder they run.
import { createRequire } from "node:module";
import { join } from "node:path";

export const fromRoot = (path) => join(import.meta.dirname, "../..", path);

/** The command `redlatch`, as the tests have built it. */
export const CLI = process.env.REDLATCH_CLI ?? fromRoot("target/debug/redlatch");

/** A project in which the packed npm package is installed, as its users install it. */
export const FRESH = fromRoot("target/npm/fresh");

/** The tests of the npm package. Their manifest also lists the packages that this kit needs. */
export const NPM_TESTS = fromRoot("crates/redlatch-wasm/npm/test");

/** Loads one of those packages. */
export const require = createRequire(`${NPM_TESTS}/`);
