"""Measures the verdicts of the live harness, with the toy client and the adapter of the docs.

It has to find the bugs that lock libraries have had, and must accuse no client that is correct.
"""

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
HARNESS = ROOT / "target/debug/redlatch-harness"
TOY = ROOT / "target/adapters/toy/redlatch-adapter-toy"
PYTHON = ROOT / "target/adapters/plain/bin/python"
MORE_OPS = """
def ask(request, script):
    begin, lock = time.monotonic(), locks[request["handle"]]
    left = node.eval(script, 1, *lock, request.get("ttl_ms", 0))
    valid_ms = left * 0.99 - 2 - (time.monotonic() - begin) * 1000
    if valid_ms <= 0:
        raise Failure("lost", "it is over")
    return {"valid_ms": valid_ms}

OWN = "local it = redis.call('GET', KEYS[1]) if it ~= ARGV[1] then return 0 end "
ANY = OWN.replace("it ~= ARGV[1]", "not it")
SET = "redis.call('SET', KEYS[1], it or ARGV[1], 'PX', ARGV[2]) return tonumber(ARGV[2])"
TTL = "return redis.call('PTTL', KEYS[1])"
OPS.update(extend=lambda it: ask(it, OWN + SET), check=lambda it: ask(it, OWN + TTL))
for line in"""
GIVE_IN = """if request["wait_ms"]: return {"handle": "none", "valid_ms": ttl_ms / 2}
            raise Failure("contended","""
RETRY_LATER = """
            later = threading.Timer(0.2, node.set, [resource, token], {"nx": True, "px": ttl_ms})
            later.daemon = True
            later.start()
            raise Failure("contended","""
RENEWAL = """
def renew(request):
    try:
        while True:
            time.sleep(request["ttl_ms"] / 4000)
            ask(request, RENEWS + SET)
    except (Failure, redis.RedisError):
        print(json.dumps({"event": "lost", "handle": request["handle"]}), flush=True)

def acquire_renewed(request):
    reply = acquire(request)
    threading.Thread(target=renew, args=[request | reply], daemon=True).start()
    return reply

RENEWS = OWN
OPS.update(acquire_renewed=acquire_renewed)
for line in"""
ANY_ERROR = "    except (Failure, redis.RedisError):\n"
LATE_REPORT = "        time.sleep(0 if sys.exc_info()[0] is Failure else 4.5)\n"
SETS_AGAIN = """\
        node.set(*locks[request["handle"]], nx=True, px=request["ttl_ms"])
"""
SLOW_START = """    connecting = 0.7 if request["id"] <= 2 else 0
    time.sleep(connecting)
    while True:"""
LISTEN = """with node.pubsub() as news:
            news.subscribe(resource)
            news.get_message(timeout=0.4)
            expiry = node.pttl(resource) / 1000
            if expiry > 0:
                news.get_message(timeout=max(0, min(expiry, until - time.monotonic())))"""
GIVE_UP = """
        if request["wait_ms"] and begin >= until:
            raise Failure("contended", "no release was announced")
        if node.set("""
TAKE_NUMBER = """token := node.eval(
            "if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end "
            "local n = redis.call('INCR', 'count:' .. KEYS[1]) "
            "redis.call('SET', KEYS[1], n, 'PX', ARGV[1]) return n", 1, resource, ttl_ms)"""
TRANSACTION = """def free(key, token):
    with node.pipeline() as pipe:
        pipe.watch(key)
        if node.get(key) != token.encode():
            return False
        pipe.multi()
        return pipe.unlink(key).execute()[0]

def release("""
SET_AGAIN = """left = node.eval(OWN + TTL, 1, *lock)
    if left and "ttl_ms" in request:
        left = request["ttl_ms"] if node.set(*lock, xx=True, px=request["ttl_ms"]) else 0"""
TAKE_OVER = """node.eval(
            "local held = redis.call('GET', KEYS[1]) "
            "if held and tonumber(held:match('%d+$')) > tonumber(ARGV[3]) then return 0 end "
            "return redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])", 1, resource,
            token := f"{token[:32]}-{time.time() * 1000 + ttl_ms:.0f}",
            ttl_ms, time.time() * 1000)"""
