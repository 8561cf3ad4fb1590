//! Tests of the line protocol: the bundled adapters conform, and each violation is reported.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use redlatch_harness::internal::{Adapter, Init, Options, adapters, rules};
use redlatch_harness::live::adapter::{AdapterCommand, AdapterError};
use redlatch_harness::live::node::{Backend, Node, Processes};

use crate::conclusive::first_conclusive;

const HARNESS: &str = env!("CARGO_BIN_EXE_redlatch-harness");
const PATIENCE: Duration = Duration::from_secs(30);
/// The first line of `example`, which makes it import `stand_in/redis.py` in place of redis-py.
pub(crate) const STAND_IN: &str = concat!(
    "import sys; sys.dont_write_bytecode = True; sys.path.insert(0, r'''",
    env!("CARGO_MANIFEST_DIR"),
    "/tests/live/stand_in''')\n"
);

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("adapters")
}

/// Returns the source of the Python adapter that `docs/adapters.md` links to, after `STAND_IN`.
pub(crate) fn example() -> String {
    let source = fs::read_to_string(folder().join("plain/adapter.py")).expect("the adapter plain");
    format!("{STAND_IN}{source}")
}

/// Returns the interpreter of the adapter `plain`, which has all dependencies of the example.
pub(crate) fn python() -> String {
    let plain = AdapterCommand::load(&folder().join("plain")).expect("the adapter plain");
    assert!(plain.is_installed(), "the adapter plain is not installed; run: just setup");
    plain.argv.into_iter().next().expect("its interpreter")
}

fn try_out(words: &[&str]) -> Output {
    let mut command = Command::new(HARNESS);
    command.current_dir(folder()).args(["adapter", "check"]).args(words);
    command.output().expect("the harness")
}

fn text(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    format!("{out}{}", String::from_utf8_lossy(&output.stderr))
}

