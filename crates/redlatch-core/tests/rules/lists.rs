//! R20: a rejection identifies the holder's node list, and the client checks that list against its
//! own.

use std::time::Duration;

use redlatch_core::{
    Cause, Command, Config, Event, Hints, Instant, NodeList, Op, Proposal, Quorum, Reply, Retry,
    Session, Ttl,
};

use crate::support::*;

const HOUR: u64 = 3_600_000;

/// A client of the nodes a, b and c, and its latest lock.
struct Client {
    list: NodeList,
    session: Session,
    now: Instant,
    commands: Vec<Command>,
    events: Vec<Event>,
}

impl Client {
    fn new(list: NodeList) -> Self {
        let session = Session::new(config(3));
        Self { list, session, now: ms(0), commands: vec![], events: vec![] }
    }

    fn acquiring(list: NodeList) -> Self {
        let mut client = Self::new(list);
        client.acquire(0, config(3));
        client
    }

    /// Returns a client whose first acquire is over. The given `nodes` have rejected it, and
    /// reported a holder whose node list is `other`. The remaining nodes have accepted it.
    fn having_seen(other: &str, nodes: &[usize]) -> Self {
        let mut client = Self::acquiring(list("a b c"));
        for node in 0..3 {
            if nodes.contains(&node) { client.reject(node, other) } else { client.accept(node) }
        }
        client
    }

    fn acquire(&mut self, at: u64, config: Config) {
        self.acquire_with(at, config, None);
    }

    fn acquire_with(&mut self, at: u64, config: Config, proposal: Option<Proposal>) {
        (self.session, self.now) = (Session::new(config), ms(at));
        (self.commands, self.events) = (vec![], vec![]);
        self.session.acquire_on(self.now, &self.list, Rig::NONCE, proposal).expect("it is idle");
        self.drain();
    }

    fn accept(&mut self, node: usize) {
        self.answer(node, YES, Hints::default());
    }

    fn reject(&mut self, node: usize, holder: &str) {
        let mut hints = Hints::default();
        hints.holder = Some(digest(holder));
        self.answer(node, no(700), hints);
    }

    /// Replies to the latest acquire that `node` was sent.
    fn answer(&mut self, node: usize, reply: Reply, hints: Hints) {
        let is_it = |it: &&Command| it.id.node().index() == node && released(it).is_none();
        let id = self.commands.iter().rfind(is_it).expect("the node was asked").id;
        self.session.handle_answer(self.now, &mut self.list, id, reply, hints);
        self.drain();
    }

    fn sleep(&mut self) {
        self.now = self.session.poll_timeout().expect("something is going to happen");
        self.session.handle_timeout(self.now);
        self.drain();
    }

    /// Lets nodes a and b accept at `at` ms while node c hangs. Returns when the lock is granted.
    fn granted_without_c(&mut self, at: u64) -> Instant {
        self.now = ms(at);
        self.accept(0);
        self.accept(1);
        while self.events.is_empty() {
            self.sleep();
        }
        assert!(self.is_granted(), "{:?}", self.events);
        self.now
    }

    fn is_granted(&self) -> bool {
        matches!(self.events[..], [Event::Granted(_)])
    }

    fn drain(&mut self) {
        self.commands.extend(std::iter::from_fn(|| self.session.poll_command()));
        self.events.extend(std::iter::from_fn(|| self.session.poll_event()));
    }
}

fn list(addresses: &str) -> NodeList {
    let quorum = Quorum::of(addresses.split(' ').count()).expect("1 to 16 nodes");
    NodeList::new(quorum, addresses.split(' ').map(str::as_bytes))
}

/// Returns the digest of a node list. A client puts it in the first four bytes of its tokens.
fn digest(addresses: &str) -> u32 {
    let mut head = [0x42; 4];
    list(addresses).mark(&mut head);
    u32::from_be_bytes(head)
}

#[test]
fn a_digest_depends_on_the_addresses_and_not_on_their_order() {
    assert_eq!(digest("a b c"), digest("c a b"));
    for other in ["a b d", "a b c/1", "a b", "a b c d"] {
        assert_ne!(digest("a b c"), digest(other), "{other}");
    }
    assert_eq!(digest("a  c"), 0x4242_4242, "an address is missing, so nothing is marked");

    let client = Client::acquiring(list("a b c"));
    let nonce = client.commands[0].op.token().nonce();
    assert_eq!(nonce[..4], digest("a b c").to_be_bytes());
    assert_eq!(nonce[4..], Rig::NONCE[4..]);
}

#[test]
fn only_a_holder_whose_majorities_may_miss_ours_fails_an_attempt_that_has_a_majority() {
    let unchecked = NodeList::unchecked(config(3).quorum());
    for (ours, holder, is_granted) in [
        (list("a b c"), "c d e", false),
        (list("a b c"), "c", false),
        (list("a b c"), "c b a", true),
        // In the remaining rows, the lists cannot be compared, so the lock is granted. A double
        // space stands for a missing address, which leaves the list without a digest: first the
        // holder's, then ours. In the last row, our client does not check node lists.
        (list("a b c"), "c  e", true),
        (list("a  c"), "c d e", true),
        (unchecked, "c d e", true),
    ] {
        for order in [[0, 1, 2], [2, 0, 1]] {
            let mut client = Client::acquiring(ours);
            for node in order {
                if node == 2 { client.reject(node, holder) } else { client.accept(node) }
            }
            assert_eq!(client.is_granted(), is_granted, "{holder}, {order:?}");
            assert_eq!(client.list.poll_warning().is_none(), is_granted, "{holder}, {order:?}");
        }
    }
}