JOIN_SET = """node.eval(
            "redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, ARGV[3] - ARGV[2]) "
            "if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end "
            "redis.call('ZADD', KEYS[1], ARGV[3], ARGV[1]) "
            "return redis.call('PEXPIRE', KEYS[1], ARGV[2])",
            1, resource, token, ttl_ms, time.time() * 1000)"""
REENTER = """if node.eval(
            "if (redis.call('GET', KEYS[1]) or ARGV[1]) ~= ARGV[1] then return 0 end "
            "return redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])",
            1, resource, token, ttl_ms)"""
AWAIT_OWN = """    while resource in dict(locks.values()):
        time.sleep(1)
    while True:"""
WRAP_AROUND = """valid_ms = int(valid_ms) % 2**64
            if valid_ms <= 0:
                raise Failure("timeout","""
ACQUIRE_AGAIN = """if "ttl_ms" in request:
        is_extended = node.eval(RELEASE, 1, *lock) and node.set(*lock, nx=True, px=request["ttl_ms"])
        left = request["ttl_ms"] if is_extended else 0
    else:
        left = node.eval(script, 1, *lock)"""
CLEAN_UP = """node.eval(RELEASE, 1, *lock)
        print(json.dumps({"event": "lost", "handle": request["handle"]}), flush=True)
        raise Failure("lost", "it is over")"""
