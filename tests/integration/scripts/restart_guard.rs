//! A node that may have lost keys (R16).

use super::*;

fn utf8(key: &[u8]) -> &str {
    str::from_utf8(key).expect("text")
}

fn assert_quarantined(reply: Reply, ttl_max_ms: u64) {
    let Reply::Quarantined { remaining } = reply else { panic!("{reply:?}") };
    assert!(remaining <= Duration::from_millis(ttl_max_ms), "{remaining:?}");
}

/// R16.
#[test]
fn a_node_that_was_never_seen_is_quarantined_once() {
    let mut node = Node::start();
    let (marker, quarantine) = (utf8(MARKER), utf8(QUARANTINE));
    let op = acquire(token(1, 1), MINUTE);
    assert_quarantined(node.send_op_for(&[KEY], GUARD, op), MINUTE);
    assert_eq!(node.server.owner_of(KEY), Owner::Nobody);
    assert_eq!(node.number(FENCE), None);
    assert_eq!(node.number(marker), Some(node.run_id()));
    assert_eq!(node.expires_at(marker), -1);
    let until = node.expires_at(quarantine);
    assert!(until > 0);
    // Another attempt does not restart the quarantine.
    assert_quarantined(node.send_op_for(&[KEY], GUARD, acquire(token(1, 2), 1)), MINUTE);
    assert_eq!(node.expires_at(quarantine), until);

    node.server.command(&["DEL", quarantine]);
    assert_granted(node.send_op_for(&[KEY], GUARD, op));
    assert_eq!(node.expires_at(quarantine), -2);
}

/// R16: the node does not even accept the holder's repeated acquire, because another key may be
/// gone.
#[test]
fn a_node_under_another_run_id_is_quarantined_whoever_asks() {
    let mut node = Node::start();
    assert_eq!(node.declare_fresh(), redis::Value::Array(vec![redis::Value::Int(1)]));
    let op = acquire(token(1, 1), MINUTE);
    assert_granted(node.send_op_for(&[KEY], GUARD, op));
    node.set(utf8(MARKER), "0123456789abcdef0123456789abcdef01234567");
    assert_quarantined(node.send_op_for(&[KEY], GUARD, op), MINUTE);
    assert_quarantined(node.send_op_for(&["other"], GUARD, acquire(token(2, 1), 1)), MINUTE);
    assert_eq!(node.number(utf8(MARKER)), Some(node.run_id()));
    // An existing lock may still be extended and released, because neither admits another holder.
    assert_eq!(node.send_op_for(&[KEY], GUARD, extend(token(1, 1))), APPLIED);
    assert_eq!(node.send_op_for(&[KEY], GUARD, release(token(1, 1))), APPLIED);
}

/// R16: the quarantine is set before the marker, so a script that fails in between quarantines
/// again.
#[test]
fn the_quarantine_is_written_before_the_marker() {
    let mut node = Node::start();
    // A fractional duration makes the quarantine's write fail, so the marker must not be written.
    let op = acquire(token(1, 1), 1);
    let mut args = encode(&[KEY], guarded(7_777), &op, Form::Text);
    *args.last_mut().expect("arguments") = b"1.5".to_vec();
    let error = node.send(&args).expect_err("an error");
    assert!(error.to_string().contains("not an integer"), "{error}");
    assert_eq!(node.number(utf8(MARKER)), None);
    assert_quarantined(node.send_op_for(&[KEY], guarded(7_777), op), 7_777);
}

/// R16.
#[test]
fn a_ttl_longer_than_the_guard_is_an_error_before_anything_is_written() {
    let mut node = Node::start();
    let error = node.refuse(guarded(1_000), acquire(token(1, 1), 1_001));
    assert_eq!(error.code(), Some("REDLATCH"));
    assert_eq!(error.detail(), Some("the ttl is longer than the restart guard"));
    assert_eq!(node.server.query::<Vec<String>>(&["KEYS", "*"]), Vec::<String>::new());
    assert_quarantined(
        node.send_op_for(&[KEY], guarded(1_000), acquire(token(1, 1), 1_000)),
        1_000,
    );
}

/// R16.
#[test]
fn only_a_node_that_was_never_seen_believes_that_it_is_fresh() {
    let mut node = Node::start();
    let told = |fresh| redis::Value::Array(vec![redis::Value::Int(fresh)]);
    assert_eq!(node.declare_fresh(), told(1));
    assert_eq!(node.number(utf8(MARKER)), Some(node.run_id()));
    assert_eq!(node.declare_fresh(), told(0));
    assert_granted(node.send_op_for(&[KEY], GUARD, acquire(token(1, 1), MINUTE)));

    node.server.command(&["FLUSHALL"]);
    assert_quarantined(node.send_op_for(&[KEY], GUARD, acquire(token(1, 1), MINUTE)), MINUTE);
    assert_eq!(node.declare_fresh(), told(0), "too late: it waits already");
    assert_quarantined(node.send_op_for(&[KEY], GUARD, acquire(token(1, 1), MINUTE)), MINUTE);
}

#[test]
fn without_a_guard_nothing_of_it_is_written() {
    let mut node = Node::start();
    assert_granted(node.send_op(acquire(token(1, 1), MINUTE)));
    let mut keys: Vec<String> = node.server.query(&["KEYS", "*"]);
    keys.sort_unstable();
    assert_eq!(keys, [KEY, FENCE]);
}
