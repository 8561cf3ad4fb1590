//! Acquires that fail.

use super::*;

#[test]
fn a_number_that_is_no_fence_is_no_answer() {
    let mut node = Node::start();
    node.set(FENCE, &Fence::MAX.to_string());
    let op = acquire(token(1, 1), MINUTE);
    let answer = node.send(&encode(&[KEY], Dialect::SCRIPTS, &op, Form::Text)).expect("an answer");
    let names = [KEY.as_bytes()];
    let wire = Wire::new(Keys::new(&names).expect("names"), Dialect::SCRIPTS).expect("a wire");
    let answer = with_value(&answer, |value| wire.decode(&op, value));
    assert_eq!(answer, Answer::Reply(Reply::Unknown));
}

/// R15: the script writes the fence before the lock key.
#[test]
fn an_acquire_that_fails_half_way_leaves_no_lock() {
    let mut node = Node::start();
    let op = acquire(token(1, 1), MINUTE);

    // Make the key's write fail after the fence's. That needs a ttl that `Ttl` cannot represent.
    let error = node.provoke(op, (b"60000", "0"));
    assert!(error.to_string().contains("invalid expire time"), "{error}");
    assert_eq!(node.server.owner_of(KEY), Owner::Nobody);
    assert!(node.number(FENCE).is_some());
}

#[test]
fn an_acquire_whose_number_cannot_be_read_leaves_no_lock() {
    let mut node = Node::start();
    let op = acquire(token(1, 1), MINUTE);
    node.server.command(&["RPUSH", FENCE, "1"]);
    assert_eq!(node.refuse(Dialect::SCRIPTS, op).code(), Some("WRONGTYPE"));
    assert_eq!(node.server.owner_of(KEY), Owner::Nobody);

    node.server.command(&["DEL", FENCE]);
    node.set(FENCE, "no number");
    node.refuse(Dialect::SCRIPTS, op);
    assert_eq!(node.server.owner_of(KEY), Owner::Nobody);
    assert_eq!(node.number(FENCE), Some("no number".to_owned()));
}

#[test]
fn an_acquire_that_the_server_forbids_leaves_nothing() {
    let rules = ["~*", "+evalsha", "+eval", "+get", "+pttl", "+time"];
    let server = RedisServer::builder().user("reader", "secret", &rules).start();
    let connection = connect(&server.url_as("reader"));
    let mut node = Node { server, connection };
    let op = acquire(token(1, 1), MINUTE);
    let error = node.refuse(Dialect::SCRIPTS, op);
    assert!(error.to_string().contains("can't run this command"), "{error}");
    assert_eq!(node.server.owner_of(KEY), Owner::Nobody);
    assert_eq!(node.number(FENCE), None);

    let mut node = Node::on(node.server);
    node.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    assert_eq!(node.refuse(Dialect::SCRIPTS, op).code(), Some("OOM"));
    assert_eq!(node.server.owner_of(KEY), Owner::Nobody);
    assert_eq!(node.number(FENCE), None);
}
