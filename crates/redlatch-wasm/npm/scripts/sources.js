// Tells whether the package that the tests have installed was made of today's sources.
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { FRESH, fromRoot } from "../../../../tests/kit/paths.js";

/** The examples that are copied beside the package, so that they import it. */
export const EXAMPLES = ["worker", "self-test"];

/** Has the result of `hashSources` from when the package was packed. */
export const HASH_FILE = join(FRESH, "sources.sha256");

const SOURCES = [
    "crates/redlatch-core/src",
    "crates/redlatch-wasm/src",
    "crates/redlatch-wasm/glue",
    "crates/redlatch-wasm/npm",
    ":!crates/redlatch-wasm/npm/test",
    "docs/migrating-from-node-redlock.md",
    ...EXAMPLES.map((name) => `examples/${name}`),
];

/**
 * By content, because a build or a checkout changes the times of files.
 *
 * @returns {string}
 */
export function hashSources() {
    const list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard", ...SOURCES];
    const names = execFileSync("git", list, { cwd: fromRoot(""), encoding: "utf8" }).split("\0");

    const hash = createHash("sha256");
    for (const name of names.filter((it) => it && existsSync(fromRoot(it))).sort()) {
        hash.update(name).update(readFileSync(fromRoot(name)));
    }
    return hash.digest("hex");
}
