//! Slots of a Redis Cluster.

use super::*;

/// The fence key is in the same slot as its lock, also according to `CLUSTER KEYSLOT`.
#[test]
fn a_lock_works_within_one_slot_of_a_redis_cluster() {
    let server = RedisServer::builder().cluster().start();
    let names = ["job", "{order:7}:stock", "a{b}c{d}", "{}x", "{{y}", "a:b", "ключ"];
    for name in names {
        let op = acquire(token(1, 1), MINUTE);
        let names = [name.as_bytes()];
        let keys = Keys::new(&names).expect("a name");
        if keys.check_fence_keys().is_err() {
            assert_eq!(name, "{}x", "only a brace without a tag has no fence key");
            continue;
        }
        let args = encode(&[name], Dialect::SCRIPTS, &op, Form::Sha1);
        let fence = String::from_utf8(args[4].clone()).expect("text");
        let slot = |key: &str| server.query::<u16>(&["CLUSTER", "KEYSLOT", key]);
        assert_eq!(slot(name), slot(&fence), "{name} {fence}");
    }
    let apart = [b"job".as_slice(), b"task"];
    let slot = |key: &str| server.query::<u16>(&["CLUSTER", "KEYSLOT", key]);
    let expected = KeysError::Slots { index: 1, slot: slot("task"), first: slot("job") };
    assert_eq!(Keys::new(&apart), Err(expected));

    server.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    while !server.query::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok") {}
    let mut node = Node::on(server);
    let pair = ["{order:7}:stock", "{order:7}:invoice"];
    for op in [acquire(token(1, 1), MINUTE), extend(token(1, 1)), release(token(1, 1))] {
        assert!(matches!(node.send_op_for(&pair, Dialect::SCRIPTS, op), Reply::Accepted { .. }));
    }
}