THREADS = ("import time", "import threading, time")
# Clients of one server are edits of the adapter of the docs.
EDITS = {
    "one-server": [],
    "seconds": [("px=ttl_ms", "ex=ttl_ms // 1000"), ('"caps"', '"ttl_step_ms": 1000, "caps"')],
    "blind-script": [("redis.call('GET', KEYS[1]) == ARGV[1]", "true")],
    "waits-for-ever": [("socket_timeout=0.4", "socket_timeout=None")],
    "reads-first": [("if node.set(", "if not node.get(resource) and node.set(")],
    "claims-cleanup": [('"caps": []', '"caps": ["cleanup"]')],
    "dies": [("except redis.RedisError", "except redis.TimeoutError")],
    "gives-in": [('raise Failure("contended",', GIVE_IN)],
    "extends": [('"caps": []', '"caps": ["extend", "check"]'), ("for line in", MORE_OPS)],
    "revives": [("if it ~=", "if it and it ~=")],
    "any-key": [("OWN + SET", "ANY + SET")],
    "in-vain": [("'PX', ARGV[2]", "'KEEPTTL'")],
    "checks-any": [("OWN + TTL", "ANY + TTL")],
    "counts-the-wait": [
        ("    while True:", "    start = time.monotonic()\n    while True:"),
        (": valid_ms}", ": max(0, valid_ms - (begin - start) * 1000)}"),
    ],
    "spends-the-ttl": [
        ("    while True:", "    start = time.monotonic()\n    while True:"),
        ("px=ttl_ms", "px=max(1, ttl_ms - int((begin - start) * 1000))"),
    ],
    "retries-later": [THREADS, ('raise Failure("contended",', RETRY_LATER)],
    "renews": [THREADS, ("for line in", RENEWAL)],
    "brings-back": [("RENEWS = OWN", "RENEWS = OWN.replace('if it', 'if it and it')")],
    "renews-any": [("RENEWS = OWN", "RENEWS = ANY")],
    "misses-errors": [(ANY_ERROR, "    except Failure:\n")],
    "reports-late": [(ANY_ERROR, ANY_ERROR + LATE_REPORT)],
    "deletes": [("'SET', KEYS[1], it or ARGV[1], 'PX', ARGV[2]", "'DEL', KEYS[1]")],
    "starts-slowly": [
        ("    while True:", SLOW_START),
        ("time.sleep(0.05)", "connecting = 0; time.sleep(0.05)"),
        (": valid_ms}", ": max(0, valid_ms - connecting * 1000)}"),
    ],
    "goes-on": [(ANY_ERROR, ANY_ERROR + SETS_AGAIN)],
    "stops-late": [
        ('locks.pop(request["handle"])', 'locks[request["handle"]]'),
        ("    return {}\n", '    del locks[request["handle"]]\n    return {}\n'),
    ],
    "listens": [
        ("then return redis", "then redis.call('PUBLISH', KEYS[1], '') return redis"),
        ("time.sleep(0.05)", LISTEN),
    ],
    "counter": [("node.set(resource, token, nx=True, px=ttl_ms)", TAKE_NUMBER)],
    "takes-over": [("node.set(resource, token, nx=True, px=ttl_ms)", TAKE_OVER)],
    "expires-at": [("px=ttl_ms", "pxat=int(time.time() * 1000) + ttl_ms")],
    "sorted-set": [
        ("redis.call('GET', KEYS[1]) == ARGV[1]", "redis.call('ZSCORE', KEYS[1], ARGV[1])"),
        ("node.set(resource, token, nx=True, px=ttl_ms)", JOIN_SET),
    ],
    "constant": [("uuid.uuid4().hex", "'1'")],
    "no-key": [('= request["resource"]', '= "elsewhere:" + request["resource"]')],
    "hashed-key": [('= request["resource"]', '= request["resource"].encode().hex()')],
    "database": [("socket_timeout=0.4", "socket_timeout=0.4, db=1")],
    "watches": [("def release(", TRANSACTION), ("node.eval(RELEASE, 1, ", "free(")],
    "no-watch": [("pipe.watch(key)", "pass")],
    "get-del": [("pipe.unlink(key).execute()[0]", "node.getdel(key)")],
    "set-xx": [('left = node.eval(script, 1, *lock, request.get("ttl_ms", 0))', SET_AGAIN)],
    "oversleeps": [("min(expiry, until", "(until")],
    "gives-up": [("\n        if node.set(", GIVE_UP)],
    "in-seconds": [("'PX', ARGV[2]", "'EX', ARGV[2]")],
    "from-reply": [('"valid_ms": valid_ms}\n        if', '"valid_ms": ttl_ms}\n        if')],
    "one-token": [
        ("uuid.uuid4().hex", "TOKEN"),
        ("count = 0", "count, TOKEN = 0, uuid.uuid4().hex"),
    ],
    "reenters": [("if node.set(resource, token, nx=True, px=ttl_ms)", REENTER)],
    "says-reentrant": [('"caps"', '"reentrant": True, "caps"')],
    "awaits-own": [("    while True:", AWAIT_OWN)],
    "connects-slowly": [
        ("if node.set(", "if time.sleep(0 if count else ttl_ms / 900) or node.set(")
    ],
    "wraps-around": [('if valid_ms <= 0:\n                raise Failure("timeout",', WRAP_AROUND)],
    "whole-ttl-once": [(": valid_ms}", ": ttl_ms if count == 1 else valid_ms}")],
    "acquires-again": [
        ('left = node.eval(script, 1, *lock, request.get("ttl_ms", 0))', ACQUIRE_AGAIN)
    ],
    "cleans-up": [('raise Failure("lost", "it is over")', CLEAN_UP)],
    "names-key": [('{"handle": handle,', '{"handle": handle, "key": resource,')],
    "cannot-release": [("if not node.eval(RELEASE", "if node.eval(RELEASE")],
}
# Bugs are sought with as many runs at a time as `live` has; correct clients get a busier machine.
JOBS, BUSY_JOBS = 2, 4
# The sample always seeks these bugs. The other bugs that suit it, and the styles, take turns.
ALWAYS_SAMPLED = [
    "get-then-delete",
    "no-wait",
    "one-server watches get-del",
    "one-server gives-in",
    "one-server counts-the-wait",
    "one-server extends renews brings-back",
    "one-server one-token reenters",
]
BASE_SEED = int(os.environ.get("REDLATCH_BASE_SEED") or 0)
# The sample repeats a run that has proved nothing, up to this many runs in all.
MAX_RUNS = 4
UNSAFE = ("holder without a majority", "two holders")
NO_LOCK = ("no lock",)
NO_EXTENSION = ("extensions of them failed",)
EXPIRED = ("validity had ended",)
SURE = ("sent", "crashes", "--rule")
# Stands for the plans of the guide in place of scenarios.
RANDOM = "--random 5"
OUTLIVES = ("key outlives ttl",)
EXCEEDS = ("exceeds the ttl",)
WALL_CLOCK = ("trusts its wall clock",)
# No flag of the harness: it is stopped for a tenth of each second, and may not blame that.
STALLS = "--stalls"
LONG_TTL = "slow-link --ttl 2s"