#[test]
fn such_an_attempt_is_undone_and_repeated_like_a_split_vote() {
    let mut client = Client::having_seen("c d e", &[2]);
    let contended = Cause::Contended { retry_after: Some(millis(700)) };
    assert!(matches!(client.events[..], [Event::Retrying { cause, .. }] if cause == contended));
    let undone = client.commands.iter().filter(|it| released(it).is_some());
    assert_eq!(undone.map(|it| it.id.node()).collect::<Vec<_>>(), [0, 1, 2].map(node));

    client.events.clear();
    client.sleep();
    (0..3).for_each(|node| client.accept(node));
    assert!(client.is_granted(), "{:?}", client.events);
}

#[test]
fn a_fence_that_is_being_sealed_does_not_get_past_the_rule() {
    for is_rejected in [false, true] {
        let mut client = Client::new(list("a b c"));
        client.acquire_with(0, config(3), Proposal::from_unix_micros(5).ok());
        client.answer(0, yes(5), Hints::default());
        client.answer(1, yes(9), Hints::default());
        if is_rejected {
            client.reject(2, "c d e");
        }
        while client.events.is_empty() {
            let is_seal = |it: &Command| matches!(it.op, Op::Seal { .. });
            let Some(place) = client.commands.iter().position(is_seal) else {
                client.sleep();
                continue;
            };
            let (id, hints) = (client.commands.remove(place).id, Hints::default());
            client.session.handle_answer(client.now, &mut client.list, id, yes(9), hints);
            client.drain();
        }
        assert_eq!(client.is_granted(), !is_rejected, "{:?}", client.events);
    }
}

#[test]
fn a_list_is_harmless_once_it_was_seen_on_so_many_nodes_that_all_majorities_meet() {
    for (other, seen_on, is_harmless) in [
        ("x y z", &[0][..], false),
        ("x y z", &[0, 1], true),
        ("a b c d", &[0], false),
        ("a b c d", &[0, 1], true),
        ("a b c d e", &[0, 1], false),
        ("b c", &[1], true),
    ] {
        let mut client = Client::having_seen(other, seen_on);
        client.acquire(1_000, config(3));
        client.reject(2, other);
        client.accept(0);
        client.accept(1);
        assert_eq!(client.is_granted(), is_harmless, "{other}, seen on {seen_on:?} and c");
    }
}

#[test]
fn the_first_acquire_waits_as_long_again_as_its_majority_took_and_at_least_its_first_wait() {
    for (first_wait, majority_at, granted_at) in [
        (NodeList::FIRST_WAIT, 1, 26),
        (NodeList::FIRST_WAIT, 40, 80),
        (millis(60), 1, 61),
        (millis(200), 1, NODE_TIMEOUT),
        (Duration::ZERO, 40, 40),
    ] {
        let mut client = Client::acquiring(list("a b c").with_first_wait(first_wait));
        assert_eq!(client.granted_without_c(majority_at), ms(granted_at), "{first_wait:?}");
        client.acquire(1_000, config(3));
        assert_eq!(client.granted_without_c(1_001), ms(1_001), "the second does not wait");
    }
}

#[test]
fn nodes_that_showed_another_list_are_awaited_for_an_hour_unless_they_are_silent() {
    for (seen_on, silent, at, wait) in [
        (2, None, 1_000, NODE_TIMEOUT),
        (2, Some(2), 1_000, 0),
        (0, None, 1_000, 0),
        (2, None, HOUR - 1_000, NODE_TIMEOUT),
        (2, None, HOUR, 0),
    ] {
        let mut client = Client::having_seen("c d e", &[seen_on]);
        client.acquire(at, config(3));
        client.session.set_silent(set(silent));
        assert_eq!(client.granted_without_c(at), ms(at + wait), "{seen_on}, {silent:?}, {at}");
    }
}

#[test]
fn a_node_that_hangs_costs_no_lock_with_a_short_ttl_or_whose_wait_is_ending() {
    let short = Config::new(config(3).quorum(), Ttl::from_millis(20).unwrap()).unwrap();
    let ending = config(3).with_retry(Retry::within(millis(20)).ending_in_time());
    for config in [short, ending] {
        for mut client in [Client::new(list("a b c")), Client::having_seen("c d e", &[2])] {
            client.acquire(1_000, config);
            assert!(client.granted_without_c(1_001) < ms(1_006), "{config:?}");
        }
    }
}

#[test]
fn a_rejection_after_the_grant_warns_once_and_does_not_end_the_lock() {
    let mut client = Client::new(list("a b c").with_first_wait(Duration::ZERO));
    for (at, warning) in [(0, Some((3, set([2])))), (1_000, None)] {
        client.acquire(at, config(3));
        client.granted_without_c(at);
        client.reject(2, "c d e");
        assert!(client.is_granted() && client.session.lease().is_some());
        assert!(client.commands.iter().all(|it| released(it).is_none()));
        assert_eq!(client.list.poll_warning().map(|it| (it.nodes, it.common)), warning);
    }
}

#[test]
fn a_node_that_had_the_token_asks_for_a_check_until_the_servers_are_known_to_differ() {
    let mut had_token = Hints::default();
    had_token.may_have_had_token = true;
    for is_same in [false, true] {
        let mut client = Client::acquiring(list("a b c"));
        client.accept(0);
        assert!(!client.list.needs_server_check());
        client.answer(1, YES, had_token);
        assert!(client.list.needs_server_check());
        client.list.set_same_server(is_same);
        client.answer(2, YES, had_token);
        assert_eq!(client.list.needs_server_check(), is_same);
    }
}
