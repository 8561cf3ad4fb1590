//! Detecting misconfigured nodes from their replies (R20): clients whose node lists differ, and one
//! server that is listed under two names.

use std::time::Duration;

use redlatch_core::internal::lists::same_server;
use redlatch_core::wire::{Answer, Compare, Dialect, Value};
use redlatch_core::{Op, Reply, Standing};

use crate::{acquire, acquire_fenced, extend, release, seal};
use Value::{Array, Bytes, Error, Int, Nil};

const NOW: Value<'_> = Int(1_790_000_000_000);
const REJECTION: Value<'_> = Array(&[Int(0), Int(250), Int(9), NOW, Int(0xC1A2_BEEF)]);

#[test]
fn an_answer_to_an_acquire_tells_the_holder_or_whether_the_node_may_have_had_the_token() {
    let plain = Dialect::Plain { compare: Compare::Script };
    for (dialect, value, holder, may_have_had_token) in [
        (Dialect::SCRIPTS, REJECTION, Some(0xC1A2_BEEF), false),
        (Dialect::SCRIPTS, Array(&[Int(1), Int(9), Int(0), Int(0)]), None, false),
        (Dialect::SCRIPTS, Array(&[Int(1), Int(9), NOW, Int(1)]), None, true),
        // The replies of earlier Redlatch versions' scripts, which have no hints.
        (Dialect::SCRIPTS, Array(&[Int(0), Int(250), Int(9), NOW]), None, false),
        (Dialect::SCRIPTS, Array(&[Int(1), Int(9)]), None, true),
        (Dialect::SCRIPTS, Array(&[Int(2), Int(250)]), None, false),
        (plain, Bytes(b"OK"), None, false),
        (plain, Nil, None, true),
    ] {
        for op in [acquire(), acquire_fenced()] {
            let hints = dialect.hints(&op, &value);
            assert_eq!(hints.holder, holder, "{value:?}");
            assert_eq!(hints.may_have_had_token, may_have_had_token, "{value:?}");
            assert_ne!(dialect.decode(&op, &value), Answer::Reply(Reply::Unknown), "{value:?}");
        }
    }
}

#[test]
fn the_answer_to_a_poller_tells_where_it_stands() {
    let remaining = Some(Duration::from_millis(250));
    for (standing, left, expected) in [
        (-1, 250, Standing::Turn),
        (-2, -1, Standing::Join),
        (7, 250, Standing::Behind { ahead: 7, remaining }),
        (0, -1, Standing::Behind { ahead: 0, remaining: None }),
    ] {
        let value = Array(&[Int(1), Int(standing), Int(left)]);
        let hints = Dialect::SCRIPTS.hints(&release(), &value);
        assert_eq!((hints.standing, hints.node_millis), (Some(expected), None));
    }
    assert_eq!(Dialect::SCRIPTS.hints(&acquire(), &REJECTION).node_millis, Some(1_790_000_000_000));
}

#[test]
fn other_answers_have_no_hints() {
    let table: [(Op, Value<'_>); 6] = [
        (seal(), Array(&[Int(1), Int(9)])),
        (extend(), Nil),
        (release(), REJECTION),
        (acquire(), Error(b"LOADING")),
        (acquire(), Array(&[])),
        (acquire(), Array(&[Int(0), Int(250), Int(9), NOW, Bytes(b"c1a2beef")])),
    ];
    for (op, value) in table {
        assert_eq!(Dialect::SCRIPTS.hints(&op, &value), Default::default(), "{value:?}");
    }
}

#[test]
fn two_nodes_are_one_server_only_if_they_have_the_same_real_id() {
    const ONE: &str = "# Server\r\nrun_id:5f1c0e7a9b3d4c2e\r\ntcp_port:6379\r\n";
    const OTHER: &str = "run_id:77aa0e7a9b3d4c2e\r\n";
    for (answers, expected) in [
        (&[ONE, OTHER, ONE][..], Some((0, 2))),
        (&["", ONE, "server=5f1c0e7a9b3d4c2e"], Some((1, 2))),
        (&[ONE, OTHER], None),
        (&[ONE, "", ""], None),
        // Some services report the same placeholder `run_id` for all their servers. It must not
        // count as evidence that two nodes are one server.
        (&["run_id:0"; 3], None),
        (&["run_id:0000000000000000000000000000000000000000"; 3], None),
        (&["run_id:unknown"; 3], None),
        (&[], None),
    ] {
        let found = same_server(answers).map(|(one, other)| (one.index(), other.index()));
        assert_eq!(found, expected, "{answers:?}");
    }
}