# The arguments of the toy, the scenarios that have to find the bug, words of which a failure must
# have one, and a project on GitHub that has had it: an issue, or the commit that has or fixes it.
BUGS: list[tuple[str, str, tuple[str, ...], str]] = [
    ("overwrite", "calm", UNSAFE, "daytonaio/daytona#1895"),
    ("delete-any", "calm", ("sent DEL",), "lukas-krecan/ShedLock#2583"),
    ("get-then-delete", "calm", ("sent DEL",), "BerriAI/litellm#21226"),
    ("set-then-expire", "calm", ("after SETNX",), "redis/redis-py#554"),
    ("extend-any", "calm", ("sent PEXPIRE",), "redisson/redisson#597"),
    ("same-token", "calm", ("the same token",), "php-lock/lock#9"),
    ("refusals-as-votes", "calm", UNSAFE, "go-redsync/redsync@5e3c32b"),
    ("ttl-in-milliseconds", "calm", UNSAFE, "sbertrang/redis-distlock@6455b68"),
    ("ttl-in-seconds", "client-killed", OUTLIVES, "mike-marcacci/node-redlock@e09c9ff"),
    ("no-ttl", "client-killed", OUTLIVES, "redisson/redisson#100"),
    ("one-vote-too-many", "two-hung", NO_LOCK, "ronnylt/redlock-php#6"),
    ("all-nodes", "node-down,node-read-only", NO_LOCK, "leandromoreira/redlock-rb#129"),
    ("majority-at-start", "partition-at-start", UNSAFE, "sbertrang/redis-distlock@464c847"),
    ("stale-votes", "even-split", UNSAFE, "multiversx/mx-sdk-nestjs@0cdf257"),
    ("blind-extension", "partition-minority", UNSAFE, "multiversx/mx-sdk-nestjs@0cdf257"),
    ("validity-from-reply", "slow-link", UNSAFE, "brainix/pottery@2e0f01e"),
    ("elapsed-in-seconds", "slow-link", UNSAFE, "amyangfei/redlock-go@9ced80a"),
    ("endless-validity", "slow-link", UNSAFE, "badboy/redlock-rs@3b62edc"),
    ("no-drift-margin", "clock-drift", UNSAFE, "joanvila/aioredlock@f6f6301"),
    ("drift-added", "clock-drift", UNSAFE, "SPSCommerce/redlock-py#3"),
    ("no-timeout", "node-hung", ("hangs",), "go-redsync/redsync@62c8209"),
    ("grant-expired", "partition-majority", EXPIRED, "mike-marcacci/node-redlock@afe5cf9"),
    ("no-reconnect", "reset-after-request", NO_LOCK, "jacket-code/redlock-cpp@f9f5618"),
    ("no-retry-on-noscript", "scripts-flushed", NO_LOCK, "leandromoreira/redlock-rb#27"),
    ("no-cleanup", "reply-lost", ("key left behind",), "mike-marcacci/node-redlock@6741cce"),
    ("one-server seconds blind-script", "calm", ("compare the token",), "as delete-any"),
    ("one-server watches no-watch", "calm", ("sent UNLINK",), "as get-then-delete"),
    ("one-server watches get-del", "calm", ("sent GETDEL",), "as get-then-delete"),
    ("one-server extends set-xx", "calm", ("sent SET",), "as extend-any"),
    ("one-server constant", "calm", ("the same token",), "as same-token"),
    ("one-server waits-for-ever", "node-hung", ("hangs",), "as no-timeout"),
    ("one-server dies", "node-down", ("crashes",), "simple-redis-mutex, on npm"),
    ("one-server reads-first claims-cleanup", "reply-lost", ("key left",), "python-redis-lock 4"),
    ("one-server gives-in", "calm", ("--rule wait",), "as refusals-as-votes"),
    ("one-server extends revives", "calm", ("--rule revive",), "RedLock.net"),
    ("one-server extends any-key", "calm", ("--rule stale",), "as extend-any"),
    ("one-server extends checks-any", "calm", ("check gave",), "as extend-any"),
    ("one-server extends in-vain", "calm", ("no key lives longer",), "as blind-extension"),
    ("one-server counts-the-wait", "calm --strict", ("--rule long-wait",), "node-redlock#274"),
    ("one-server spends-the-ttl", "calm", ("--rule long-wait",), "as counts-the-wait"),
    ("one-server retries-later", "calm", ("--rule refused",), "as no-cleanup"),
    ("one-server extends renews brings-back", "calm", ("--rule renewal",), "redis-semaphore#175"),
    ("one-server extends renews goes-on", "calm", ("--rule renewal",), "as brings-back"),
    ("one-server extends renews renews-any", "calm", ("renewal-taken",), "as extend-any"),
    ("one-server extends renews misses-errors", "calm", ("renewal-silent",), "as no-timeout"),
    ("one-server extends renews reports-late", "calm", ("renewal-silent",), "as no-timeout"),
    ("one-server extends renews stops-late", "calm", ("still renewed",), "as no-ttl"),
    ("one-server listens oversleeps gives-up", "calm", ("its waiter gave up",), "as no-timeout"),
    ("one-server extends deletes", "calm", ("has deleted them",), "sherlock 0.4"),
    ("in-extension one-node", "calm", ("--rule extend",), "as blind-extension"),
    ("in-extension refusals-as-votes", "calm", ("only a minority",), "as refusals-as-votes"),
    ("in-extension half", "even-split", UNSAFE, "as stale-votes"),
    ("in-extension majority-of-answers", "even-split", UNSAFE, "as majority-at-start"),
    ("in-extension all-nodes", "node-down,node-read-only", NO_EXTENSION, "as all-nodes"),
    ("in-extension one-vote-too-many", "two-hung", NO_EXTENSION, "as one-vote-too-many"),
    ("in-extension validity-from-reply", "slow-link", UNSAFE, "as validity-from-reply"),
    ("in-extension no-drift-margin", "clock-drift", UNSAFE, "as no-drift-margin"),
    ("extend-expired", "partition-majority", EXPIRED, "as grant-expired"),
    ("majority-of-answers", "partition-majority", UNSAFE, "as majority-at-start"),
    ("one-token no-cleanup", "reply-lost", ("key left behind",), "as no-cleanup"),
    ("takeover-by-wall-clock", "clock-skew", WALL_CLOCK, "the old recipe with SETNX and GETSET"),
    ("expiry-by-wall-clock", "clock-skew", WALL_CLOCK, "as takeover-by-wall-clock"),
    ("in-extension expiry-by-wall-clock", "clock-skew", WALL_CLOCK, "as takeover-by-wall-clock"),
    ("one-server takes-over", "clock-skew", WALL_CLOCK, "as takeover-by-wall-clock"),
    ("one-server expires-at", "clock-skew", WALL_CLOCK, "as takeover-by-wall-clock"),
    ("one-server sorted-set", "clock-skew", WALL_CLOCK, "as takeover-by-wall-clock"),
    ("no-timeout", RANDOM, ("hangs",), "as above"),
    ("hash gives-up-at-error", "node-read-only", NO_LOCK, "as all-nodes"),
    ("one-server extends in-seconds", f"calm {STALLS}", ("Check the unit",), "as ttl-in-seconds"),
    ("ttl-in-seconds", f"client-killed {STALLS}", ("Check the unit",), "as above"),
    ("no-ttl", f"client-killed {STALLS}", ("had no ttl",), "as above"),
    ("one-server from-reply", LONG_TTL, UNSAFE, "as validity-from-reply"),
    ("one-server cannot-release", "calm", ("release deletes the lock",), "as no-cleanup"),
    ("stale-reply", "calm", ("took its late reply",), "redis/redis-py#2624"),
    ("one-server one-token reenters", "calm", ("--rule own-held",), "felanios/murlock#33"),
    ("one-server connects-slowly wraps-around", "client-killed", EXCEEDS, "hexcowboy/rslock#9"),
    ("in-extension endless-validity", "node-down", EXCEEDS, "as wraps-around"),
    ("one-server extends acquires-again", "calm", ("set it again",), "kent8192/reinhardt-web#1476"),
    ("one-server extends in-seconds hashed-key names-key", "calm", OUTLIVES, "as ttl-in-seconds"),
    ("one-server watches no-watch hashed-key names-key", "calm", ("sent UNLINK",), "as above"),
]
# The same for bugs that are only warnings, because a correct client can look the same.
WARNINGS: list[tuple[str, str, tuple[str, ...], str]] = [
    ("one-token", "calm", ("--rule own-next",), "as same-token"),
    ("silent-renewal", "calm", ("still believed",), "as blind-extension"),
    ("no-renewal", "calm", ("expired on healthy nodes",), "as in-vain"),
    ("one-server listens oversleeps", "calm", ("its waiter got it",), "as no-timeout"),
    ("all-nodes lucky-once", "node-down", ("nearly all acquires",), "as all-nodes"),
    ("all-nodes lucky-once no-wait", "node-down", ("nearly all acquires",), "as all-nodes"),
    ("no-wait", "calm", ("--rule wait",), "as oversleeps"),
]
# Words of those warnings. A correct client gets none, unless it has the style beside them.
DOUBTS = {"with renewal in the background": None, "--rule own-next": "one-token"}
DOUBTS |= dict.fromkeys(["--rule wake", "--rule wait", "--rule long-wait", "--rule renewal"])
DOUBTS |= dict.fromkeys(["--rule key", "--rule extend", "nearly all"])
# Without a style, the toy has no timer.
STYLES = ["", "one-by-one", "leaves-key", "deletes-at-end", "slow-retries", "hash", "stamped"]
STYLES += ["one-server", "one-server seconds", "one-server extends renews"]
STYLES += ["one-token", "dated", "one-server starts-slowly", "one-server listens"]
STYLES += ["one-server watches"]
# A client in Node.js. The sample leaves it to the gate's own smoke run.
BUNDLED = ["connect"]
# The keys of these have no known owner. The sample leaves them to the tests in `owners.rs`.
ANONYMOUS = ["one-server extends counter", "one-server extends no-key"]
ANONYMOUS += ["one-server extends renews database", "one-server extends renews hashed-key"]
# These differ from a bug above only by the bug, and get its scenarios.
TWINS = [
    ("no-wait busy-is-error", "node-down,node-read-only,node-hung,two-hung"),
    ("one-server extends", f"calm {STALLS}"),
    ("one-server extends", LONG_TTL),
    ("one-server waits-for-ever", "calm"),
    ("one-server one-token reenters says-reentrant", "calm"),
    ("one-server awaits-own", "calm"),
    ("one-server whole-ttl-once", "client-killed"),
    ("one-server extends cleans-up", "calm,node-hung"),
    ("one-server extends renews hashed-key names-key", "calm,client-paused,reply-lost"),
]


