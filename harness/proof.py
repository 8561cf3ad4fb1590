"""Proves what Redlatch promises, for any number of nodes, clients and steps.

Each promise has an invariant: statements that are true at the beginning, that no step makes false, and that imply the promise. The
solver z3 looks for a state and a step that contradict this. Then each assumption is left out in turn, and the proof has to fail.

"The number" is a node's last fence, and to seal is to raise it.

| assumption for one holder | who ensures it |
| --- | --- |
| two majorities share a node | you, with one list of nodes |
| a node keeps a key for as long as the client counts on it | Redis, if clock rates differ by at most 1 % |
| the restart guard lasts as long as a lock | the scripts |
| a client counts from when it sent the command | the core (R1) |
| a node does not vote in its quarantine | the scripts (R16) |
| a client gives the lock up before it sends a release | the core (R12) |
| a revoked key is kept until it expires | `revoke` without `--now` |
| the key of readers lasts as long as the last of them | the scripts (R19) |
| a repair takes no other client's key | the scripts (R22) |
| a repair respects the quarantine | the scripts (R22) |
| a repair's reply is no promise | the core (R22) |

| assumption for fences | who ensures it |
| --- | --- |
| two majorities share a node | as above |
| no clock of a node is set back by as much as fences are remembered | you: the default is five minutes |
| tokens are never used again | 16 random bytes |
| the number rises with each owner | the scripts (R15) |
| the first reader after a writer raises the number | the scripts (R19) |
| a reader cannot seal after a writer has had the key | the scripts |
| a node takes no number that is far behind its clock | the scripts: 250 ms |
| a seal arrives before the number is forgotten | the network |
| nodes remember a number until their clock is far past it | Redis, without data loss or eviction |
| only nodes that answered exactly this number count | the core (R15) |
| only a lock that was granted is repaired | the core (R22) |
| a number that arrives after the grant does not count | the core, which keeps the fence of the grant (R22) |

| assumption for a final loss | who ensures it |
| --- | --- |
| two majorities share a node | as above |
| a repaired node is on probation | the core (R22) |
| a node on probation does not vote | the core (R22) |
| probation ends only with an extension that a majority has accepted | the core (R22) |
| that extension began after the node showed the token | the core (R22) |
| no acquire lands after the grant, and no repair after its node has shown the token | the network |
| no node is on probation at a hand-over | not ensured: the adopter continues the probation, which only the model checks |
| no extension begins during a revocation's last look at the nodes | timing: `revoke` looks again at free nodes until none has the token |

One holder and fences need none of the last three: there, a repair may land at any time, and repeatedly.
"""

import sys
from typing import Any

from z3 import (
    And,
    Bool,
    BoolSort,
    BoolVal,
    Const,
    Consts,
    DeclareSort,
    Distinct,
    ExprRef,
    ForAll,
    Function,
    If,
    Implies,
    Ints,
    IntSort,
    Not,
    Or,
    Real,
    Reals,
    RealSort,
    Solver,
    sat,
    unsat,
)

Node, Token, Majority = (DeclareSort(name) for name in ("Node", "Token", "Majority"))
n = Const("n", Node)
t, u = Consts("t u", Token)
p, q = Consts("p q", Majority)

member = Function("member", Node, Majority, BoolSort())
common = Function("common", Majority, Majority, Node)

# Keys hold the token of a client or one of these. `free`: there is no key.
free, reserved, revoked, readers = Consts("free reserved revoked readers", Token)
is_reader = Function("is_reader", Token, BoolSort())


def is_client(token):
    return And(token != free, token != reserved, token != revoked, token != readers)


def is_writer(token):
    return And(is_client(token), Not(is_reader(token)))


