//! The node model follows the rules of the protocol. `tests/integration/node` shows that real
//! servers do the same.

use std::time::Duration;

use redlatch_core::{Fence, Op, Proposal, QueuePosition, Reply, Token, Ttl};
use redlatch_node::internal::{Cell, Guard, RESERVATION_MS, apply, correct_proposal, reservation};
use redlatch_node::{Nonce, Notified, no_listener};

/// The node's clock, in milliseconds.
const NOW: u64 = 1_790_000_000_000;
const HOUR: u64 = 60 * 60 * 1_000;
const TTL: u64 = 10_000;

const ACCEPTED: Reply = Reply::Accepted { fence: None };
const REJECTED: Reply = Reply::Rejected { remaining: None, fence: None };

/// Builds a nonce: the first half identifies the client, the second half one of its calls.
fn nonce(client: u8, call: u8) -> Nonce {
    let mut nonce = [client; 16];
    nonce[8..].fill(call);
    nonce
}

fn token(client: u8, attempt: u32) -> Token {
    Token::new(nonce(client, 0), attempt)
}

fn acquire(token: Token, proposal: Option<u64>) -> Op {
    let proposal = proposal.map(|micros| Proposal::from_unix_micros(micros).expect("a proposal"));
    Op::Acquire { token, ttl: Ttl::from_millis(TTL).expect("a ttl"), proposal }
}

fn extend(token: Token, millis: u64) -> Op {
    Op::Extend { token, ttl: Ttl::from_millis(millis).expect("a ttl") }
}

fn wait(nonce: Nonce, since: u64) -> Op {
    Op::Release { token: Token::new(nonce, 1), position: Some(QueuePosition::since_millis(since)) }
}

fn release(token: Token) -> Op {
    Op::Release { token, position: None }
}

fn run(cell: &mut Cell, op: Op) -> Reply {
    cell.apply(NOW, &op, &mut no_listener)
}

fn accepted(fence: u64) -> Reply {
    Reply::Accepted { fence: Some(Fence::new(fence).expect("a fence")) }
}

fn taken(remaining: u64, fence: u64) -> Reply {
    Reply::Rejected { remaining: Some(Duration::from_millis(remaining)), fence: Fence::new(fence) }
}

/// R15: each new owner gets a higher fence, which is at least its proposal.
#[test]
fn the_fence_rises_with_each_owner() {
    for (before, proposal, after) in
        [(0, 7, 7), (41, 7, 42), (41, 41, 42), (41, 42, 42), (41, 43, 43)]
    {
        let mut cell = Cell { fence: before, ..Cell::default() };
        assert_eq!(run(&mut cell, acquire(token(1, 1), Some(proposal))), accepted(after));
        assert_eq!(cell.fence, after);
        assert_eq!(cell.key.map(|key| (key.token, key.expires_at)), Some((token(1, 1), NOW + TTL)));
    }
}

/// R15: a node replaces a proposal that is over 250 ms from its own clock. So a client with a wrong
/// clock does not affect the fences of later clients.
#[test]
fn the_nodes_time_counts_if_the_clients_is_not_near_it() {
    let now = NOW * 1_000;
    let day = 24 * HOUR * 1_000;
    for (proposal, corrected) in [
        (now + 250_000, now + 250_000),
        (now + 250_001, now),
        (now - 250_000, now - 250_000),
        (now - 250_001, now),
        (now + 365 * day, now),
        (1, now),
    ] {
        let op = correct_proposal(NOW, acquire(token(1, 1), Some(proposal)));
        assert_eq!(op, acquire(token(1, 1), Some(corrected)));
    }
}

/// R15: a node can forget a fence after the retention. By then its clock is past that fence, so the
/// next fence is higher anyway.
#[test]
fn a_fence_is_forgotten_when_the_clock_is_well_past_it() {
    let mut cell: Cell = Cell { fence: NOW * 1_000 + 999, ..Cell::default() };
    cell.expire_fence(NOW + HOUR, HOUR);
    assert_ne!(cell.fence, 0);
    cell.expire_fence(NOW + HOUR + 1, HOUR);
    assert_eq!(cell.fence, 0);
}

/// R3, R7: an acquire is idempotent, because a duplicate finds its own token.
#[test]
fn a_repeated_acquire_is_accepted_and_changes_nothing() {
    let mut cell = Cell::default();
    assert_eq!(run(&mut cell, acquire(token(1, 1), Some(100))), accepted(100));
    let before = cell;
    assert_eq!(
        cell.apply(NOW + 5, &acquire(token(1, 1), Some(100)), &mut no_listener),
        accepted(100)
    );
    assert_eq!(cell, before);
}