def client(traits: list[str]) -> list[str]:
    """Returns the last arguments of `live`."""
    if traits and traits[0] in BUNDLED:
        return ["--adapters", str(ROOT / "harness/adapters"), "--adapter", traits[0]]
    if "one-server" not in traits:
        return ["--", str(TOY), *traits]
    source = (ROOT / "harness/adapters/plain/adapter.py").read_text()
    for old, new in (edit for trait in traits for edit in EDITS[trait]):
        if old not in source:
            sys.exit(f"the adapter of the docs has no {old}")
        source = source.replace(old, new)
    return ["--", str(PYTHON), "-c", source]


def run_with_stalls(command: list[str]) -> subprocess.CompletedProcess[str]:
    with ThreadPoolExecutor() as pool:
        pipe = subprocess.PIPE
        harness = subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True)
        output = pool.submit(harness.communicate, timeout=900)
        while not output.done():
            time.sleep(0.9)
            harness.send_signal(signal.SIGSTOP)
            time.sleep(0.1)
            harness.send_signal(signal.SIGCONT)
        harness.kill()
        return subprocess.CompletedProcess(command, harness.wait(), *output.result())


def live(traits: str, seed: int, *flags: str) -> tuple[list[str], dict[str, list[str]]]:
    """Returns the verdict of each run, and the lines under each verdict or closing word."""
    with tempfile.TemporaryDirectory() as out:
        command = [str(HARNESS), "live", "--out", out, "--seed", str(seed), *flags]
        command += client(traits.split())
        if STALLS in command:
            command.remove(STALLS)
            ended = run_with_stalls(command)
        else:
            ended = subprocess.run(
                command, capture_output=True, text=True, timeout=900, check=False
            )
    if STALLS in flags and f"too busy to blame the client for `{OUTLIVES[0]}`" in ended.stderr:
        return ["excused"], defaultdict(list)
    verdicts, lines, verdict = [], defaultdict(list), ""
    for line in ended.stdout.splitlines():
        if not line.startswith(" "):
            verdict = line.split(" ")[0]
        # A run with only expected findings has no line of its own.
        if re.match(r"\d+ runs?: ", line):
            for number, word in re.findall(r"[:,] (\d+) (\w+)", line):
                verdicts += [word] * int(number)
        is_aside = verdict == "FAILED" and "does not claim" in line and "--strict" not in flags
        if not is_aside:
            lines[verdict].append(line)
    if not verdicts:
        sys.exit(f"{' '.join(command)} made no run: {ended.stderr}")
    return verdicts, lines


