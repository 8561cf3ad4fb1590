"""The examples in the docs of the last release work with today's CLI, package and crates."""

import functools
import re
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

from last_release import HARNESS, NPM, ROOT, checkout, environment, run
from libraries import cargo, today
from servers import start_servers, until

# `redlatch` as a command: not a crate to add, a folder, or `redlatch-harness`.
CALL = re.compile(r"(^|\$\(|\| |^flock \S+ )redlatch (?=[a-z-]+( |$))")
# Prose that names a command or a flag, without the arguments that it needs.
MENTION = re.compile(
    r"redlatch (run|lead|acquire|extend|release|revoke|status)( --(?!help)[a-z-]+)?"
    r"|redlatch --key-prefix \S+"
)
STUBS = "report.sh export.sh backup.sh scheduler backup python3"
# JavaScript that is only checked against the types: how to recognize it, and why it does not run.
UNRUNNABLE = {
    'connect("https://': "a handler for Next.js, with a REST API",
    "connect(env.REDIS_URL": "a handler for Workers",
    "connect(env.UPSTASH": "a handler for Workers, with Upstash",
    "extends DurableObject": "a Durable Object of Workers",
    "webdis(": "a page, with Webdis",
    "await write(report": "a part of a program",
    "await write(lock.fence).finally": "a part of a program",
    "export const locks": "the module of a framework that connects at the first use",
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
            found = [f"{start}{recipe}\nprocess.exit();\n" for recipe in recipes]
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
        # Its example needs a Prometheus exporter, on which the crates do not depend.
        if file.stem == "metrics":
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
    ours = f'host: "127.0.0.1", port: {servers[1].port}'
    code = with_urls_of(servers, code).replace('host: "b.example.com", port: 6379', ours)
    assert not re.search(r"example\.com|\b6379\b|https?://|REDIS_URL", code), code
    return code


def runtime(code):
    if 'from "bun"' in code:
        return [min(NPM.parent.glob("node_modules/@oven/bun-*/bin/bun")), "--no-install"]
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
        for module in "cloudflare:workers", "bullmq", "*/payments.js":
            rest += f'declare module "{module}";'
        (folder / "rest.d.ts").write_text(rest)
        for number, (code, place) in enumerate(released(javascript).items()):
            if any(mark in code for mark in UNRUNNABLE):
                (folder / f"{number}-{re.sub(r'[^a-z0-9]', '-', place)}.mjs").write_text(code)
        self.assertTrue(any(folder.glob("*.mjs")))
        options = "--allowJs --checkJs --strict false --skipLibCheck --noEmit --target es2022"
        options += " --module nodenext --types node"
        run("../node_modules/.bin/tsc", *options.split(), *folder.iterdir(), cwd=NPM)

    def test_rust_programs_take_their_locks(self):
        examples = released(rust_programs).items()
        programs = [(self.compile(code, place), code, place) for code, place in examples]
        # Side by side, because some work for ten seconds.
        started = [(self.start(file, code), code, place) for file, code, place in programs]
        for (process, log), code, place in started:
            with self.subTest(place):
                if "ctrl_c" in code:
                    interrupt(process, log, "scheduling with fence")
                self.assertEqual(process.wait(120), 0, log.read_text())
                self.assertRegex(log.read_text(), "with fence|step 10 of 10")

    def test_the_api_docs_compile(self):
        self.compile(never_called(released(rustdoc)), "rustdoc", "--emit=metadata")

    def test_the_example_projects_compile(self):
        [metadata] = cargo(checkout(), "metadata", "--format-version=1", "--no-deps")
        packages = {it["name"]: it for it in metadata["packages"]}
        for name in "my-lock", "redlatch-example-fred", "redlatch-plugin":
            with self.subTest(name):
                check_project(packages[name], self.folder)

    def compile(self, code, place, *flags):
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        source = folder / (re.sub(r"\W", "_", place) + ".rs")
        # The test's own server takes the place of the one on the default port.
        ours = 'std::env::var("FIRST_NODE").unwrap().as_str()'
        source.write_text(code.replace('"redis://localhost"', ours))
        packages = ["redlatch", "redlatch-core"]
        today().compile(source, f"--out-dir={folder}", *flags, packages=packages)
        return source.with_suffix("")

    def start(self, program, code):
        servers = self.enterContext(start_servers(3))
        # A driver of its own takes the nodes as arguments.
        scheme = "redis://" if "redlatch_core::embed" in code else ""
        nodes = [f"{scheme}127.0.0.1:{it.port}" for it in servers if "redlatch_core" in code]
        log = program.with_suffix(".log")
        with log.open("w") as out:
            env = environment(servers) | {"FIRST_NODE": servers[0].url}
            process = subprocess.Popen([program, *nodes], env=env, stdout=out, stderr=out)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process, log


def interrupt(process, log, last_words):
    until(last_words, lambda: last_words in log.read_text() or process.poll() is not None)
    process.send_signal(signal.SIGINT)


def check_project(package, folder):
    """Checks each target of a project that users copy, with the dependencies that it has today."""
    flags = ["--emit=metadata", f"--out-dir={folder}"]
    # The other targets use the library.
    for target in sorted(package["targets"], key=lambda it: it["kind"] != ["lib"]):
        name = target["name"].replace("-", "_")
        kind = "--test" if "test" in target["kind"] else f"--crate-type={target['crate_types'][0]}"
        today().compile(
            Path(target["src_path"]),
            f"--crate-name={name}",
            kind,
            *flags,
            packages=[package["name"]],
            CARGO_BIN_EXE_adapter="adapter",
        )
        if target["kind"] == ["lib"]:
            flags.append(f"--extern={name}={folder}/lib{name}.rmeta")
