"""The examples in the docs of the last release work with today's CLI, package and crates."""

import functools
import re
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

from last_release import HARNESS, NPM, ROOT, TOKIO_FEATURES, WORK, checkout, environment, run
from servers import start_servers, until

# `redlatch` as a command: not a crate to add, a folder, or `redlatch-harness`.
CALL = re.compile(r"(^|\$\(|\| |^flock \S+ )redlatch (?=[a-z-]+( |$))")
# Prose that names a command or a flag, without the arguments that it needs.
MENTION = re.compile(
    r"redlatch (run|lead|acquire|extend|release|revoke|status)( --(?!help)[a-z-]+)?"
    r"|redlatch --key-prefix \S+"
)
STUBS = "report.sh export.sh backup.sh scheduler report backup python3 sleep a b COMMAND DAEMON …"
# JavaScript that is only checked against the types: how to recognize it, and why it does not run.
UNRUNNABLE = {
    "upstash(": "a handler for Workers or Next.js, with Upstash",
    "upstashFromEnv(": "a handler or a program, with Upstash",
    'connect("https://': "a handler for Next.js, with a REST API",
    "connect(env.REDIS_URL": "a handler for Workers",
    "connect(env.UPSTASH": "a handler for Workers, with Upstash",
    "extends DurableObject": "a Durable Object of Workers",
    'runtime = "edge"': "a handler for Next.js",
    "webdis(": "a page, with Webdis",
    "await write(report": "a part of a program",
    "await write(lock.fence).finally": "a part of a program",
    "export const redlatch": "the module of a framework that connects",
    "export const locks": "the same, at the first use",
    "export const { redlatch": "the same, with a function that disconnects",
    '/locks.js"': "a handler that imports this module",
    "import Redlock": "only an import",
}


def released(find):
    """Maps each example to a place that has it. Fails if there is none."""
    examples = {code: str(place) for place, code in find(checkout())}
    assert examples, f"{find.__name__} finds nothing"
    return examples


@functools.cache
def pages(tree):
    files = sorted(it for it in tree.rglob("*.md") if "node_modules" not in it.parts)
    return {file.relative_to(tree): file.read_text() for file in files}


def blocks(text, *languages):
    found = re.findall(r"^ *```(\w*).*\n((?s:.*?))^ *```", text, re.MULTILINE)
    return [code for language, code in found if language in languages]


def added_lines(text):
    return re.findall(r"^\+(.*)", "".join(blocks(text, "diff")), re.MULTILINE)


def shell_lines(tree):
    """Finds calls in blocks, crontabs, units, prose and the help. They need no other lines."""
    lines = []
    for page, text in pages(tree).items():
        code = "".join(blocks(text, "sh", "")).replace("\\\n", "")
        code = re.sub(r"^([\d*]+ +){5}\S*/|^Exec\w+=", "", code, flags=re.MULTILINE)
        # Tables escape the bar of a pipe.
        spans = re.findall(r"`([^`\n]+)`", text.replace("\\|", "|"))
        prose = [it for it in spans if not MENTION.fullmatch(it)]
        lines += [(page, it) for it in [*code.splitlines(), *added_lines(text), *prose]]

    source = (tree / "crates/redlatch-cli/src/args.rs").read_text().replace("\\\\\n", "")
    for example in re.findall(r'Examples?:((?:[^"\\\n]|\\[\\"]|\n(?!\n))*)', source):
        lines += [("--help", it) for it in re.sub(r"\\(.)", r"\1", example).splitlines()]
    return [(place, line.strip()) for place, line in lines if CALL.search(line.strip())]


def configurations(tree):
    for page, text in pages(tree).items():
        yield from ((page, it) for it in blocks(text, "toml") if it.startswith("nodes"))


def acl_lines(tree):
    for page, text in pages(tree).items():
        yield from ((page, it) for it in blocks(text, "") if it.startswith("ACL SETUSER"))