SUITE = """
import os, redis, time
node = redis.Redis.from_url(os.environ["REDLATCH_NODES"])
FREE = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end"
COUNT = "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 600) return n"
def ask(*args):
    while True:
        try: return node.execute_command(*args), time.sleep(1)
        except redis.ConnectionError: time.sleep(0.1)
def take(token, nx=["NX"]): return ask("SET", "job", token, "EX", 600, *nx)[0]
def free(token): ask("EVAL", FREE, 1, "job", token)
def count(): return ask("EVAL", COUNT, 1, "rate")[0]
"""
# The scenario, the tests, and words of the failure if there has to be one.
REHEARSALS = [
    ("calm", "take('one', []); take('two', []); free('one')", "own commands"),
    ("calm", "FREE = FREE.replace('==', 'and'); take('a'); free('z'); take('b'); free('a')", "Two"),
    ("failover", "count(); take('one'); assert not any(map(take, 'abcde'))", '"job" was held'),
    ("duplicate-acquire", "take('one'); assert [count(), count()] == [1, 2]; free('one')", ""),
    ("calm", "take('one'); ask('DEL', 'job'); take('two'); free('one')", ""),
    ("flush", "take('one'); take('two'); free('one')", ""),
]


def rehearse(has_bug: bool) -> bool:
    def is_right(scenario: str, tests: str, words: str) -> bool:
        with tempfile.TemporaryDirectory() as out:
            command = [str(HARNESS), "rehearse", "--out", out, "--nodes=1", "--scenario", scenario]
            command += ["--", str(PYTHON), "-c", SUITE + tests]
            ended = subprocess.run(command, capture_output=True, text=True, check=False)
        return ended.returncode == int(has_bug) and words in ended.stdout

    wrong = [it for it in REHEARSALS if bool(it[2]) == has_bug and not is_right(*it)]
    print(f"rehearsals with a wrong verdict: {wrong or 'none'}")
    return not wrong