/// R13: a rejection reports the key's remaining ttl and the fence.
#[test]
fn a_key_that_is_taken_stays_as_it_is() {
    let mut cell = Cell::default();
    assert_eq!(run(&mut cell, acquire(token(1, 1), Some(100))), accepted(100));
    let before = cell;
    for other in [token(2, 1), token(1, 2)] {
        let reply = cell.apply(NOW + 4_000, &acquire(other, Some(7_000)), &mut no_listener);
        assert_eq!(reply, taken(6_000, 100));
        assert_eq!(
            run(&mut cell, Op::Seal { token: other, fence: Fence::new(250).unwrap() }),
            REJECTED
        );
        assert_eq!(run(&mut cell, extend(other, 60_000)), REJECTED);
    }
    assert_eq!(cell, before);
    // Redis deletes a key when its expiry has passed.
    let reply = cell.apply(NOW + TTL, &acquire(token(2, 1), None), &mut no_listener);
    assert_eq!(reply, taken(0, 0));
    assert_eq!(cell.apply(NOW + TTL + 1, &acquire(token(2, 1), None), &mut no_listener), ACCEPTED);
}

/// R15: a seal's reply reports the node's fence. The client counts a node for a fence only if the
/// node has the token and exactly that fence.
#[test]
fn a_seal_raises_the_fence_and_never_lowers_it() {
    let mut cell = Cell::default();
    assert_eq!(run(&mut cell, acquire(token(1, 1), Some(100))), accepted(100));
    for (asked, fence) in [(250, 250), (250, 250), (200, 250)] {
        let seal = Op::Seal { token: token(1, 1), fence: Fence::new(asked).unwrap() };
        assert_eq!(run(&mut cell, seal), accepted(fence));
    }
    assert_eq!(run(&mut cell, release(token(1, 1))), ACCEPTED);
    assert_eq!(run(&mut cell, acquire(token(2, 1), Some(200))), accepted(251));
}

/// R10.
#[test]
fn an_extension_never_creates_a_key_nor_shortens_its_life() {
    let mut cell = Cell::default();
    assert_eq!(run(&mut cell, extend(token(1, 1), TTL)), REJECTED);
    assert_eq!(cell, Cell::default());
    run(&mut cell, acquire(token(1, 1), None));
    for (millis, lives) in [(1, TTL), (TTL / 2, TTL), (3 * TTL, 3 * TTL)] {
        assert_eq!(run(&mut cell, extend(token(1, 1), millis)), ACCEPTED);
        assert_eq!(cell.key.map(|key| key.expires_at), Some(NOW + lives));
    }
}

/// R3, R4: a release undoes its own attempt and earlier attempts of the same call, nothing else.
#[test]
fn a_release_deletes_what_its_own_attempts_left() {
    for (held, released, reply) in [
        (token(7, 2), token(7, 2), ACCEPTED),
        (token(7, 1), token(7, 2), ACCEPTED),
        (token(7, 3), token(7, 2), REJECTED),
        (token(7, 10), token(7, 9), REJECTED),
        (token(7, u32::MAX), token(7, u32::MAX), ACCEPTED),
        (token(8, 1), token(7, 2), REJECTED),
    ] {
        let mut cell = Cell::default();
        run(&mut cell, acquire(held, Some(100)));
        assert_eq!(run(&mut cell, release(released)), reply, "{held:?} {released:?}");
        assert_eq!(cell.owner(NOW), (reply == REJECTED).then_some(held));
        assert_eq!(cell.fence, 100);
    }
}

/// Resources that are locked together.
#[test]
fn several_keys_change_together_or_not_at_all() {
    let run = |cells: &mut [Cell; 2], op| apply(cells, NOW, &op, &mut no_listener);
    let mut cells = [500, 700].map(|fence| Cell { fence, ..Cell::default() });
    assert_eq!(run(&mut cells, acquire(token(1, 1), Some(100))), accepted(701));
    assert_eq!(cells.map(|cell| (cell.owner(NOW), cell.fence)), [(Some(token(1, 1)), 701); 2]);
    // If one of our keys is missing, the lock is broken.
    cells[1].key = None;
    let before = cells;
    assert_eq!(run(&mut cells, acquire(token(1, 1), Some(100))), taken(0, 701));
    assert_eq!(run(&mut cells, extend(token(1, 1), 60_000)), REJECTED);
    assert_eq!(run(&mut cells, acquire(token(2, 1), None)), taken(TTL, 0));
    assert_eq!(cells, before);
    assert_eq!(run(&mut cells, release(token(1, 1))), REJECTED);
    assert_eq!(cells.map(|cell| cell.owner(NOW)), [None; 2]);
}