def javascript(tree):
    for page, text in pages(tree).items():
        found = blocks(text, "js") + added_lines(text)
        found += re.findall(r'(?s)<script type="module">(.*?)</', "".join(blocks(text, "html")))
        if page.name == "recipes.md":
            # The page on frameworks ends with two more recipes.
            found += blocks(pages(tree).get(Path("examples/frameworks/README.md"), ""), "js")[-2:]
            # The first block connects for all others. A recipe may open another connection.
            # An indented block is an excerpt of an example.
            start, *recipes = (it for it in found if not it.startswith(" "))
            end = "for (const client of clients) await client.quit();" if "clients" in start else ""
            found = [f"{start}{recipe}{end}\nprocess.exit();\n" for recipe in recipes]
        yield from ((page, code) for code in found if 'from "redlatch' in code)


def rust_programs(tree):
    for crate in "redlatch", "redlatch-core":
        for file in sorted(tree.glob(f"crates/{crate}/examples/*.rs")):
            yield file.relative_to(tree), file.read_text()
    for page, text in pages(tree).items():
        yield from ((page, code) for code in blocks(text, "rust") if "fn main" in code)


def rustdoc(tree):
    core = [tree / "crates/redlatch-core/src" / name for name in ("lib.rs", "session.rs")]
    for file in [*sorted(tree.glob("crates/redlatch/src/**/*.rs")), *core]:
        # Their features would need another build of the crate.
        if file.stem in ("fake", "metrics", "clock_faults"):
            continue
        text = file.read_text().replace('env!("CARGO_MANIFEST_DIR")', f'"{tree}/crates/redlatch"')
        lines = re.findall(r"^ *//[/!] ?(?:#(?: |$))?(.*\n)", text, re.MULTILINE)
        docs = "".join(lines).replace('#[cfg(feature = "alloc")]', "")
        yield from ((file.relative_to(tree), it) for it in blocks(docs, "", "no_run"))


def never_called(examples):
    """Makes a program of parts that are only compiled. As in rustdoc, `?` may be used."""
    # An example with its own `main` consists of items.
    module = "// {}\nmod _{} {{\n{}}}\n"
    function = "// {}\nfn _{}() {{ let _ = || {{\n{}}}; }}\n"
    functions = [
        (module if "fn main" in code else function).format(place, number, code)
        for number, (code, place) in enumerate(examples.items())
    ]
    return "#![allow(warnings)]\nfn main() {}\n" + "".join(functions)


def with_urls_of(servers, text):
    """Replaces each address, so that no example reaches a server that is not ours."""
    urls = {}

    def ours(match):
        return urls.setdefault(match[0], servers[len(urls) % len(servers)].url)

    return re.sub(r"""\b(redis|valkey)[\w+]*://[^\s,"']+""", ours, text)


def with_hosts_of(servers, code):
    hosts = [f"{it}.example.com" for it in "abc"]
    ports = [it.port for it in servers]
    code = with_urls_of(servers, code)
    for host, port in zip(hosts, ports, strict=True):
        code = code.replace(f'host: "{host}", port: 6379', f'host: "127.0.0.1", port: {port}')
    # A list of hosts with one port becomes a list of ports with one host.
    code = code.replace(", ".join(f'"{it}"' for it in hosts), ", ".join(ports))
    code = re.sub(r"\{ (host\w*), port: 6379 \}", r'{ \1: "127.0.0.1", port: \1 }', code)
    assert not re.search(r"example\.com|\b6379\b|https?://|REDIS_URL", code), code
    return code


def runtime(code):
    modules = NPM.parent / "node_modules"
    if 'from "bun"' in code:
        return [min(modules.glob("@oven/bun-*/bin/bun")), "--no-install"]
    if "Deno." in code:
        flags = "--allow-net --allow-env --node-modules-dir=manual --no-lock --cached-only"
        return [min(modules.glob("@deno/*/deno")), "run", *flags.split()]
    return ["node"]


