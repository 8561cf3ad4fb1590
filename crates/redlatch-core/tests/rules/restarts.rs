//! R23: a node that has restarted is in doubt, and a holder learns of the restart.

use std::time::Duration;

use redlatch_core::internal::recipes::once;
use redlatch_core::internal::restarts::Reconnects;
use redlatch_core::{
    Cause, Command, Config, Event, Hints, Instant, Loss, NodeList, Op, Renewal, Reply, Retry,
    ServerStart, Session, Ttl,
};

use crate::support::{NO, Rig, UNKNOWN, YES, config, millis, ms, no, node, set};

const NO_LOG: &str = "loading:0\r\naof_enabled:0\r\nrdb_last_load_keys_loaded:0\r\n";
const SNAPSHOT: &str = "loading:0\r\naof_enabled:0\r\nrdb_last_load_keys_loaded:7\r\n";
const LOADING: &str = "loading:1\r\nasync_loading:0\r\naof_enabled:0\r\n";
const LOG: &str = "loading:0\r\naof_enabled:1\r\nrdb_last_load_keys_loaded:7\r\n";
const KVROCKS: &str = "loading:0\r\nbgsave_in_progress:0\r\n";
const REDIS_6: &str = "loading:0\r\naof_enabled:0\r\n";
const DAY_MS: u64 = 86_400_000;

/// Returns the start of the server process `run`, which has been up for at least `uptime_ms`.
fn start(run: u32, uptime_ms: u64, persistence: &str) -> ServerStart {
    let (seconds, micros) = (uptime_ms / 1_000 + 1, uptime_ms % 1_000 * 1_000);
    let server = format!(
        "redis_mode:standalone\r\nrun_id:{run:040}\r\nserver_time_usec:1800000000{micros:06}\r\n\
         uptime_in_seconds:{seconds}\r\n"
    );
    ServerStart::of(server.as_bytes(), persistence.as_bytes()).expect("a standalone server")
}

fn long_lived(nodes: usize) -> Config {
    let ttl = Ttl::from_millis(30_000).expect("a ttl");
    let config = Config::new(config(nodes).quorum(), ttl).expect("a config");
    config.with_node_timeout(millis(100)).expect("a timeout").with_retry(Retry::never())
}

struct Client {
    list: NodeList,
    session: Session,
    now: Instant,
    commands: Vec<Command>,
    events: Vec<Event>,
}

impl Client {
    /// Creates a client that has just connected to these servers.
    fn of(servers: &[ServerStart]) -> Self {
        let config = long_lived(servers.len());
        let mut list = NodeList::unchecked(config.quorum());
        for (index, start) in servers.iter().enumerate() {
            assert!(!list.note_server(ms(0), node(index), *start));
        }
        Self { list, session: Session::new(config), now: ms(0), commands: vec![], events: vec![] }
    }

    fn settled(nodes: u32) -> Self {
        Self::of(&Vec::from_iter((1..=nodes).map(|run| start(run, DAY_MS, NO_LOG))))
    }

    /// Creates a client that holds a renewed lock on all of these nodes.
    fn holder(nodes: u32) -> Self {
        let mut client = Self::settled(nodes);
        client.acquire_with(|it| it.with_renewal(Renewal::up_to(Duration::MAX)));
        client.vote(&vec![YES; nodes as usize]);
        assert!(client.is_granted());
        client.events.clear();
        client
    }

    fn restart(&mut self, index: usize, start: ServerStart) {
        assert!(self.list.note_server(self.now, node(index), start));
        self.session.handle_restart(self.now, node(index));
        self.drain();
    }

    fn acquire(&mut self) {
        self.acquire_with(|it| it);
    }

    fn acquire_with(&mut self, change: impl FnOnce(Config) -> Config) {
        self.session = Session::new(change(*self.session.config()));
        (self.commands, self.events) = (vec![], vec![]);
        self.session.acquire_on(self.now, &self.list, Rig::NONCE, None).expect("it is idle");
        self.drain();
    }

    fn vote(&mut self, replies: &[Reply]) {
        let commands = std::mem::take(&mut self.commands);
        for (index, reply) in replies.iter().enumerate() {
            self.reply(&commands, index, *reply);
        }
    }

