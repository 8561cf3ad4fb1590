// The manual's advice that is no whole program, read from its pages and run on a real server.
import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { transform } from "esbuild";
import { useServers } from "../../../../tests/kit/fleet.js";
import { CLI, fromRoot } from "../../../../tests/kit/paths.js";
import { folder, run } from "../../../../tests/kit/processes.js";
import "./installed.js";

const [server] = await useServers(1);
const url = `redis://127.0.0.1:${server.port}`;
const env = { ...process.env, REDIS_URL: url, REDLATCH_NODES: url };

const FRAMEWORKS = "../examples/frameworks/README";
const read = (page) => readFileSync(fromRoot(`docs/${page}.md`), "utf8");

function blocks(page, language) {
    const [, ...rests] = read(page).split(`\`\`\`${language}\n`);
    return rests.map((rest) => rest.split("```")[0]);
}

async function shell(script, expected = 0) {
    const patient = 'redlatch() { verb=$1; shift; "$0" "$verb" --node-timeout 9s "$@"; }';
    const { code, out, log } = await run("sh", ["-ec", `${patient}\n${script}`, CLI], { env });
    assert.equal(code, expected, log);
    return out;
}

/** Runs a program, which has to end by itself. */
async function node(file, program) {
    writeFileSync(file, program.replace("keyPrefix:", "nodeTimeout: 60_000, keyPrefix:"));
    const { code, out, log } = await run(process.execPath, [file], { env });
    assert.equal(code, 0, log);
    return out;
}

test("each example of the page on using a lock takes its lock, and frees it", async () => {
    const start = `import { connect } from "redlatch/connect";
        const redlatch = await connect(process.env.REDIS_URL, { keyPrefix: "lock:" });
        const write = async () => 1, db = { query: async () => ({ rowCount: 1 }) };`;
    const examples = blocks("using", "js");
    assert.equal(examples.length, 9);

    for (const code of examples) {
        await node("manual-using.js", start + code);
        assert.equal(await server.client.del("redlatch:fence:{lock:report}"), 1, code);
        assert.equal(await server.client.exists("lock:report"), 0, code);
    }
});

test("a library that imports node-redlock gets the drop-in from the local package", async () => {
    const cwd = folder();
    const write = (file, text) => writeFileSync(join(cwd, file), text);
    mkdirSync(join(cwd, "library"));
    write(
        "library/package.json",
        '{ "name": "library", "version": "1.0.0", "dependencies": { "redlock": "^5.0.0-beta.2" } }',
    );
    write("library/index.cjs", 'exports.required = require("redlock").default;');
    write("library/index.mjs", 'export { default as imported } from "redlock";');

    const { version } = JSON.parse(readFileSync("node_modules/redlatch/package.json"));
    const redlatch = `file:${fromRoot(`target/npm/redlatch-${version}.tgz`)}`;
    write(
        "package.json",
        JSON.stringify({ dependencies: { redlatch, library: "file:library-1.0.0.tgz" } }),
    );
    write(
        "main.mjs",
        `import Redlock from "redlatch/redlock";
        import { required } from "library/index.cjs";
        import { imported } from "library/index.mjs";
        console.log(required === Redlock, imported === Redlock);`,
    );

    const [steps] = blocks("migrating-from-node-redlock", "sh");
    const script = `npm pack --silent ./library\n${steps}node main.mjs`;
    const { out, log } = await run("sh", ["-ec", script], {
        cwd,
        env: { ...env, npm_config_offline: "true" },
    });
    assert.match(out, /true true/, log);
});

test("locks.js locks, and lets its process end", async () => {
    const use = 'await (await locks()).using("a", 600_000, () => console.log("held"));';
    const locks = blocks(FRAMEWORKS, "js").find((code) => code.includes("export const locks"));
    assert.equal(await node("manual-locks.js", locks + use), "held\n");
});

test("two replicas of the NestJS module run one job, even if they shut down at once", async () => {
    // Stands in for Nest: creates the providers, fires the job, and calls the hooks in its order.
    const program = `
        let providers;
        const Injectable = () => () => {}, Cron = Injectable, ScheduleModule = { forRoot() {} };
        const Module = (module) => () => void (providers = module.providers);
        ${blocks(FRAMEWORKS, "ts")[0].replaceAll(/^import .*@nestjs.*/gm, "")}
        for (const _replica of [1, 2]) {
            const reports = new Reports(await providers.at(-1).useFactory());
            reports.nightly();
            await reports.beforeApplicationShutdown();
        }`.replace("new Date()", "new Date(0)");
    const tsconfigRaw = { compilerOptions: { experimentalDecorators: true } };
    const { code } = await transform(program, { loader: "ts", tsconfigRaw });
    assert.equal(await node("manual-nest.js", code), "writing the report\n");
});

test("with a restart guard, the cron line needs the flag that its page names", async () => {
    const page = read("services");
    const [, line] = /^0 3 .*\/(redlatch run .*) -- /m.exec(page);
    const [, guard, flag] = /With `(--restart-guard .*?)`, add `(.*?)`/.exec(page);
    await shell("redlatch declare-fresh");
    await shell(`${line} ${guard} -- echo ran`, 64);
    assert.equal(await shell(`${line} ${guard} ${flag} -- echo ran`), "ran\n");
});

test("the cron lines for short periods skip an overlap in silence", async () => {
    const lines = (read("services") + read("../examples/deploy/README")).match(
        /(?<=^\*\/5 .*? \$HOME\/.cargo\/bin\/).*(?= -- )/gm,
    );
    const scripts = lines.map((line) =>
        line.replace("$HOME/.cargo/bin/redlatch", `${CLI}`).replace(" -- ", " --keep-nodes -- "),
    );
    assert.equal(scripts.length, 2);

    for (const script of scripts) assert.equal(await shell(`${script} -- echo ran`), "ran\n");
    await server.client.flushall();
    await shell("redlatch acquire --ttl 10m report");
    for (const script of scripts) assert.equal(await shell(`${script} -- echo ran 2>&1`), "");
    await server.client.flushall();
});

test("the lines that install the npm package fail if its build fails", async () => {
    const npm = 'npm() { [ "$1" = pack ] && return 1; echo installed; }';
    for (const page of ["../README", "quick-start", "../examples/self-test/README"]) {
        const [line] = /^.*npm pack .*(\nnpm install .*)?$/m.exec(read(page));
        const { code, out } = await run("sh", ["-c", `${npm}; ${line}`]);
        assert.deepEqual([code === 0, out], [false, ""], page);
    }
});

test("the replacements for flock hold the lock, and free it", async () => {
    const page = read("migrating").replaceAll("\\|", "|");
    const [, line] = /^\+(redlatch run --wait .*) -- /m.exec(page);
    const [, command] = /`-c 'COMMAND'` \| `(.*)`/.exec(page);
    assert.equal(await shell(`${line} ${command.replace("COMMAND", "echo ran")}`), "ran\n");

    const [, acquire, release] = /`flock -u 9` \| `(.*?)`, then `(.*?)`/.exec(page);
    await shell(`${acquire}; redlatch status report; ${release}`);
    assert.equal(await server.client.exists("report"), 0);
});