class Examples(unittest.TestCase):
    def setUp(self):
        self.servers = self.enterContext(start_servers(3))
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = environment(self.servers) | {"XDG_CONFIG_HOME": str(self.folder)}
        self.env.pop("REDLATCH_CONFIG", None)

    def forget(self):
        """Removes locks, and marks of jobs that are done."""
        for server in self.servers:
            server.ask("FLUSHALL")

    def shell(self, script):
        return run("sh", "-ec", script, cwd=self.folder, env=self.env, stdin=subprocess.DEVNULL)

    def test_shell_lines_succeed(self):
        for name in STUBS.split():
            (self.folder / name).write_text('#!/bin/sh\necho "stub with fence $REDLATCH_FENCE"\n')
            (self.folder / name).chmod(0o755)
        self.env["PATH"] = f"{self.folder}:{self.env['PATH']}"

        for line, place in released(shell_lines).items():
            script = re.sub(r" (/usr/local/bin|/run)/", " ./", with_urls_of(self.servers, line))
            script = re.sub(r"/etc/\S+\.toml", "/dev/null", script)
            # These are about a lock that is held.
            if held := re.search(
                r"redlatch (status|revoke|extend|release)\b.*?( \w[\w-]*)?$", line
            ):
                take = f"lease=$(redlatch acquire --ttl 10m {held[2] or 'report'})"
                script = f'{take}\n(umask 077; echo "$lease" >report.lease)\n{script}'
            # It has findings about servers that are set up for tests, or slow for a moment.
            if "redlatch doctor" in line:
                script += " || [ $? = 1 ]"
            with self.subTest(line, place=place):
                self.forget()
                output = self.shell(script)
                if " -- " in line:
                    self.assertRegex(output, r"fence \d+|writing the report")

    def test_a_daemon_of_a_deploy_script_lives_on_without_the_lock(self):
        self.addCleanup(self.shell, "redis-cli -s socket shutdown nosave || true")
        daemon = "redis-server --port 0 --unixsocket socket --pidfile pid --daemonize yes"
        # A command that waits for the daemon fails after this time, and not after an hour.
        self.shell(f"redlatch run --max-hold 1m deploy -- {daemon}")
        until(
            "the daemon answers", lambda: "PONG" in self.shell("redis-cli -s socket ping || true")
        )
        self.shell("redlatch run --wait 10s deploy -- redis-cli -s socket ping")

    def test_a_script_runs_with_64_open_files(self):
        for command in "run --once 10m", "lead", "run --limit 3":
            self.forget()
            self.assertEqual(self.shell(f"ulimit -n 64; redlatch {command} a -- echo ran"), "ran\n")

    def test_the_adapter_follows_the_protocol(self):
        [python] = ROOT.glob("target/adapters/plain/**/bin/python")
        adapter = checkout() / "harness/adapters/plain/adapter.py"
        run(HARNESS, "adapter", "check", "--", python, adapter)

    def test_configuration_files_name_the_nodes(self):
        del self.env["REDLATCH_NODES"]
        for text, place in released(configurations).items():
            (self.folder / "nodes.toml").write_text(with_urls_of(self.servers, text))
            with self.subTest(place):
                self.shell("redlatch run --config nodes.toml job -- true")

    def test_the_rights_of_an_acl_line_suffice(self):
        for line, place in released(acl_lines).items():
            self.shell("redlatch load-scripts")
            for server in self.servers:
                server.ask("ACL", "DELUSER", "a")
                self.assertEqual(server.ask(*line.split()), ["OK"])
            nodes = self.env["REDLATCH_NODES"].replace("//", "//a:PASSWORD@")
            with self.subTest(place):
                self.shell(f"REDLATCH_NODES={nodes} redlatch run --key-prefix a: job -- true")

    def test_javascript_programs_take_their_locks(self):
        for code, place in released(javascript).items():
            if any(mark in code for mark in UNRUNNABLE):
                continue
            file = NPM / "released-example.mjs"
            file.write_text(with_hosts_of(self.servers, code))
            with self.subTest(place, code=code):
                self.forget()
                self.assertRegex(run(*runtime(code), file, cwd=NPM, env=self.env), r"fence \d+")

    def test_other_javascript_fits_the_types(self):
        folder = NPM / "released-examples"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        rest = "declare const clients: any[], report: any, write: any;"
        rest += 'declare var redlatch: import("redlatch").Redlatch;'
        rest += 'declare module "*/locks.js" { const redlatch: import("redlatch").Redlatch;'
        rest += "function locks(): Promise<typeof redlatch>; }"
        # ioredis declares a plain `Error` for the errors of sockets.
        rest += "interface Error { code?: string }"
        # In JavaScript, Hono cannot know the type of a Worker's bindings.
        for module in "cloudflare:workers", "hono", "bullmq", "*/payments.js":
            rest += f'declare module "{module}";'
        (folder / "rest.d.ts").write_text(rest)
        for number, (code, place) in enumerate(released(javascript).items()):
            if any(mark in code for mark in UNRUNNABLE):
                # Without a type, nothing that is done with the variable would be checked.
                typed = code.replace("let redlatch;", "/** @type {Redlatch} */ let redlatch;")
                (folder / f"{number}-{re.sub(r'[^a-z0-9]', '-', place)}.mjs").write_text(typed)
        self.assertTrue(any(folder.glob("*.mjs")))
        options = "--allowJs --checkJs --strict false --skipLibCheck --noEmit --target es2022"
        options += " --module nodenext --types node"
        run("../node_modules/.bin/tsc", *options.split(), *folder.iterdir(), cwd=NPM)

    def test_rust_programs_take_their_locks_and_the_api_docs_compile(self):
        parts = never_called(released(rustdoc))
        *programs, _ = build_all(released(rust_programs) | {parts: "rustdoc"})
        # Side by side, because some work for ten seconds.
        started = [(self.start(file, code), code, place) for file, code, place in programs]
        for (process, log), code, place in started:
            with self.subTest(place):
                if "ctrl_c" in code:
                    interrupt(process, log, "scheduling with fence")
                self.assertEqual(process.wait(120), 0, log.read_text())
                self.assertRegex(log.read_text(), "with fence|step 10 of 10")

    def test_the_example_projects_compile(self):
        check_projects()

    def start(self, program, code):
        servers = self.enterContext(start_servers(3))
        # A driver of its own takes the nodes as arguments.
        scheme = "redis://" if "redlatch_core::embed" in code else ""
        nodes = [f"{scheme}127.0.0.1:{it.port}" for it in servers if "redlatch_core" in code]
        log = self.folder / program.name
        with log.open("w") as out:
            env = environment(servers) | {"FIRST_NODE": servers[0].url}
            process = subprocess.Popen([program, *nodes], env=env, stdout=out, stderr=out)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process, log


