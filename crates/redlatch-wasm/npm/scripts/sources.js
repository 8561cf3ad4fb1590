// Tells whether the package that the tests have installed was made of today's sources.
import { createHash } from "node:crypto";
import { readFileSync, readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { FRESH, fromRoot } from "../../../../tests/kit/paths.js";

/** The examples that are copied beside the package, so that they import it. */
export const EXAMPLES = ["worker", "self-test"];

/** Has the result of `hashSources` from when the package was packed. */
export const HASH_FILE = join(FRESH, "sources.sha256");

const SOURCES = [
    "Cargo.toml",
    "Cargo.lock",
    "crates/redlatch-core/Cargo.toml",
    "crates/redlatch-core/src",
    "crates/redlatch-wasm/Cargo.toml",
    "crates/redlatch-wasm/src",
    "crates/redlatch-wasm/glue",
    "crates/redlatch-wasm/npm",
    "docs/migrating-from-node-redlock.md",
    "scripts/env.sh",
    "scripts/wasm.sh",
    ...EXAMPLES.map((name) => `examples/${name}`),
];

/** Among them: hidden files, the tests, and what installs and builds write. */
const NO_SOURCE =
    /\/\.|\/node_modules$|\/npm\/(test|dist|LICENSE-.*|MIGRATING\.md|.*\.tgz|src\/base\/(constants|glue)\..*)$/;

/**
 * By content, because a build or a checkout changes the times of files.
 *
 * @returns {string}
 */
export function hashSources() {
    const hash = createHash("sha256");
    for (const file of SOURCES.flatMap(filesOf)) {
        hash.update(file).update(readFileSync(fromRoot(file)));
    }
    return hash.digest("hex");
}

/**
 * @param {string} path
 * @returns {string[]}
 */
function filesOf(path) {
    if (NO_SOURCE.test(path)) return [];
    if (!statSync(fromRoot(path)).isDirectory()) return [path];

    const names = readdirSync(fromRoot(path)).sort();
    return names.flatMap((name) => filesOf(`${path}/${name}`));
}