    /// Replies to the latest of `commands` that is a vote of node `index`.
    fn reply(&mut self, commands: &[Command], index: usize, reply: Reply) {
        let is_it = |it: &&Command| it.id.node() == node(index) && is_vote(it);
        let id = commands.iter().rfind(is_it).expect("the node was sent a command").id;
        self.session.handle_answer(self.now, &mut self.list, id, reply, Hints::default());
        self.drain();
    }

    /// Runs the timers until the next attempt or extension, or an event. Returns the time.
    fn sleep(&mut self) -> Instant {
        let events = self.events.len();
        while !self.commands.iter().any(is_vote) && self.events.len() == events {
            self.now = self.session.poll_timeout().expect("something is going to happen");
            self.session.handle_timeout(self.now);
            self.drain();
        }
        self.now
    }

    fn is_granted(&self) -> bool {
        matches!(self.events.last(), Some(Event::Granted(_)))
    }

    fn drain(&mut self) {
        self.commands.extend(std::iter::from_fn(|| self.session.poll_command()));
        self.events.extend(std::iter::from_fn(|| self.session.poll_event()));
    }
}

const fn is_vote(command: &Command) -> bool {
    matches!(command.op, Op::Acquire { .. } | Op::Extend { .. })
}

#[test]
fn only_a_young_server_with_a_past_is_in_doubt() {
    let old = start(9, DAY_MS, NO_LOG);
    let young = |uptime_ms, persistence| start(1, uptime_ms, persistence);
    let peer = |uptime_ms| start(9, uptime_ms, NO_LOG);
    for (server, peer, is_vetoed) in [
        (young(2_000, NO_LOG), old, true),
        (young(59_000, NO_LOG), old, true),
        (young(2_000, NO_LOG), peer(7_100), true),
        (young(2_000, SNAPSHOT), peer(2_000), true),
        (young(2_000, NO_LOG), peer(7_000), false),
        (young(60_000, SNAPSHOT), old, false),
        (young(2_000, LOG), peer(2_000), true),
        (young(2_000, KVROCKS), peer(2_000), true),
        (young(2_000, REDIS_6), peer(2_000), true),
        (ServerStart::denied(0), old, false),
        (ServerStart::denied(1), old, true),
    ] {
        let mut client = Client::of(&[server, peer, peer]);
        client.acquire();
        client.vote(&[YES, YES, no(9_000)]);
        assert_eq!(client.is_granted(), !is_vetoed, "{server:?}");
    }
}

#[test]
fn a_sentinel_a_cluster_or_a_proxy_shows_no_start() {
    let id = format!("run_id:{:040}\r\nuptime_in_seconds:1\r\n", 1);
    let of = |server: &str| ServerStart::of(server.as_bytes(), NO_LOG.as_bytes());

    assert!(of(&format!("server_mode:standalone\r\n{id}")).is_some());
    for server in [&format!("redis_mode:cluster\r\n{id}"), &id, "redis_mode:standalone", ""] {
        assert_eq!(of(server), None, "{server}");
    }
}

#[test]
fn a_veto_names_the_node_and_lasts_as_long_as_the_key_or_the_doubt() {
    for (key_ms, lasts_ms) in [(9_000, 9_000), (DAY_MS, 58_000)] {
        let old = start(9, DAY_MS, NO_LOG);
        let mut client = Client::of(&[start(1, 2_000, NO_LOG), old, old]);
        client.acquire_with(|it| it.with_retry(Retry::never().with_free_attempts(0)));
        client.vote(&[YES, YES, no(key_ms)]);

        let contended = Cause::Contended { retry_after: Some(millis(lasts_ms)) };
        assert!(matches!(client.events[..], [Event::Failed { cause, .. }] if cause == contended));
        let veto = client.session.veto().expect("a veto");
        assert_eq!((veto.restarted, veto.remaining), (set([0]), millis(lasts_ms)));
    }
}

#[test]
fn a_veto_stands_if_the_restarted_node_still_has_the_key_of_the_previous_attempt() {
    for (votes, stands) in [([NO, YES, NO], true), ([YES, NO, NO], false)] {
        let old = start(9, DAY_MS, NO_LOG);
        let mut client = Client::of(&[start(1, 2_000, NO_LOG), old, old]);
        client.acquire();
        client.vote(&[YES, YES, NO]);
        while !client.commands.iter().any(is_vote) {
            client.sleep();
        }

        client.vote(&votes);
        assert_eq!(client.session.veto().is_some(), stands);
    }
}

