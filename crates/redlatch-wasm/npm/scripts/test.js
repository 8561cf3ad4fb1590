// Packs the package, installs the tarball in a fresh project, and runs the tests against it.
// Arguments: flags of `node --test`, then test files: unless given, all but those of the folder
// `nightly`. `--prepare` runs none, and `--prepared` uses the project as it is.
import { spawn, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import { join } from "node:path";
import { FRESH, NPM_TESTS, fromRoot } from "../../../../tests/kit/paths.js";
import { EXAMPLES, HASH_FILE, hashSources } from "./sources.js";

const here = join(import.meta.dirname, "..");

/** A file that takes as long hangs, on however busy a machine. */
const MAX_TEST_MS = 900_000;
/** Most files wait for timers. Each has its own servers, and its own names for files. */
const CONCURRENT_FILES = 2 * availableParallelism();

function run(command, args, options = {}) {
    const { status, error, stdout } = spawnSync(command, args, { stdio: ["ignore", "pipe", "inherit"], encoding: "utf8", ...options });
    if (error !== undefined || status !== 0) {
        console.error(`${command} ${args.join(" ")}: ${error?.message ?? `status ${status}`}`);
        process.exit(1);
    }
    return stdout;
}

function link(target, path) {
    rmSync(path, { force: true });
    symlinkSync(target, path);
}

function prepare() {
    for (const folder of [here, NPM_TESTS]) {
        if (!existsSync(join(folder, "node_modules"))) {
            console.error(`test: ${folder}/node_modules is not there; run \`just setup\``);
            process.exit(1);
        }
    }
    const sources = hashSources();
    rmSync(FRESH, { recursive: true, force: true });
    mkdirSync(FRESH, { recursive: true });
    const [{ filename }] = JSON.parse(run("npm", ["pack", "--json", "--silent", "--pack-destination", join(FRESH, "..")], { cwd: here }));

    writeFileSync(join(FRESH, "package.json"), JSON.stringify({ name: "fresh", private: true, type: "module", dependencies: { redlatch: `file:../${filename}` } }));
    run("npm", ["install", "--offline", "--no-audit", "--no-fund", "--silent"], { cwd: FRESH });

    // Programs in the project find the tests' packages one folder up, and the tests find its own.
    const modules = join(NPM_TESTS, "node_modules");
    link(modules, join(FRESH, "../node_modules"));
    link(join(FRESH, "node_modules/redlatch"), join(modules, "redlatch"));
    for (const name of EXAMPLES) {
        const copy = join(FRESH, `example-${name}`);
        cpSync(fromRoot(`examples/${name}`), copy, { recursive: true, filter: (path) => !/node_modules|\.dev\.vars/.test(path) });
        link(copy, join(modules, `example-${name}`));
    }
    writeFileSync(HASH_FILE, sources);
}

const args = process.argv.slice(2).filter((arg) => arg !== "--prepared");
if (!process.argv.includes("--prepared")) prepare();
if (args[0] === "--prepare") process.exit(0);

const isTest = (name) => name.endsWith(".test.js");
const flags = args.filter((arg) => !isTest(arg));
const files = (args.some(isTest) ? args : readdirSync(NPM_TESTS)).filter(isTest).map((file) => file.replace(/^.*\btest\//, ""));
const tests = spawn(
    process.execPath,
    ["--test", `--test-concurrency=${CONCURRENT_FILES}`, "--test-force-exit", `--test-timeout=${MAX_TEST_MS}`, ...flags, ...files],
    // In a group of its own, so that whoever ends this ends every test with the servers that it
    // started.
    { cwd: NPM_TESTS, stdio: "inherit", detached: true },
);
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.kill(-tests.pid, signal));
tests.once("exit", (code) => process.exit(code ?? 1));