fn assert_passes(words: &[&str]) {
    let output = try_out(words);
    let text = text(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    for (name, _) in rules() {
        assert!(text.lines().any(|line| line.contains(&format!(" {name} "))), "{name}: {text}");
    }
}

/// Writes `source` to a temporary folder. Returns the folder and the command that runs the file.
fn program(source: &str) -> (tempfile::TempDir, AdapterCommand) {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("adapter.py");
    fs::write(&path, source).expect("a file");
    let command = AdapterCommand::new(vec![python(), path.display().to_string()]);
    (folder, command)
}

fn start(count: usize) -> Vec<Arc<dyn Node>> {
    Processes::new().without_clocks().start(count).expect("redis-server; `just setup` installs it")
}

fn init(nodes: &[Arc<dyn Node>]) -> Init {
    let nodes = nodes.iter().map(|node| node.url()).collect();
    Init { nodes, client: "c0".into(), options: Options::default() }
}

fn exists(node: &Arc<dyn Node>, key: &str) -> bool {
    node.query(&["EXISTS", key]).expect("a reply")
}

#[test]
fn the_native_driver_keeps_to_the_protocol() {
    assert_passes(&["native"]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn the_example_of_the_page_keeps_to_the_protocol() {
    assert_passes(&["plain"]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn rslock_keeps_to_the_protocol() {
    assert_passes(&["rslock"]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn the_toy_keeps_to_the_protocol_though_its_locks_are_broken() {
    assert_passes(&["toy"]);
}

#[test]
fn the_help_lists_every_rule() {
    let help = text(&try_out(&["--help"]));
    for (name, _) in rules() {
        assert!(help.contains(&format!("\n  {name} (check")), "{name}: {help}");
    }
}

#[test]
fn every_adapter_has_a_manifest() {
    let found = adapters(&folder()).expect("all manifests");
    let names: Vec<&str> = found.iter().map(|it| it.name.as_str()).collect();
    let expected = [
        "connect",
        "native",
        "node-redlock",
        "plain",
        "pottery",
        "python-redis-lock",
        "redis-py-lock",
        "redlock",
        "redlock-py",
        "redlock-universal",
        "rslock",
        "toy",
        "wasm",
    ];
    assert_eq!(names, expected);
    for adapter in &found {
        assert!(!adapter.versions.is_empty() && !adapter.about.is_empty(), "{}", adapter.name);
    }
}

/// Plants `mistakes` in the example adapter, and asserts that `rule` fails with the text `told`.
fn assert_caught(rule: &str, told: &str, mistakes: &[(&str, &str)]) {
    assert_marked(("FAILED", 1), rule, told, mistakes);
}

fn assert_marked((mark, code): (&str, i32), rule: &str, told: &str, mistakes: &[(&str, &str)]) {
    let mut source = example();
    for (right, mistaken) in mistakes {
        let changed = source.replacen(right, mistaken, 1);
        assert_ne!(changed, source, "the example has no longer `{right}`");
        source = changed;
    }
    let (_folder, command) = program(&source);
    let mut words = vec!["--rule", rule, "--"];
    words.extend(command.argv.iter().map(String::as_str));

    // A busy machine can keep the rule from being tested: it is then skipped, or the status is 2.
    let is_conclusive = |output: &Output| {
        let is_skipped = text(output).contains(&format!("\n{:<6} {rule} ", "-"));
        output.status.code() != Some(2) && (mark == "-" || !is_skipped)
    };
    let output = first_conclusive(|_| try_out(&words), is_conclusive);

    let text = text(&output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    let begin =
        text.find(&format!("{mark:<6} {rule} ")).unwrap_or_else(|| panic!("{rule}: {text}"));
    assert!(text[begin..].contains(told), "{told}: {text}");
}

/// Edits after which the example encodes its names, and names each key in its grant.
pub(crate) const HASHED_KEY: [(&str, &str); 2] = [
    ("= request[\"resource\"]", "= request[\"resource\"].encode().hex()"),
    ("{\"handle\": handle,", "{\"handle\": handle, \"key\": resource,"),
];

const LOOP: &str = "for line in sys.stdin:";

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn prints_to_stdout_are_caught() {
    let mistake = (LOOP, "print('connected to redis://me:secret@host')\nfor line in sys.stdin:");
    assert_caught("start", "“connected to redis://***@host”", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_wrong_id_is_caught() {
    let mistake = ("\"id\": request[\"id\"]", "\"id\": request[\"id\"] + 1");
    assert_caught("start", "a reply with id 2, where the request 1", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn stdout_that_is_never_flushed_is_caught() {
    // Buffer stdout explicitly, because the environment may disable buffering.
    let buffer = ("import redis\n", "import redis\nsys.stdout = open(1, \"w\", 65536)\n");
    assert_caught("start", "flush stdout", &[("flush=True", "flush=False"), buffer]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_adapter_that_ends_is_caught_and_its_stderr_shown() {
    assert_caught("start", "ModuleNotFoundError", &[("import redis", "import no_such_module")]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_misspelt_field_is_caught() {
    assert_caught("free", "unknown field `valid`", &[("\"valid_ms\":", "\"valid\":")]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn no_reply_is_caught() {
    let mistake = ("    print(", "    if request[\"op\"] != \"acquire\": print(");
    assert_caught("free", "no reply to acquire", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_validity_above_the_ttl_is_caught() {
    assert_caught("free", "valid_ms 2", &[("= ttl_ms -", "= 2 * ttl_ms -")]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_handle_for_two_locks_is_caught() {
    assert_caught("free", "for two locks", &[("f\"h{count}\"", "\"h\"")]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_key_that_is_not_where_it_is_said_to_be_is_caught() {
    let mistake = ("\"caps\": []", "\"caps\": [], \"key\": \"lock:{resource}\"");
    assert_caught("key", "no node has the key", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_key_that_no_adapter_can_declare_is_skipped() {
    let database = ("socket_timeout=0.4", "socket_timeout=0.4, db=1");
    assert_marked(("-", 0), "key", "another database", &[database]);
    for rule in ["refused", "stale", "own-next"] {
        assert_marked(("-", 0), rule, "no node has the lock's key", &[database]);
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_key_that_lives_too_long_is_caught() {
    assert_caught("key", "longer than ttl_ms", &[("px=ttl_ms", "px=2 * ttl_ms")]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_lock_that_is_granted_twice_is_caught() {
    let told = "granted to a second client";
    assert_caught("taken", told, &[("nx=True, ", "")]);
    assert_caught("wait", told, &[("nx=True, ", "")]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_key_that_release_leaves_is_caught() {
    let mistake = ("redis.call('DEL', KEYS[1])", "1");
    assert_caught("release", "still have the key", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_command_that_compares_no_token_is_noted() {
    let mistake = ("redis.call('GET', KEYS[1]) == ARGV[1]", "true");
    assert_marked(("note", 0), "stale", "release deletes the key of another", &[mistake]);
    let op =
        r#""extend": lambda it: {"valid_ms": int(node.pexpire(locks[it["handle"]][0], 500))}, "#;
    let mistakes = pretend("extend", op);
    let mistakes = mistakes.each_ref().map(|(right, mistaken)| (*right, mistaken.as_str()));
    assert_marked(("note", 0), "stale", "extend changes the key of another", &mistakes);
    assert_marked(("ok", 0), "stale", "", &[]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_unknown_handle_that_is_released_is_caught() {
    let mistake = ("raise Failure(\"lost\", \"no lock is held under this handle\")", "return {}");
    assert_caught("handle", "`ok` true", &[mistake]);
}

/// Returns edits that make the example declare the capability `cap`, with the faulty implementation
/// `op`.
fn pretend<'a>(cap: &'a str, op: &'a str) -> [(&'static str, String); 2] {
    [("\"caps\": []", format!("\"caps\": [\"{cap}\"]")), ("OPS = {", format!("OPS = {{{op}"))]
}

fn assert_pretence_caught(rule: &str, told: &str, cap: &str, op: &str) {
    assert_pretence_marked(("FAILED", 1), rule, told, cap, op);
}

fn assert_pretence_marked(mark: (&str, i32), rule: &str, told: &str, cap: &str, op: &str) {
    let mistakes = pretend(cap, op);
    let mistakes = mistakes.each_ref().map(|(right, mistaken)| (*right, mistaken.as_str()));
    let used = if op.is_empty() { &mistakes[..1] } else { &mistakes[..] };
    assert_marked(mark, rule, told, used);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_extension_that_extends_nothing_is_caught() {
    let op = "\"extend\": lambda request: {\"valid_ms\": 1}, ";
    assert_pretence_caught("extend", "no key lives longer", "extend", op);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_extension_that_deletes_the_key_is_not_blamed_on_the_release() {
    let op = r#""extend": lambda it: {"valid_ms": node.delete(locks[it["handle"]][0])}, "#;
    assert_pretence_caught("extend", "the extension has deleted them", "extend", op);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_extension_that_counts_no_votes_is_noted() {
    for (mark, told, reply) in [
        ("note", "only a minority has the key", r#"{"valid_ms": 1}"#),
        ("ok", "", r#"{"ok": False, "kind": "lost", "error": "the key is gone"}"#),
    ] {
        let vote = r#"node.pexpire(locks[it["handle"]][0], it["ttl_ms"])"#;
        let op = format!(r#""extend": lambda it: {{"valid_ms": 1}} if {vote} else {reply}, "#);
        assert_pretence_marked((mark, 0), "extend", told, "extend", &op);
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn one_token_for_all_locks_of_a_process_is_noted() {
    let mistake = ("uuid.uuid4().hex", "'the-only-token'");
    assert_marked(("note", 0), "own-next", "the late release deleted the next lock", &[mistake]);
    assert_marked(("ok", 0), "own-next", "", &[]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_lock_that_one_process_gets_twice_is_noted_unless_it_is_declared_reentrant() {
    let token = ("uuid.uuid4().hex", "'the-only-token'");
    let reenters = ("if node.set(", "if node.get(resource) == token.encode() or node.set(");
    assert_marked(("note", 0), "own-held", r#"init with "reentrant":true"#, &[token, reenters]);

    let declares = ("\"caps\"", "\"reentrant\": True, \"caps\"");
    assert_marked(("note", 0), "own-held", "declares", &[token, reenters, declares]);
    assert_marked(("note", 0), "own-next", "declares", &[token, reenters, declares]);

    let wait = "    while resource in dict(locks.values()): time.sleep(1)\n    while True:";
    assert_marked(("ok", 0), "own-held", "", &[("    while True:", wait)]);
    assert_marked(("ok", 0), "own-held", "", &[token]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_hashed_key_is_judged_if_the_grant_names_it() {
    for rule in ["key", "release", "refused", "stale", "own-next"] {
        assert_marked(("ok", 0), rule, "", &HASHED_KEY);
    }
    let [hashes, names] = HASHED_KEY;
    assert_caught("key", "longer than ttl_ms", &[hashes, names, ("px=ttl_ms", "px=2 * ttl_ms")]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_late_reply_that_grants_the_next_acquire_is_noted() {
    let connect =
        ("    global node\n", "    global node, link\n    link = connect(request['nodes'][0])\n");
    let helpers = "def connect(url):
    return redis.ConnectionPool.from_url(url, socket_timeout=0.4).make_connection()

def take(resource, token, nx, px):
    link.send_command('SET', resource, token, 'NX', 'PX', px)
    return link.read_response(disconnect_on_error=False)

OPS = {";
    let mistakes = [(STAND_IN, ""), connect, ("node.set(", "take("), ("OPS = {", helpers)];
    assert_marked(("note", 0), "own-reply", "took its late reply", &mistakes);
    assert_marked(("ok", 0), "own-reply", "", &[]);
}

/// Asserts the mark of `own-reply` for a faulty client, which discards a connection only if a stale
/// reply has already arrived. It runs the statement `delay` before each command.
fn assert_pool_marked(mark: &str, told: &str, delay: &str) {
    let helpers = format!(
        "import select, socket, urllib.parse
link, has_timed_out = None, False

def send(*words):
    link.sendall(' '.join(words).encode() + b'\\r\\n')

def take(resource, token, nx, px):
    global link, has_timed_out
    {delay}
    if link is None or select.select([link], [], [], 0)[0]:
        link = socket.create_connection((url.hostname, url.port), timeout=1)
    send('SET', resource, token, 'NX', 'PX', str(px))
    try:
        return link.recv(5) == b'+OK\\r\\n'
    except TimeoutError:
        has_timed_out = True
        raise Failure('timeout', 'no reply')

OPS = {{"
    );
    let parse = "    global node, url\n    url = urllib.parse.urlparse(request['nodes'][0])\n";
    let mistakes =
        [("    global node\n", parse), ("node.set(", "take("), ("OPS = {", helpers.as_str())];
    assert_marked((mark, 0), "own-reply", told, &mistakes);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_late_reply_is_held_until_the_next_acquire_and_not_just_the_next_command() {
    let cleanup = "if has_timed_out: send('PING'); time.sleep(0.05)";
    assert_pool_marked("note", "took its late reply", cleanup);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_is_too_slow_to_meet_its_late_reply_does_not_pass() {
    let stall = "if has_timed_out: select.select([link], [], []); has_timed_out = False";
    assert_pool_marked("-", "did not arrive during the acquire", stall);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_reads_its_pending_reply_first_is_told_why_it_is_untested() {
    let drain = "if has_timed_out: link.settimeout(None); link.recv(5); has_timed_out = False";
    assert_pool_marked("-", "normal for a client that reads a pending reply", drain);
}

/// An edit that adds `stall(until)`, which stops the process until that shell command has ended.
const STALL: (&str, &str) = (
    "class Failure",
    "import os, signal, subprocess, threading

def stall(until):
    stopped = f'until grep -q stopped /proc/{os.getpid()}/status; do sleep 0.01; done'
    subprocess.Popen(['sh', '-c', f'{stopped}; {until}; kill -CONT {os.getpid()}'])
    os.kill(os.getpid(), signal.SIGSTOP)

def until_free(resource):
    port = node.info('server').decode().split('tcp_port:')[1].split()[0]
    return f'while redis-cli -p {port} exists {resource} | grep -q 1; do sleep 0.05; done'

class Failure",
);

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_waiter_that_stalls_until_the_release_does_not_pass() {
    // The helper bypasses the client's proxy, which would take its polls for attempts.
    let stall = "    if request['wait_ms'] > 1000: stall(until_free(resource))\n    while True:";
    for rule in ["wait", "long-wait"] {
        assert_marked(("-", 0), rule, "came too late", &[STALL, ("    while True:", stall)]);
        assert_marked(("ok", 0), rule, "", &[]);
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_stall_does_not_hide_the_retries_of_an_acquire_that_has_failed() {
    let retry = "def retry(resource):
    while node.exists(resource): time.sleep(0.05)
    stall('sleep 3')
    node.set(resource, 'late', px=120000)

OPS = {";
    let start = "if request['wait_ms']: threading.Thread(target=retry, args=[resource]).start()
            raise Failure(\"contended\"";
    let mistakes = [STALL, ("OPS = {", retry), ("raise Failure(\"contended\"", start)];
    assert_marked(("note", 0), "refused", "had given up took the lock", &mistakes);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_slow_start_breaks_no_rule() {
    let stall = ("    global node\n", "    global node\n    stall('sleep 11')\n");
    assert_marked(("note", 0), "start", "it is SET NX PX", &[STALL, stall]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_ttl_that_was_rounded_up_does_not_pass_because_it_has_run_down() {
    let rounds_up = ("px=ttl_ms):", "px=ttl_ms + 500):\n            time.sleep(0.6)");
    assert_marked(("-", 0), "key", "too long after the acquire", &[rounds_up]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_slow_adapter_that_leaves_its_process_group_is_caught() {
    let leaves = "import redis, os\nif os.fork():\n    os.wait()\n    sys.exit()\nos.setsid()\n";
    let is_slow = ("    while True:", "    time.sleep(0.5)\n    while True:");
    let told = "while its process group was stopped";
    assert_caught("pause", told, &[("import redis\n", leaves), is_slow]);
    assert_marked(("ok", 0), "pause", "", &[is_slow]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_cannot_read_a_stale_reply_is_not_accused() {
    let no_timeout = ("socket_timeout=0.4", "socket_timeout=None");
    assert_marked(("-", 0), "own-reply", "did not time out", &[no_timeout]);

    let reconnects = ("if node.set(", "if node.close() or node.set(");
    assert_marked(("ok", 0), "own-reply", "", &[no_timeout, reconnects]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_waiter_that_sleeps_through_an_expiry_is_noted() {
    // The waiter sleeps first, so it does not matter whether it arrives before the expiry.
    let mistake = ("    while True:", "    time.sleep(request['wait_ms'] / 1000)\n    while True:");
    assert_marked(("note", 0), "wake", "try again when the holder's ttl ends", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_key_that_waiters_keep_alive_is_not_called_free() {
    // Make the waiter keep writing the holder's token, so that the test works even if the waiter
    // arrives after the key has expired.
    let token = ("uuid.uuid4().hex", "'the-only-token'");
    let reset = "    while request['wait_ms'] and time.monotonic() < until:
        node.set(resource, token, px=ttl_ms)
        time.sleep(0.05)
    while True:";
    assert_marked(("note", 0), "wake", "was still there", &[token, ("    while True:", reset)]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_call_that_is_unavailable_or_times_out_proves_nothing() {
    for (rule, op, kind) in [
        ("long-wait", "extend", "unavailable"),
        ("revive", "extend", "timeout"),
        ("stale", "extend", "unavailable"),
        ("stale", "check", "timeout"),
    ] {
        let reply = format!(r#"{{"ok": False, "kind": "{kind}", "error": "slow"}}"#);
        let handler = format!(r#""{op}": lambda it: {reply}, "#);
        assert_pretence_marked(("-", 0), rule, "says nothing about the lock", op, &handler);
    }
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_lock_that_comes_back_after_its_ttl_is_caught() {
    let op = "\"extend\": lambda request: (node.set(*locks[request[\"handle\"]], px=request[\"ttl_ms\"]), {\"valid_ms\": 1})[1], ";
    assert_pretence_caught("revive", "whose keys had expired", "extend", op);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_lock_that_is_said_to_be_held_after_its_ttl_is_caught() {
    let op = "\"check\": lambda request: {\"valid_ms\": 1}, ";
    assert_pretence_caught("check", "whose ttl has passed", "check", op);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_fence_that_is_not_given_is_caught() {
    assert_pretence_caught("fence", "no fence", "fence", "");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_loss_that_is_not_told_is_caught() {
    assert_pretence_caught("lost", "no event", "lost_event", "");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_lock_that_does_not_end_is_caught() {
    let right = "locks[handle] = (resource, token)";
    let mistaken = format!("{right}; ttl_ms < 1000 and node.persist(resource)");
    assert_caught("expiry", "long after the ttl", &[(right, &mistaken)]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_adapter_that_does_not_bear_silent_nodes_is_caught() {
    let mistake = ("except redis.RedisError as error:", "except ZeroDivisionError as error:");
    assert_caught("nobody", "the process ended", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_adapter_that_does_not_bear_an_unknown_op_is_caught() {
    let mistake = ("raise Failure(\"other\", \"this", "sys.exit(\"this");
    assert_caught("unknown", "the process ended", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_adapter_that_leaves_its_process_group_is_caught() {
    let mistake = (
        "import redis\n",
        "import redis, os\nif os.fork():\n    os.wait()\n    sys.exit()\nos.setsid()\n",
    );
    assert_caught("pause", "while its process group was stopped", &[mistake]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn another_status_than_0_is_caught() {
    assert_caught("quit", "exit status: 3", &[("        break\n", "        sys.exit(3)\n")]);
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn an_adapter_that_outlives_its_stdin_is_caught() {
    let mistake = (
        LOOP,
        "import itertools\nfor line in itertools.chain(sys.stdin, iter(lambda: time.sleep(1), 1)):\n    if line is None: continue",
    );
    assert_caught("end", "still running", &[mistake]);
}

#[test]
fn what_is_not_installed_is_told_with_the_command_that_installs_it() {
    let tree = tempfile::tempdir().expect("a folder");
    let folder = tree.path().join("harness/adapters/absent");
    fs::create_dir_all(&folder).expect("a folder");
    let manifest = "about = \"x\"\nargv = [\"{target}/x\"]\npinned = [\"adapter.toml\"]\ninstall = [[\"true\"]]\n";
    fs::write(folder.join("adapter.toml"), manifest).expect("a manifest");
    let above = folder.parent().expect("its folder").display().to_string();
    let output = try_out(&["absent", "--adapters", &above]);
    let told = text(&output);
    assert_eq!(output.status.code(), Some(2), "{told}");
    assert!(told.contains("redlatch-harness adapter install absent"), "{told}");

    let absent = AdapterCommand::load(&folder).expect("a manifest");
    absent.install().expect("nothing to be done");
    assert!(absent.is_installed());
    fs::write(folder.join("adapter.toml"), format!("{manifest}versions = {{ x = \"2\" }}\n"))
        .expect("another version");
    assert!(!AdapterCommand::load(&folder).expect("a manifest").is_installed());
}

#[tokio::test]
#[ignore = "needs the adapters of `just setup`"]
async fn a_reply_that_is_late_can_be_fetched_and_nothing_else_is_asked_before() {
    let nodes = start(3);
    let (_folder, command) = program(&example());
    let (mut adapter, hello) =
        Adapter::start(&command, &init(&nodes), PATIENCE).await.expect("an adapter");
    assert!(hello.name.starts_with("SET NX PX"), "{hello:?}");
    let ttl = Duration::from_secs(60);

    adapter.pause().expect("paused");
    let hung = adapter.acquire("r", ttl, Duration::ZERO, Duration::ZERO).await;
    assert!(matches!(hung, Err(AdapterError::Hung { what: "acquire", .. })), "{hung:?}");
    let busy = adapter.acquire("s", ttl, Duration::ZERO, PATIENCE).await;
    assert!(matches!(busy, Err(AdapterError::Busy)), "{busy:?}");
    assert!(!exists(&nodes[0], "r"));

    adapter.resume().expect("resumed");
    let answer = adapter.overdue(PATIENCE).await.expect("the reply that was late");
    let grant = answer.outcome.expect("granted");
    assert!(grant.valid <= ttl && answer.sent <= answer.read);
    assert!(exists(&nodes[0], "r"));
    adapter.release(&grant.handle, PATIENCE).await.expect("a reply").outcome.expect("released");
    assert!(!exists(&nodes[0], "r"));
    assert!(adapter.quit(PATIENCE).await.expect("an exit").success());
}

#[tokio::test]
#[ignore = "needs the adapters of `just setup`"]
async fn a_killed_client_is_dead_and_keeps_its_lock_until_the_ttl() {
    let nodes = start(3);
    let (_folder, command) = program(&example());
    let (mut adapter, _) =
        Adapter::start(&command, &init(&nodes), PATIENCE).await.expect("an adapter");
    let ttl = Duration::from_secs(60);
    let answer = adapter.acquire("r", ttl, Duration::ZERO, PATIENCE).await.expect("a reply");
    let handle = answer.outcome.expect("granted").handle;
    adapter.kill();
    assert!(exists(&nodes[0], "r"));
    let dead = adapter.release(&handle, PATIENCE).await;
    assert!(matches!(dead, Err(AdapterError::Died { status: Some(_), .. })), "{dead:?}");
    assert!(adapter.lost().await.is_none());
    assert!(adapter.losses().is_empty());
}

#[tokio::test]
#[ignore = "needs the adapters of `just setup`"]
async fn stderr_is_kept_without_secrets() {
    let nodes = start(1);
    let source = example().replacen(
        LOOP,
        "sys.exit('no: redis://me:secret@host/')\nfor line in sys.stdin:",
        1,
    );
    let (_folder, mut command) = program(&source);
    command.environment = BTreeMap::from([("PYTHONUNBUFFERED".into(), "1".into())]);
    match Adapter::start(&command, &init(&nodes), PATIENCE).await {
        Err(AdapterError::Died { status: Some(status), errors }) => {
            assert_eq!(status.code(), Some(1));
            assert_eq!(errors.trim(), "no: redis://***@host/");
        }
        other => panic!("{other:?}"),
    }
}