#[test]
fn only_a_node_that_may_have_brought_a_released_key_back_loses_its_veto() {
    for (first_info, second_info, has_veto) in [
        (SNAPSHOT, SNAPSHOT, false),
        (LOADING, SNAPSHOT, false),
        (NO_LOG, NO_LOG, true),
        (LOG, LOG, true),
        (LOADING, LOG, true),
    ] {
        let servers =
            [start(1, 7_000, first_info), start(2, 7_000, SNAPSHOT), start(9, DAY_MS, NO_LOG)];
        let mut client = Client::of(&servers);
        assert!(!client.list.note_server(ms(0), node(0), start(1, 7_000, second_info)));

        client.acquire();
        client.vote(&[no(9_000), YES, YES]);
        assert_eq!(client.is_granted(), !has_veto, "{first_info} {second_info}");
    }
}

#[test]
fn only_a_majority_that_needs_a_node_in_doubt_waits_for_a_hung_node() {
    let old = start(9, DAY_MS, NO_LOG);
    for (restarted, silent, granted_at) in [(0, None, 100), (0, Some(2), 0), (2, None, 0)] {
        let mut servers = [old; 3];
        servers[restarted] = start(1, 7_000, NO_LOG);
        let mut client = Client::of(&servers);
        client.acquire();
        client.session.set_silent(set(silent));
        client.vote(&[YES, YES]);

        if !client.is_granted() {
            client.sleep();
        }
        assert_eq!((client.is_granted(), client.now), (true, ms(granted_at)));
    }
}

#[test]
fn a_call_that_does_not_wait_is_granted_after_the_grace_without_a_failure() {
    for (server, voted_at, repeated_at) in
        [(start(1, 300, SNAPSHOT), 0, 5_700), (start(1, 5_000, LOADING), 4_000, 10_000)]
    {
        let mut client = Client::of(&[server]);
        client.now = ms(voted_at);
        client.acquire();
        client.vote(&[YES]);
        assert!(matches!(client.commands[..], [Command { op: Op::Release { .. }, .. }]));

        assert_eq!(client.sleep(), ms(repeated_at));
        client.vote(&[YES]);
        assert!(matches!(client.events[..], [Event::Granted(_)]), "{:?}", client.events);
    }
}

#[test]
fn the_grace_overruns_a_wait_but_not_a_deadline() {
    let wait = Retry::within(millis(500));
    for (retry, ends_at, is_granted) in [(wait, 6_000, true), (wait.ending_in_time(), 500, false)] {
        let mut client = Client::settled(1);
        client.acquire_with(|it| it.with_retry(retry));
        client.vote(&[UNKNOWN]);
        let retried_at = client.sleep();
        client.restart(0, start(2, 0, NO_LOG));
        client.vote(&[YES]);

        let slept_until = client.sleep();
        if is_granted {
            assert_eq!(slept_until, retried_at.saturating_add(millis(ends_at)));
            client.vote(&[YES]);
        } else {
            assert_eq!(slept_until, ms(ends_at));
        }
        assert_eq!(client.is_granted(), is_granted, "{:?}", client.events);
    }
}

#[test]
fn a_server_that_restarts_again_and_again_does_not_hold_up_a_call_for_ever() {
    let mut client = Client::settled(1);
    client.acquire();
    for run in 2..20 {
        client.restart(0, start(run, 0, NO_LOG));
        client.vote(&[YES]);
        if let [Event::Failed { cause, .. }] = client.events[..] {
            return assert_eq!(cause, Cause::NoQuorum);
        }
        client.sleep();
    }
    panic!("the call has not ended");
}

#[test]
fn a_promoted_replica_has_just_started_whatever_its_uptime_and_its_log() {
    let mut client = Client::of(&[start(1, DAY_MS, LOG).behind_sentinels()]);
    client.restart(0, start(2, DAY_MS, LOG).behind_sentinels());
    client.acquire();
    client.vote(&[YES]);
    assert_eq!((client.is_granted(), client.sleep()), (false, ms(6_000)));
}

