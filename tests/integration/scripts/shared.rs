//! What readers cost a server.

use super::*;

#[test]
fn a_reader_without_rivals_makes_at_most_twice_the_calls_of_a_writer() {
    let mut node = Node::start();
    let mut calls_of = |token: Token| {
        node.server.command(&["CONFIG", "RESETSTAT"]);
        assert_granted(node.send_op(acquire(token, MINUTE)));
        assert_eq!(node.send_op(release(token)), APPLIED);

        let stats: String = node.server.query(&["INFO", "commandstats"]);
        let is_of_script =
            |line: &&str| !["eval", "config", "client"].iter().any(|it| line.contains(it));
        let counts = stats.lines().filter(is_of_script).filter_map(|line| {
            line.split_once(":calls=")?.1.split_once(',')?.0.parse::<u32>().ok()
        });
        counts.sum::<u32>()
    };

    let (writer, reader) = (calls_of(token(1, 1)), calls_of(token(2, 1).shared()));
    assert!(writer > 0 && reader <= 2 * writer, "{reader} calls, against {writer}");
}
