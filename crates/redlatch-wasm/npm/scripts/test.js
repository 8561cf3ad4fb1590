// Packs the package, installs the tarball in a fresh folder, and runs the tests there.
// Arguments: flags of `node --test`, then test files, all unless given. `--prepare` runs none, and
// `--prepared` uses the folder as it is.
import { spawn, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";

const here = join(import.meta.dirname, "..");
const base = join(here, "../../../target/npm");
const fresh = join(base, "fresh");

/** A file that takes as long hangs, on however busy a machine. */
const MAX_TEST_MS = 900_000;

function run(command, args, options = {}) {
    const { status, error, stdout } = spawnSync(command, args, { stdio: ["ignore", "pipe", "inherit"], encoding: "utf8", ...options });
    if (error !== undefined || status !== 0) {
        console.error(`${command} ${args.join(" ")}: ${error?.message ?? `status ${status}`}`);
        process.exit(1);
    }
    return stdout;
}

function prepare() {
    for (const folder of [here, join(here, "test")]) {
        if (!existsSync(join(folder, "node_modules"))) {
            console.error(`test: ${folder}/node_modules is not there; run \`just setup\``);
            process.exit(1);
        }
    }
    rmSync(fresh, { recursive: true, force: true });
    mkdirSync(fresh, { recursive: true });
    const [{ filename }] = JSON.parse(run("npm", ["pack", "--json", "--silent", "--pack-destination", base], { cwd: here }));

    // The tests find their other packages one folder up.
    const modules = join(base, "node_modules");
    rmSync(modules, { force: true });
    symlinkSync(join(here, "test/node_modules"), modules);
    cpSync(join(here, "test"), fresh, { recursive: true, filter: (path) => !path.includes("node_modules") && !/package(-lock)?\.json$/.test(path) });
    for (const name of ["worker", "self-test"]) {
        cpSync(join(here, "../../../examples", name), join(fresh, `example-${name}`), { recursive: true, filter: (path) => !/node_modules|\.dev\.vars/.test(path) });
    }
    writeFileSync(join(fresh, "package.json"), JSON.stringify({ name: "fresh", private: true, type: "module", dependencies: { redlatch: `file:../${filename}` } }));
    run("npm", ["install", "--offline", "--no-audit", "--no-fund", "--silent"], { cwd: fresh });
}

const args = process.argv.slice(2).filter((arg) => arg !== "--prepared");
if (!process.argv.includes("--prepared")) prepare();
if (args[0] === "--prepare") process.exit(0);

const files = args.length > 0 ? args : readdirSync(fresh).filter((name) => name.endsWith(".test.js"));
const tests = spawn(
    process.execPath,
    ["--test", "--test-concurrency=1", "--test-force-exit", `--test-timeout=${MAX_TEST_MS}`, ...files],
    // In a group of its own, so that whoever ends this ends every test with the servers that it
    // started.
    { cwd: fresh, stdio: "inherit", detached: true },
);
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.kill(-tests.pid, signal));
tests.once("exit", (code) => process.exit(code ?? 1));