#[test]
fn an_attempt_drops_a_vote_from_before_the_restart() {
    let mut client = Client::settled(3);
    client.acquire();
    let commands = client.commands.clone();
    client.reply(&commands, 0, YES);
    assert_eq!(client.session.watched(client.now, &client.list), set([0]));

    client.restart(0, start(7, 0, LOG));
    client.reply(&commands, 1, YES);
    assert!(!client.is_granted());
}

#[test]
fn a_holder_renews_after_a_restart_but_not_after_a_new_connection() {
    let mut client = Client::holder(1);
    assert!(!client.list.note_server(client.now, node(0), start(1, DAY_MS, NO_LOG)));

    client.restart(0, start(2, 0, NO_LOG));
    client.vote(&[NO]);
    assert!(matches!(client.events[..], [Event::Lost { loss: Loss::Rejected, .. }]));
    assert_eq!(client.now, ms(0));
}

#[test]
fn a_lock_that_a_restart_has_cost_keeps_its_other_keys_until_the_release_or_for_the_grace() {
    // The last lock is released when its keys have expired, which takes no command.
    for (runs_work, releases, released_at) in
        [(false, true, 0), (false, false, 6_000), (true, true, 0), (true, false, 30_000)]
    {
        let mut client = Client::settled(3);
        client.acquire_with(|it| {
            let renewed = it.with_renewal(Renewal::up_to(Duration::MAX));
            if runs_work { renewed.running_work() } else { renewed }
        });
        client.vote(&[YES, YES, NO]);
        client.events.clear();

        client.restart(0, start(4, 0, NO_LOG));
        client.vote(&[NO, YES, NO]);
        assert!(matches!(client.events[..], [Event::Lost { loss: Loss::Rejected, .. }]));
        assert!(client.commands.is_empty() && !client.session.is_quiet());

        if releases {
            client.session.release(client.now).expect_err("it is lost");
            client.drain();
        }
        while client.commands.is_empty() && !client.session.is_idle() {
            client.now = client.session.poll_timeout().expect("the keys are to be released");
            client.session.handle_timeout(client.now);
            client.drain();
        }
        // Only keys that are left to expire have no exact time.
        let latest = if released_at < 30_000 { released_at } else { released_at + 499 };
        assert!((ms(released_at)..=ms(latest)).contains(&client.now), "{:?}", client.now);
        let is_released =
            matches!(client.commands[..], [_, Command { op: Op::Release { .. }, .. }, _]);
        assert_eq!(is_released, released_at < 30_000);
    }
}

#[test]
fn lost_work_must_stop_within_the_grace_unless_a_key_keeps_rivals_out() {
    for (has_restarted, last_vote, stop_by) in [
        (true, NO, ms(5_000)),
        (true, UNKNOWN, ms(5_000)),
        (true, YES, Instant::MAX),
        (false, NO, Instant::MAX),
    ] {
        let mut client = Client::holder(3);
        if has_restarted {
            client.restart(0, start(4, 0, NO_LOG));
        } else {
            client.session.extend(client.now).expect("it is held");
            client.drain();
        }

        client.vote(&[NO, NO, last_vote]);
        assert_eq!(client.session.stop_by(), stop_by, "{last_vote:?}");
        // Without any key, nothing is worth withholding.
        assert_eq!(client.commands.is_empty(), last_vote != NO);
    }
}

#[test]
fn a_key_keeps_no_rival_out_if_its_node_has_loaded_a_snapshot_or_restarts_later() {
    for restarts_later in [false, true] {
        let mut client = Client::holder(3);
        client.restart(0, start(4, 0, NO_LOG));
        if !restarts_later {
            client.restart(2, start(5, 0, SNAPSHOT));
        }
        client.vote(&[NO, NO, YES]);

        if restarts_later {
            assert_eq!(client.session.watched(client.now, &client.list), set([2]));
            client.restart(2, start(5, 0, NO_LOG));
        }
        assert_eq!(client.session.stop_by(), ms(5_000));
    }
}