/// Releases the lock, and returns the key's new value and the notified waiters. Only the clients in
/// `listening` are subscribed.
fn hand_over(cell: &mut Cell, owner: Token, listening: &[u8]) -> (Option<Token>, Vec<Nonce>) {
    let mut notified = Vec::new();
    cell.apply(NOW, &release(owner), &mut |nonce| {
        if !listening.contains(&nonce[0]) {
            return Notified::NoListener;
        }
        notified.push(*nonce);
        Notified::Delivered
    });
    (cell.owner(NOW), notified)
}

/// Creates a cell whose key is held, with these waiters in this order.
fn contended(waiters: &[Nonce]) -> Cell {
    let mut cell = Cell::default();
    run(&mut cell, acquire(token(9, 1), None));
    for (since, nonce) in (NOW..).zip(waiters) {
        assert_eq!(run(&mut cell, wait(*nonce, since)), ACCEPTED);
    }
    cell
}

/// R18.
#[test]
fn a_free_key_is_reserved_for_the_first_waiter_that_listens() {
    let [gone, first, second] = [1, 2, 3].map(|client| nonce(client, 0));
    let mut cell = contended(&[gone, first, second]);
    assert_eq!(
        hand_over(&mut cell, token(9, 1), &[2, 3]),
        (Some(reservation(&first)), vec![first])
    );
    // Only the waiter for whom the key is reserved can acquire it.
    assert_eq!(run(&mut cell, acquire(Token::new(second, 1), None)), taken(RESERVATION_MS, 0));
    assert_eq!(run(&mut cell, acquire(Token::new(first, 2), None)), ACCEPTED);
    let next = hand_over(&mut cell, Token::new(first, 2), &[2, 3]);
    assert_eq!(next, (Some(reservation(&second)), vec![second]));
}

/// R18: a waiter that joins again keeps its position, regardless of its clock.
#[test]
fn a_waiter_keeps_its_position() {
    let [first, second] = [1, 2].map(|client| nonce(client, 0));
    let mut cell = contended(&[first, second]);
    run(&mut cell, wait(first, NOW + 90));
    run(&mut cell, wait(second, NOW - 90));
    assert_eq!(hand_over(&mut cell, token(9, 1), &[1, 2]).1, [first]);
}

/// R18: a client that has stopped does not use its reservations. However many waiters it has
/// queued, it gets only one reservation, so it delays other clients only once.
#[test]
fn the_waiters_of_a_client_that_does_not_use_a_reservation_are_skipped() {
    let [stopped, other] = [nonce(1, 0), nonce(2, 0)];
    let mut cell = contended(&[stopped, nonce(1, 1), nonce(1, 2), other]);
    assert_eq!(hand_over(&mut cell, token(9, 1), &[1, 2]).1, [stopped]);
    // The reservation ends, and a client that polls gets the key.
    let later = NOW + RESERVATION_MS + 1;
    assert_eq!(cell.apply(later, &acquire(token(8, 1), None), &mut no_listener), ACCEPTED);
    assert_eq!(hand_over(&mut cell, token(8, 1), &[1, 2]).1, [other]);
}

/// R18: a waiter joins the queue with a release, so a delayed release can put a waiter back in the
/// queue after it has left. That waiter gets only one reservation, even if its client keeps sending
/// other commands.
#[test]
fn a_waiter_that_has_left_costs_one_reservation() {
    let [left, other] = [nonce(1, 0), nonce(2, 0)];
    let mut cell = contended(&[left, other]);
    assert_eq!(hand_over(&mut cell, token(9, 1), &[1, 2]).1, [left]);
    run(&mut cell, release(Token::new(nonce(1, 1), 1)));
    let later = NOW + RESERVATION_MS + 1;
    assert_eq!(cell.apply(later, &acquire(token(8, 1), None), &mut no_listener), ACCEPTED);
    assert_eq!(hand_over(&mut cell, token(8, 1), &[1, 2]).1, [other]);
}