def interrupt(process, log, last_words):
    until(last_words, lambda: last_words in log.read_text() or process.poll() is not None)
    process.send_signal(signal.SIGINT)


def build_all(programs):
    """Builds them in one project, with the features of the other checks: the rest is cached."""
    project = WORK / "examples"
    shutil.rmtree(project, ignore_errors=True)
    (project / "src/bin").mkdir(parents=True)
    shutil.copy(ROOT / "Cargo.lock", project)
    (project / "Cargo.toml").write_text(f"""
        package = {{ name = "examples", edition = "2024" }}
        profile.dev.debug = false
        [workspace]
        [dependencies]
        redlatch = {{ path = "{ROOT}/crates/redlatch", default-features = false }}
        redlatch-core = {{ path = "{ROOT}/crates/redlatch-core", features = ["alloc"] }}
        getrandom = "0.4"
        redis = {{ version = "1", default-features = false }}
        rustix = {{ version = "1", features = ["time"] }}
        tokio = {{ version = "1", features = {TOKIO_FEATURES} }}
    """)
    built = []
    for number, (code, place) in enumerate(programs.items()):
        name = re.sub(r"\W", "-", f"example-{number}-{place}")
        # The test's own server takes the place of the one on the default port.
        ours = code.replace('"redis://localhost"', 'std::env::var("FIRST_NODE").unwrap().as_str()')
        (project / f"src/bin/{name}.rs").write_text(ours)
        built.append((WORK / "target/debug" / name, code, place))
    run("cargo", "build", "--quiet", "--target-dir", WORK / "target", cwd=project)
    return built


def check_projects():
    """Checks the projects that users copy, in a workspace whose other crates are today's."""
    projects = ["examples/cargo-test", "examples/fred", "examples/plugin"]
    workspace = WORK / "projects"
    for name in projects:
        shutil.copytree(checkout() / name, workspace / name, dirs_exist_ok=True)
        manifest = workspace / name / "Cargo.toml"
        manifest.write_text(manifest.read_text().replace('"../../', f'"{ROOT}/'))

    text = (ROOT / "Cargo.toml").read_text().replace('path = "', f'path = "{ROOT}/')
    text = re.sub(r"(?s)members = \[.*?\]", f"members = {projects}", text)
    (workspace / "Cargo.toml").write_text(text)
    shutil.copy(ROOT / "Cargo.lock", workspace)
    run("cargo", "check", "--all-targets", "--target-dir", WORK / "target", cwd=workspace)