#[test]
fn the_grace_does_not_count_against_the_wait() {
    let mut client = Client::settled(1);
    client.restart(0, start(2, 0, NO_LOG));
    client.acquire_with(|it| it.with_retry(Retry::within(millis(2_000))));
    client.vote(&[YES]);

    while !matches!(client.events.last(), Some(Event::Failed { .. })) {
        client.sleep();
        if client.commands.iter().any(is_vote) {
            client.vote(&[no(9_000)]);
        }
    }
    assert!((ms(7_500)..=ms(8_000)).contains(&client.now), "{:?}", client.now);
    assert_eq!(client.list.postponement(ms(9_000), millis(8_000)), millis(5_000));
}

#[test]
fn a_jobs_grace_is_less_than_half_its_keep_and_a_late_repetition_fails() {
    for (late_ms, is_repeated) in [(0, true), (1_600, true), (1_601, false)] {
        let mut client = Client::settled(1);
        client.restart(0, start(2, 0, NO_LOG));
        client.acquire_with(|it| once::winner(it, millis(4_000), false));
        client.vote(&[YES]);

        client.commands.clear();
        client.session.handle_timeout(ms(1_599));
        client.drain();
        assert!(!client.commands.iter().any(is_vote));

        client.session.handle_timeout(ms(1_600 + late_ms));
        client.drain();
        assert_eq!(client.commands.iter().any(is_vote), is_repeated);
        let has_failed =
            matches!(client.events[..], [Event::Failed { cause: Cause::DeadlineExceeded, .. }]);
        assert_eq!(has_failed, !is_repeated);
    }
}

#[test]
fn a_new_client_of_a_program_waits_only_for_the_rest_of_its_grace() {
    for (ago_ms, repeated_at) in [(100, 6_000), (4_000, 2_000)] {
        let mut client = Client::of(&[start(1, 20_000, NO_LOG).restarted(millis(ago_ms))]);
        client.acquire();
        client.vote(&[YES]);
        assert_eq!((client.is_granted(), client.sleep()), (false, ms(repeated_at)));
    }
}

#[test]
fn an_extension_from_before_the_restart_does_not_replace_the_renewal() {
    let mut client = Client::holder(1);
    client.sleep();
    let before = std::mem::take(&mut client.commands);

    client.restart(0, start(2, 0, NO_LOG));
    client.reply(&before, 0, YES);
    client.vote(&[NO]);
    assert!(matches!(client.events[..], [Event::Lost { .. }]), "{:?}", client.events);
}

#[test]
fn a_holder_keeps_trying_a_loading_server_and_reports_only_what_was_due() {
    let mut client = Client::holder(1);
    client.restart(0, start(2, 0, LOADING));

    let mut tries = 0;
    while client.now < ms(12_000) {
        client.vote(&[UNKNOWN]);
        let failed_at = client.now;
        assert!(client.sleep() <= failed_at.saturating_add(millis(250)));
        tries += 1;
    }
    assert!(tries <= 12 * 8 + 1, "{tries}");
    assert!(matches!(client.events[..], [Event::AtRisk { .. }]), "{:?}", client.events);

    // The application's own extension always gets a result.
    client.session.extend(client.now).expect("it is held");
    client.vote(&[UNKNOWN]);
    assert_eq!(client.events.len(), 2);
}

#[test]
fn a_lock_that_is_not_renewed_watches_no_node() {
    let mut stopped = Client::holder(1);
    assert_eq!(stopped.session.watched(ms(0), &stopped.list), set([0]));
    stopped.session.stop_renewing();

    let mut plain = Client::settled(1);
    plain.acquire();
    plain.vote(&[YES]);

    for mut client in [stopped, plain] {
        assert_eq!(client.session.watched(ms(0), &client.list), set([]));
        client.restart(0, start(2, 0, NO_LOG));
        assert_eq!(client.commands, []);
    }
}

#[test]
fn reconnects_back_off_to_a_quarter_of_a_second_and_start_over_after_a_pause() {
    let (mut reconnects, mut now) = (Reconnects::default(), ms(5_000));
    for limit in [32, 63, 125, 250, 250, 250] {
        let delay = reconnects.next_delay(now);
        assert!((millis(limit / 2 - 1)..=millis(limit)).contains(&delay), "{delay:?}");
        now = now.saturating_add(delay);
    }
    assert!(reconnects.next_delay(now.saturating_add(millis(2_000))) <= millis(32));
}