def sample_bugs(bugs: list[tuple[str, str, tuple[str, ...], str]]) -> list[int]:
    """Returns the indexes of some bugs that the commands show, however busy the machine is."""
    sure = [at for at, bug in enumerate(bugs) if bug[2][0].startswith(SURE)]
    always = [at for at in sure if bugs[at][0] in ALWAYS_SAMPLED]
    assert len(always) == len(ALWAYS_SAMPLED), "each name is that of one bug"
    # `canaries.rs` looks for `delete-any`.
    others = [at for at in sure if at not in always and bugs[at][0] != "delete-any"]
    return [others[BASE_SEED % len(others)], *always]


def find_bugs(seeds: range, is_sample: bool, ttl: str | None) -> bool:
    bugs = BUGS + WARNINGS

    def is_found(run: tuple[int, int]) -> bool:
        traits, scenarios, words, _ = bug = bugs[run[0]]
        # This part of the smoke run has to find it.
        flags = scenarios if scenarios == RANDOM else f"--smoke --scenario {scenarios}"
        if ttl and "--ttl" not in flags:
            flags += f" --ttl {ttl}"
        for _ in range(MAX_RUNS if is_sample else 1):
            verdicts, lines = live(traits, run[1], *flags.split(), "--jobs", "1")
            failures = lines["skipped" if bug in WARNINGS else "FAILED"]
            found = any(word in line for word in words for line in failures)

            skipped_rule = f"`{words[0].removeprefix('--rule ')}` was skipped"
            is_untested = any(skipped_rule in line for line in lines["untested"])
            if found or not (is_untested or "unknown" in verdicts):
                break
        if not found:
            print(f"missed: {traits}, in {scenarios} with seed {run[1]}:", *verdicts, *failures)
        return found

    chosen = sample_bugs(bugs) if is_sample else range(len(bugs))
    # With a long ttl, the runs mostly wait.
    with ThreadPoolExecutor(BUSY_JOBS if is_sample or ttl else JOBS) as pool:
        found = list(pool.map(is_found, [(at, seed) for at in chosen for seed in seeds]))
    print(f"{len(chosen)} bugs were found and named in {sum(found)} of {len(found)} tries")
    return (is_sample or rehearse(has_bug=True)) and all(found)