class Proof:
    """Assumptions by name. One of them can be left out."""

    # Each theorem has its own.
    state: Any
    axioms: Any
    beginning: Any
    invariant: Any
    steps: Any
    promise: Any

    def __init__(self, left_out=None):
        # Without an assumption, the proof has to fail, and may do so by a timeout. Otherwise only a
        # hang may reach the limit, even on a busy machine.
        self.timeout_ms = 20_000 if left_out else 900_000
        self.left_out, self.assumptions = left_out, []

    def assume(self, name, formula):
        if name not in self.assumptions:
            self.assumptions.append(name)
        return BoolVal(True) if name == self.left_out else formula

    def majorities(self):
        share_a_node = And(member(common(p, q), p), member(common(p, q), q))
        return [self.assume("two majorities share a node", ForAll([p, q], share_a_node)), Distinct(free, reserved, revoked, readers)]

    def impossible_steps(self):
        """Steps that can never happen, of which anything could be proved: none. One node, one majority and two clients are enough."""
        U = Const("U", Token)
        now, then = self.state(""), self.state("'")
        small = [
            ForAll([n], n == N),
            ForAll([p], p == Q),
            ForAll([t], Or(t == T, t == U, Not(is_client(t)))),
            ForAll([t], Or(is_client(t), t == free, t == reserved, t == revoked, t == readers)),
        ]
        for step, change in self.steps(now, then).items():
            solver = Solver()
            solver.set("timeout", self.timeout_ms)
            solver.add(*self.axioms(), *self.invariant(now).values(), change, *small)
            if solver.check() != sat:
                yield f"“{step}” cannot happen: {solver.check()}"

    def open_ends(self):
        """What the solver could not show: nothing, if the proof holds."""
        now, then = self.state(""), self.state("'")
        axioms, invariant = self.axioms(), self.invariant(now)
        claims = [("at the beginning", self.beginning(now), invariant)]
        claims += [(f"after “{step}”", [*invariant.values(), change], self.invariant(then)) for step, change in self.steps(now, then).items()]
        claims += [("the promise", list(invariant.values()), self.promise(now))]
        for where, given, statements in claims:
            for name, statement in statements.items():
                solver = Solver()
                solver.set("timeout", self.timeout_ms)
                solver.add(*axioms, *given, Not(statement))
                if solver.check() != unsat:
                    yield f"{where}: {name}"


def same(now, then, *names):
    """These parts of the state stay as they are."""
    formulas = []
    for name in names:
        f, g = getattr(now, name), getattr(then, name)
        if isinstance(f, ExprRef):
            formulas.append(g == f)
        else:
            args = [Const(f"x{i}", f.domain(i)) for i in range(f.arity())]
            formulas.append(ForAll(args, g(*args) == f(*args)))
    return And(formulas)


def put(f, g, place, value):
    """`g` is `f`, but for one place."""
    args = [Const(f"x{i}", f.domain(i)) for i in range(f.arity())]
    is_place = And([arg == at for arg, at in zip(args, place, strict=True)])
    return ForAll(args, g(*args) == If(is_place, value, f(*args)))


def larger(a, b):
    return If(a > b, a, b)


def may_follow(earlier, its_fence, later, fence):
    return If(And(is_reader(earlier), is_reader(later)), fence >= its_fence, fence > its_fence)


# The step concerns this token, node and majority.
T, N, Q = Const("T", Token), Const("N", Node), Const("Q", Majority)