#[test]
fn a_reservation_ends_even_if_the_clock_is_set_back() {
    let mut cell = contended(&[nonce(1, 0)]);
    hand_over(&mut cell, token(9, 1), &[1]);
    let reply = cell.apply(NOW - HOUR, &acquire(token(2, 1), None), &mut no_listener);
    assert_eq!(reply, ACCEPTED);
}

/// R16.
#[test]
fn a_node_that_may_have_forgotten_locks_does_not_vote_for_a_while() {
    let mut guard = Guard::default();
    let wait = |millis| Err(Reply::Quarantined { remaining: Duration::from_millis(millis) });
    assert_eq!(guard.check(NOW, 1, TTL), wait(TTL));
    assert_eq!(guard.check(NOW + TTL, 1, TTL), wait(0));
    assert_eq!(guard.check(NOW + TTL + 1, 1, TTL), Ok(()));
    assert_eq!(guard.check(NOW + TTL + 2, 2, TTL), wait(TTL), "the process was restarted");
    // A node that is new has nothing to forget.
    let mut guard = Guard::default();
    assert!(guard.declare_fresh(1));
    assert_eq!(guard.check(NOW, 1, TTL), Ok(()));
    assert!(!guard.declare_fresh(1));
}

#[test]
fn readers_do_not_share_a_fence_that_a_writer_has_sealed() {
    use redlatch_core::internal::wire::{SEAL, SHARED};
    use redlatch_node::{Node, Value};

    const NOW: u64 = 1_790_000_000_000;
    const FENCE: i64 = 1_790_000_000_000_000;
    let mut node = Node::new(1);
    let mut run = |now, command: String| {
        let args: Vec<_> = command.split(' ').map(str::as_bytes).collect();
        node.execute(now, &args, &mut redlatch_node::no_listener)
    };
    let (reader, writer) = ("1".repeat(32) + "e0000001", "2".repeat(32) + "00000001");
    let keys = "a redlatch:fence:{a} redlatch:queue:{a} redlatch:readers:{a}";
    let read = format!("EVALSHA {} 4 {keys} acquire {reader} 5 {FENCE} 3600000 0", SHARED.sha1);
    let granted = |fence| Value::Array(vec![Value::Int(1), Value::Int(fence)]);
    assert_eq!(run(NOW, read.clone()), granted(FENCE));
    run(NOW + 10, format!("SET a {writer} NX PX 5"));
    let seal = format!("EVALSHA {} 2 a redlatch:fence:{{a}} {writer} 7 1 3600000", SEAL.sha1);
    assert_eq!(run(NOW + 10, seal), granted(FENCE));
    assert_eq!(run(NOW + 20, read), granted(FENCE + 1));
}

#[test]
fn info_shows_the_uptime_the_loading_and_the_snapshot() {
    use std::time::Duration;

    use redlatch_node::{Node, Value};

    fn run(node: &mut Node, now: u64, command: &str) -> String {
        let args: Vec<_> = command.split(' ').map(str::as_bytes).collect();
        let reply: Value = node.execute(now, &args, &mut no_listener);
        String::from_utf8(reply.encode()).expect("text")
    }
    let shows = |node: &mut Node, now, fields: &str| {
        let info = run(node, now, "INFO");
        assert!(fields.split(' ').all(|it| info.lines().any(|line| line == it)), "{info}");
    };

    let (mut node, token) = (Node::new(1), "a".repeat(40));
    run(&mut node, 1_000, &format!("SET brief {token} NX PX 100"));
    run(&mut node, 1_000, &format!("SET long {token} NX PX 60000"));
    node.restart_at(1_900, 2, Duration::from_secs(1));

    shows(&mut node, 2_000, "uptime_in_seconds:1 server_time_usec:2000000 loading:1");
    for command in ["PTTL long", "MGET long", "PING"] {
        assert!(run(&mut node, 2_899, command).starts_with("-LOADING "), "{command}");
    }
    shows(&mut node, 2_900, "loading:0 rdb_last_load_keys_loaded:1 rdb_last_load_keys_expired:1");
    assert_eq!(run(&mut node, 2_900, "PTTL long"), ":58100\r\n");

    node.flush();
    shows(&mut node, 5_000, "uptime_in_seconds:4 rdb_last_load_keys_loaded:1");
    node.restart_at(5_000, 3, Duration::ZERO);
    shows(&mut node, 5_000, "uptime_in_seconds:0 loading:0 rdb_last_load_keys_loaded:0");
}