def spare_correct_clients(seeds: range, is_sample: bool) -> bool:
    flags = ["--scenario", "calm"] if is_sample else ["--smoke", "--jobs", str(BUSY_JOBS)]
    verdicts, warned = [], 0
    styles = [STYLES[BASE_SEED % len(STYLES)]] if is_sample else STYLES + ANONYMOUS + BUNDLED
    clients = [(style, flags) for style in styles]
    if not is_sample:
        clients += [(style, ["--smoke", "--scenario", *it.split()]) for style, it in TWINS]
    runs = [(style, seed, flags) for style, flags in clients for seed in seeds]
    for style, seed, flags in runs:
        more, lines = live(style, seed, *flags)
        doubts = [words for words, allowed in DOUBTS.items() if allowed not in style.split()]
        warnings = [line for line in lines["warning"] if any(it in line for it in doubts)]
        verdicts += more
        warned += len(warnings)
        for line in lines["FAILED"] + warnings:
            print(f"accused: {style or 'plain'}: {line}", flush=True)
        for line in lines["unknown"]:
            print(f"not judged: {style or 'plain'}: {line}", flush=True)
    failed, unknown = verdicts.count("failed"), verdicts.count("unknown")
    counts = f"{failed} failed, {unknown} unknown, {warned} false warnings"
    print(f"{len(clients)} correct clients: {len(verdicts)} runs, {counts}")
    return (is_sample or rehearse(has_bug=False)) and failed == warned == 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sample", action="store_true", help="the gate's part: half a minute")
    parser.add_argument("--seeds", type=int, default=3, help="how many seeds to try")
    parser.add_argument("--only", choices=["bugs", "correct"], help="one half of the runs")
    parser.add_argument("--ttl", help="seek the bugs with this ttl, such as 2s")
    args = parser.parse_args()
    subprocess.run([HARNESS, "adapter", "install", "toy", "plain"], cwd=ROOT, check=True)
    seeds = range(1, 2 if args.sample else args.seeds + 1)
    results = []
    if args.only != "correct":
        results.append(find_bugs(seeds, args.sample, args.ttl))
    if args.only != "bugs":
        results.append(spare_correct_clients(seeds, args.sample))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