class MutualExclusion(Proof):
    """Two clients never hold a lock at the same time, unless both are readers."""

    # In true time: how long a node keeps a key at least, and how long a client counts on it at
    # most.
    kept, counted = Reals("kept counted")
    # How long a node with a restart guard does not vote after a restart.
    guard = Real("guard")
    # When the client sent its acquire. Each attempt has a token of its own.
    sent = Function("sent", Token, RealSort())

    class state:
        def __init__(self, mark):
            self.now = Real("now" + mark)
            self.key = Function("key" + mark, Node, Token)
            self.expires = Function("expires" + mark, Node, RealSort())
            self.votes_from = Function("votes_from" + mark, Node, RealSort())  # the quarantine after a restart
            self.promise = Function("promise" + mark, Token, Node, RealSort())  # until when a client counts on a node
            self.reads_until = Function("reads_until" + mark, Token, Node, RealSort())
            self.given_up = Function("given_up" + mark, Token, BoolSort())

        def counts_on(self, token, node):
            return And(is_client(token), self.promise(token, node) > self.now, Not(self.given_up(token)))

    def axioms(self):
        return [
            *self.majorities(),
            self.counted > 0,
            self.assume("a node keeps a key for as long as the client counts on it", self.kept >= self.counted),
            self.assume("the restart guard lasts as long as a lock", self.guard >= self.counted),
        ]

    def beginning(self, s):
        return [s.now == 0, ForAll([n], s.key(n) == free), ForAll([t, n], s.promise(t, n) == 0)]

    def promise(self, s):
        def holds(token, majority):
            return ForAll([n], Implies(member(n, majority), s.counts_on(token, n)))

        return {"one holder": ForAll([t, u, p, q], Implies(And(holds(t, p), holds(u, q), is_writer(t)), t == u))}

    def invariant(self, s):
        counts = s.counts_on(t, n)
        is_kept = And(s.key(n) != free, s.key(n) != reserved, s.expires(n) >= s.promise(t, n))
        return {
            "a node that a client counts on keeps the key, or does not vote": ForAll([t, n], Implies(counts, Or(is_kept, s.votes_from(n) >= s.promise(t, n)))),
            "the key is not that of another client": ForAll([t, n], Implies(counts, Or(s.key(n) == t, Not(is_client(s.key(n)))))),
            "no reader has the key alone": ForAll([n], Implies(is_client(s.key(n)), is_writer(s.key(n)))),
            "who counts on the key of readers is one of them": ForAll([t, n], Implies(And(counts, s.key(n) == readers), And(is_reader(t), s.reads_until(t, n) >= s.promise(t, n)))),
            "nobody counts on a node beside a writer": ForAll([t, u, n], Implies(And(counts, is_writer(t), s.counts_on(u, n)), t == u)),
            "nobody counts on a node for longer than a lock lasts": ForAll([t, n], s.promise(t, n) <= s.now + self.counted),
            "a key lasts for as long as its acquire promised": ForAll([n], Implies(is_client(s.key(n)), s.expires(n) >= self.sent(s.key(n)) + self.counted)),
        }

    def steps(self, s, z):
        was_sent = Real("was_sent")
        from_sending = "a client counts from when it sent the command"
        keys = ("now", "votes_from", "given_up")
        is_available = Or(s.key(N) == free, s.key(N) == reserved)
        acquire_promises = put(s.promise, z.promise, [T, N], larger(s.promise(T, N), self.sent(T) + self.counted))
        # Any repair of the token, however late or often it arrives, also after the release.
        repair = And(
            is_writer(T),
            self.sent(T) <= was_sent,
            was_sent <= s.now,
            Or(same(s, z, "promise"), put(s.promise, z.promise, [T, N], larger(s.promise(T, N), was_sent + self.counted))),
            self.assume("a repair's reply is no promise", same(s, z, "promise")),
            same(s, z, *keys),
        )
        steps = {
            "time passes": And(z.now >= s.now, same(s, z, "key", "expires", "votes_from", "promise", "given_up")),
            "a node accepts an acquire": And(
                is_writer(T),
                self.assume(from_sending, self.sent(T) <= s.now),
                self.assume("a node does not vote in its quarantine", s.votes_from(N) <= s.now),
                is_available,
                put(s.key, z.key, [N], T),
                put(s.expires, z.expires, [N], s.now + self.kept),
                acquire_promises,
                same(s, z, *keys),
            ),
            # A duplicate or a repair wrote the token. The key is not prolonged.
            "an acquire finds its own token": And(
                is_writer(T),
                s.key(N) == T,
                self.assume(from_sending, self.sent(T) <= s.now),
                acquire_promises,
                same(s, z, "key", "expires", *keys),
            ),
            "a node accepts a repair": And(
                repair,
                self.assume("a repair takes no other client's key", is_available),
                self.assume("a repair respects the quarantine", s.votes_from(N) <= s.now),
                put(s.key, z.key, [N], T),
                put(s.expires, z.expires, [N], s.now + self.kept),
            ),
            "a repair finds its own token": And(repair, s.key(N) == T, same(s, z, "key", "expires")),
            "a node accepts an extension": And(
                is_client(T),
                s.key(N) == T,
                self.assume(from_sending, was_sent <= s.now),
                put(s.expires, z.expires, [N], larger(s.expires(N), s.now + self.kept)),
                put(s.promise, z.promise, [T, N], larger(s.promise(T, N), was_sent + self.counted)),
                same(s, z, "key", *keys),
            ),
            "a client gives the lock up": And(put(s.given_up, z.given_up, [T], True), same(s, z, "now", "key", "expires", "votes_from", "promise")),
            "a release arrives": And(
                is_client(T),
                s.key(N) == T,
                self.assume("a client gives the lock up before it sends a release", s.given_up(T)),
                Or(put(s.key, z.key, [N], free), put(s.key, z.key, [N], reserved)),
                same(s, z, "expires", "promise", *keys),
            ),
            "a key expires": And(s.expires(N) < s.now, put(s.key, z.key, [N], free), same(s, z, "expires", "promise", *keys)),
            "a node restarts without its data": And(
                put(s.key, z.key, [N], free),
                put(s.votes_from, z.votes_from, [N], s.now + self.guard),
                same(s, z, "now", "expires", "promise", "given_up"),
            ),
            "an operator revokes the lock": And(
                Or(is_client(s.key(N)), s.key(N) == readers),
                put(s.key, z.key, [N], revoked),
                self.assume("a revoked key is kept until it expires", same(s, z, "expires")),
                same(s, z, "promise", *keys),
            ),
        }
        return {name: And(step, same(s, z, "reads_until")) for name, step in steps.items()} | self.steps_of_readers(s, z)

    def steps_of_readers(self, s, z):
        was_sent, last = Reals("was_sent last")
        is_read = s.key(N) == readers
        every_step = And(
            is_client(T),
            is_reader(T),
            self.assume("the key of readers lasts as long as the last of them", ForAll([t], z.reads_until(t, N) <= last)),
            put(s.expires, z.expires, [N], last),
            same(s, z, "now", "votes_from", "given_up"),
        )
        promises = And(
            was_sent <= s.now,
            put(s.key, z.key, [N], readers),
            put(s.reads_until, z.reads_until, [T, N], larger(s.reads_until(T, N), s.now + self.kept)),
            put(s.promise, z.promise, [T, N], larger(s.promise(T, N), was_sent + self.counted)),
        )
        leaves = And(s.given_up(T), put(s.reads_until, z.reads_until, [T, N], 0), same(s, z, "key", "promise"))
        return {
            "a node accepts a reader": And(every_step, promises, s.votes_from(N) <= s.now, Or(is_read, s.key(N) == free, s.key(N) == reserved)),
            "a node accepts a reader's extension": And(every_step, promises, is_read),
            # After the last reader, the key expires at once.
            "a reader's release arrives": And(every_step, leaves, is_read),
        }


class Fences(Proof):
    """A fence is higher than all that were granted before it was asked for, whatever clients' clocks do. Only readers share one."""

    # Fences are times on the nodes' clocks. How long after its time a number is remembered, by how
    # much a clock is set back at most, and how far a client's proposal may be from the node's time.
    retention, set_back, tolerance = Ints("retention set_back tolerance")
    m, k, V = Ints("m k V")

    class state:
        def __init__(self, mark):
            number, truth = IntSort(), BoolSort()
            self.key = Function("key" + mark, Node, Token)
            self.stored = Function("stored" + mark, Node, number)  # 0 if forgotten
            self.highest = Function("highest" + mark, Node, number)  # ever
            self.is_of_readers = Function("is_of_readers" + mark, Node, truth)  # a reader stored the latest number
            self.is_in = Function("is_in" + mark, Token, Node, truth)  # no writer has come since the node accepted this reader
            self.clock = Function("clock" + mark, Node, number)
            self.latest = Function("latest" + mark, Node, number)  # the latest that the clock has ever shown
            self.answered = Function("answered" + mark, Token, Node, number, truth)
            self.begun = Function("begun" + mark, Token, truth)
            self.granted = Function("granted" + mark, Token, number, truth)
            self.is_granted = Function("is_granted" + mark, Token, truth)
            self.voters = Function("voters" + mark, Token, number, Majority)
            self.before = Function("before" + mark, Token, number, Token, truth)  # the grant was over before the token was asked for

    def axioms(self):
        return [
            *self.majorities(),
            self.tolerance >= 0,
            self.set_back >= 0,
            self.assume("no clock of a node is set back by as much as fences are remembered", self.retention > self.set_back + self.tolerance),
        ]

    def beginning(self, s):
        m = self.m
        nothing = And(s.key(n) == free, s.stored(n) == 0, s.highest(n) == 0, s.latest(n) == s.clock(n), s.clock(n) > 0)
        return [ForAll([n], nothing), ForAll([t, n, m, u], And(Not(s.answered(t, n, m)), Not(s.is_in(t, n)), Not(s.begun(t)), Not(s.is_granted(t)), Not(s.granted(t, m)), Not(s.before(t, m, u))))]

    def promise(self, s):
        m, k = self.m, self.k
        return {
            "no other lock has a writer's fence": ForAll([t, u, m], Implies(And(is_writer(t), s.granted(t, m), s.granted(u, m)), t == u)),
            "later locks have higher fences": ForAll([t, m, u, k], Implies(And(s.before(t, m, u), s.granted(u, k)), may_follow(t, m, u, k))),
        }

    def invariant(self, s):
        m, k = self.m, self.k
        voted = member(n, s.voters(t, m))
        # After the grant, the key may be from a repair, and the number another client's.
        has_acquired = And(is_client(s.key(n)), Not(s.is_granted(s.key(n))))
        return {
            "no answer is above the highest": ForAll([t, n, m], Implies(s.answered(t, n, m), m <= s.highest(n))),
            "on one node a number is one writer's": ForAll([t, u, n, m], Implies(And(is_writer(t), s.answered(t, n, m), s.answered(u, n, m)), t == u)),
            "the highest is the owner's": ForAll([t, n], Implies(And(s.answered(t, n, s.highest(n)), has_acquired), t == s.key(n))),
            "a number of readers is above those of writers": ForAll([t, n, m], Implies(And(s.is_of_readers(n), is_writer(t), s.answered(t, n, m)), m < s.highest(n))),
            "a node with a reader has a number of readers": ForAll([t, n], Implies(s.is_in(t, n), And(s.is_of_readers(n), Not(is_client(s.key(n)))))),
            "only clients get answers": ForAll([t, n, m], Implies(Or(s.answered(t, n, m), s.granted(t, m)), is_client(t))),
            "no reader has the key alone": ForAll([n], Implies(is_client(s.key(n)), is_writer(s.key(n)))),
            "an acquire leaves a writer's number": ForAll([n], Implies(has_acquired, Not(s.is_of_readers(n)))),
            "who has not begun is nowhere": ForAll([t, n, m], Implies(Not(s.begun(t)), And(Not(s.answered(t, n, m)), Not(s.granted(t, m)), Or(Not(is_client(t)), s.key(n) != t)))),
            "a grant has a majority": ForAll([t, m, n], Implies(And(s.granted(t, m), voted), s.answered(t, n, m))),
            "what was before was granted": ForAll([t, m, u], Implies(s.before(t, m, u), s.granted(t, m))),
            "a later owner has raised the number": ForAll([t, m, u, n], Implies(And(s.before(t, m, u), voted, s.key(n) == u, has_acquired), s.highest(n) > m)),
            "a later token gets higher answers": ForAll([t, m, u, n, k], Implies(And(s.before(t, m, u), voted, s.answered(u, n, k)), may_follow(t, m, u, k))),
            "a number is stored, or the clock is far past it": ForAll([n], Or(s.stored(n) == s.highest(n), And(s.stored(n) == 0, s.latest(n) > s.highest(n) + self.retention))),
            "no clock is far behind its latest time": ForAll([n], And(s.clock(n) <= s.latest(n), s.clock(n) >= s.latest(n) - self.set_back)),
        }

    def steps(self, s, z):
        m, V = self.m, self.V
        rest = same(s, z, "clock", "latest", "begun", "is_granted", "granted", "voters", "before")
        counts = self.assume("a number that arrives after the grant does not count", Not(s.is_granted(T)))
        answer = ForAll([t, n, m], z.answered(t, n, m) == Or(s.answered(t, n, m), And(t == T, n == N, m == V, counts)))
        store = And(put(s.stored, z.stored, [N], V), put(s.highest, z.highest, [N], larger(s.highest(N), V)), answer)
        asks = And(is_client(T), s.begun(T))
        reads = And(asks, is_reader(T), Not(is_client(s.key(N))), put(s.key, z.key, [N], readers), store, rest)
        near = s.clock(N) - self.tolerance <= V
        finds_token = And(asks, s.key(N) == T, store, same(s, z, "key", "is_in"), rest)
        takes_key = And(asks, is_writer(T), Not(is_client(s.key(N))), put(s.key, z.key, [N], T), ForAll([t, n], z.is_in(t, n) == And(s.is_in(t, n), n != N)), rest)
        is_of_writer = put(s.is_of_readers, z.is_of_readers, [N], False)
        steps = {
            "a client asks for a lock": And(
                is_client(T),
                self.assume("tokens are never used again", Not(s.begun(T))),
                put(s.begun, z.begun, [T], True),
                ForAll([t, m, u], z.before(t, m, u) == Or(s.before(t, m, u), And(u == T, s.granted(t, m)))),
                same(s, z, "key", "stored", "highest", "clock", "latest", "answered", "is_granted", "granted", "voters"),
            ),
            "a node accepts a reader's seal": And(
                reads,
                self.assume("a reader cannot seal after a writer has had the key", s.is_in(T, N)),
                s.stored(N) <= V,
                s.stored(N) == s.highest(N),
            ),
            "a key ends, at any time": And(Or(put(s.key, z.key, [N], free), put(s.key, z.key, [N], reserved), put(s.key, z.key, [N], revoked)), same(s, z, "stored", "highest", "answered"), rest),
            "a node forgets a number": And(
                self.assume("nodes remember a number until their clock is far past it", s.clock(N) > s.stored(N) + self.retention),
                put(s.stored, z.stored, [N], 0),
                same(s, z, "key", "highest", "answered"),
                rest,
            ),
            "a clock is set, or goes on": And(
                put(s.clock, z.clock, [N], V),
                s.latest(N) - self.set_back <= V,
                put(s.latest, z.latest, [N], larger(s.latest(N), V)),
                same(s, z, "key", "stored", "highest", "answered", "begun", "is_granted", "granted", "voters", "before"),
            ),
            "a lock is granted": And(
                asks,
                self.assume("only nodes that answered exactly this number count", ForAll([n], Implies(member(n, Q), s.answered(T, n, V)))),
                ForAll([m], Not(s.granted(T, m))),
                ForAll([t, m], z.granted(t, m) == Or(s.granted(t, m), And(t == T, m == V))),
                put(s.is_granted, z.is_granted, [T], True),
                put(s.voters, z.voters, [T, V], Q),
                same(s, z, "key", "stored", "highest", "clock", "latest", "answered", "begun", "before"),
            ),
        }
        raises = self.assume("the first reader after a writer raises the number", Implies(Not(s.is_of_readers(N)), s.stored(N) < V))
        return {name: And(step, same(s, z, "is_of_readers", "is_in")) for name, step in steps.items()} | {
            "a node accepts an acquire": And(
                takes_key,
                self.assume("the number rises with each owner", s.stored(N) < V),
                self.assume("a node takes no number that is far behind its clock", near),
                is_of_writer,
                store,
            ),
            "a node accepts a repair": And(
                takes_key,
                self.assume("only a lock that was granted is repaired", s.is_granted(T)),
                same(s, z, "stored", "highest", "answered", "is_of_readers"),
            ),
            "an acquire finds its own token": And(
                finds_token,
                If(s.stored(N) == 0, And(near, V > 0, is_of_writer), And(s.stored(N) == V, same(s, z, "is_of_readers"))),
            ),
            "a node accepts a seal": And(
                finds_token,
                s.stored(N) <= V,
                self.assume("a seal arrives before the number is forgotten", s.stored(N) == s.highest(N)),
                is_of_writer,
            ),
            "a node accepts a reader": And(
                reads,
                If(s.stored(N) == 0, And(near, V > 0), And(s.stored(N) <= V, raises)),
                put(s.is_of_readers, z.is_of_readers, [N], True),
                put(s.is_in, z.is_in, [T, N], True),
            ),
        }


class FinalLoss(Proof):
    """Once a lock is lost on a majority of nodes, no extension that begins later succeeds, whatever was repaired."""

    # The state is that of one holder, from its grant on. The lock is lost when each node of a
    # majority was seen without its token. A revocation sees them one by one. A rival that holds the
    # lock sees them at one instant: see "the key is not that of another client" above.

    class state:
        def __init__(self, mark):
            def nodes(name):
                return Function(name + mark, Node, BoolSort())

            self.has_token = nodes("has_token")
            self.on_probation = nodes("on_probation")
            self.in_repair = nodes("in_repair")  # it was sent a repair, and has not shown the token since
            self.seen = nodes("seen")  # without the token
            self.is_lost = Bool("is_lost" + mark)
            self.lost_on = Const("lost_on" + mark, Majority)
            # The latest extension. Replies to earlier ones are no votes (R7).
            self.candidate = nodes("candidate")  # it showed the token before the extension began
            self.accepted = nodes("accepted")
            self.is_won = Bool("is_won" + mark)
            self.is_after_loss = Bool("is_after_loss" + mark)

    def axioms(self):
        return self.majorities()

    def beginning(self, s):
        return [Not(s.is_lost), Not(s.is_after_loss), ForAll([n], Not(Or(s.on_probation(n), s.in_repair(n), s.seen(n), s.candidate(n))))]

    def promise(self, s):
        return {"an extension after the loss fails": Not(And(s.is_after_loss, s.is_won))}

    def invariant(self, s):
        cannot_pass = And(s.on_probation(n), Implies(s.candidate(n), s.is_after_loss))
        return self.promise(s) | {
            "a loss has a majority": ForAll([n], Implies(And(s.is_lost, member(n, s.lost_on)), s.seen(n))),
            "a loss is not undone": Implies(s.is_after_loss, s.is_lost),
            "a node in repair is no candidate": ForAll([n], Implies(s.in_repair(n), And(s.on_probation(n), Not(s.candidate(n))))),
            "a node that has regained the token stays on probation": ForAll([n], Implies(And(s.seen(n), s.has_token(n)), cannot_pass)),
            "its acceptance after the loss is no vote": ForAll([n], Implies(And(s.is_after_loss, s.seen(n), s.accepted(n)), s.on_probation(n))),
        }

    def steps(self, s, z):
        def only(*changed):
            return same(s, z, *(name for name in vars(s) if name not in changed))

        def none(nodes):
            return ForAll([n], Not(nodes(n)))

        def all_of_majority(formula):
            return ForAll([n], Implies(member(n, Q), formula))

        return {
            "a key ends, at any time": And(put(s.has_token, z.has_token, [N], False), only("has_token")),
            "a node is seen without the token": And(Not(s.is_lost), Not(s.has_token(N)), put(s.seen, z.seen, [N], True), only("seen")),
            "a revocation or a rival starts over": And(Not(s.is_lost), none(z.seen), only("seen")),
            "the lock is lost": And(all_of_majority(s.seen(n)), z.is_lost, z.lost_on == Q, only("is_lost", "lost_on")),
            "an extension begins": And(
                self.assume("no extension begins during a revocation's last look at the nodes", Or(s.is_lost, none(s.seen))),
                ForAll([n], z.candidate(n) == And(s.on_probation(n), Not(s.in_repair(n)))),
                none(z.accepted),
                Not(z.is_won),
                z.is_after_loss == s.is_lost,
                only("candidate", "accepted", "is_won", "is_after_loss"),
            ),
            "a node accepts the extension": And(s.has_token(N), put(s.accepted, z.accepted, [N], True), only("accepted")),
            "the extension succeeds": And(
                all_of_majority(s.accepted(n)),
                self.assume("a node on probation does not vote", all_of_majority(Not(s.on_probation(n)))),
                z.is_won,
                only("is_won"),
            ),
            "a repair is sent": And(
                put(s.in_repair, z.in_repair, [N], True),
                put(s.candidate, z.candidate, [N], False),
                Or(same(s, z, "on_probation"), put(s.on_probation, z.on_probation, [N], True)),
                self.assume("a repaired node is on probation", z.on_probation(N)),
                only("in_repair", "candidate", "on_probation"),
            ),
            "an acquire or a repair writes the token": And(
                self.assume("no acquire lands after the grant, and no repair after its node has shown the token", s.in_repair(N)),
                put(s.has_token, z.has_token, [N], True),
                only("has_token"),
            ),
            # The node may have lost the token again since it replied.
            "a reply shows the token": And(put(s.in_repair, z.in_repair, [N], False), only("in_repair")),
            "a probation ends": And(
                Not(s.in_repair(N)),
                s.accepted(N),
                self.assume("probation ends only with an extension that a majority has accepted", s.is_won),
                self.assume("that extension began after the node showed the token", s.candidate(N)),
                put(s.on_probation, z.on_probation, [N], False),
                only("on_probation"),
            ),
            "the lock is handed over": And(
                self.assume("no node is on probation at a hand-over", none(s.on_probation)),
                none(z.on_probation),
                none(z.in_repair),
                only("on_probation", "in_repair"),
            ),
        }


def main():
    page, problems = __doc__ or "", []
    for theorem in (MutualExclusion, Fences, FinalLoss):
        proof = theorem()
        ends = [*proof.open_ends(), *proof.impossible_steps()]
        print(f"{'NOT PROVED' if ends else 'proved'}: {theorem.__doc__}", *ends, sep="\n    ", flush=True)
        problems += ends
        print("  The proof fails without any of these assumptions:")
        for name in proof.assumptions:
            print(f"  - {name}", flush=True)
            if next(theorem(left_out=name).open_ends(), None) is None:
                problems.append(f"the proof holds without this assumption: {name}")
            if f"| {name} |" not in page:
                problems.append(f"the top of this file does not list this assumption: {name}")
    sys.exit("\n".join(problems) or 0)


if __name__ == "__main__":
    main()
