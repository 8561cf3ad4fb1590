//! The sans-IO client, which consumes and produces bytes. The simulator runs it under faults.

#[path = "embed/restarts.rs"]
mod restarts;

use std::iter::from_fn;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use redlatch_core::embed::{Action, ConnectionId, Endpoint, LockId};
use redlatch_core::internal::wire::ACQUIRE;
use redlatch_core::{Cause, Config, Event, Instant, Quorum, Released, Renewal, Retry, Ttl};

const NOW: Instant = Instant::from_nanos(1);
const WALL: Duration = Duration::from_secs(1_800_000_000);
const GRANT: &[u8] = b"*2\r\n:1\r\n:1800000000000000\r\n";
/// The replies to the `INFO` commands of a new connection, from a server that shows nothing.
const NO_INFO: &[u8] = b"$0\r\n\r\n$0\r\n\r\n";

fn config(nodes: usize) -> Config {
    let ttl = Ttl::from_millis(10_000).expect("a ttl");
    let config = Config::new(Quorum::of(nodes).expect("a quorum"), ttl).expect("a config");
    config.with_retry(Retry::never())
}

fn acquiring(url: &str, config: Config) -> (Endpoint, LockId) {
    let mut endpoint = Endpoint::new(&[url]).expect("a node");
    let lock = endpoint.acquire(NOW, "report", config, [0xab; 16], WALL).expect("a name");
    (endpoint, lock)
}

/// Returns the connection that the client opens, and its address.
fn connect(endpoint: &mut Endpoint) -> (ConnectionId, String) {
    let Some(Action::Connect(id, address)) = endpoint.poll_action() else {
        panic!("no connection")
    };
    (id, address)
}

/// Returns the arguments that the client sends.
fn sent(endpoint: &mut Endpoint) -> String {
    let bytes = |action| if let Action::Send(_, bytes) = action { bytes } else { Vec::new() };
    let text = String::from_utf8(from_fn(|| endpoint.poll_action()).flat_map(bytes).collect());
    text.expect("text")
        .lines()
        .filter(|it| !it.starts_with(['*', '$']))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn commands_wait_for_the_login_and_the_database_of_the_url() {
    for (url, address, handshake, answers) in [
        ("redis://:p%40ss@a", "a:6379", "AUTH p@ss", 1),
        ("rediss://me:5%/@@[::1]/2", "[::1]:6379", "AUTH me 5%/@ SELECT 2", 2),
        (" a:1/3\n", "a:1", "SELECT 3", 1),
        ("redis+unix:///run/r@1.sock?db=2&pass=x", "/run/r@1.sock", "AUTH x SELECT 2", 2),
    ] {
        let (mut endpoint, _) = acquiring(url, config(1));
        let (id, to) = connect(&mut endpoint);
        assert_eq!((&*to, &*sent(&mut endpoint)), (address, handshake));
        endpoint.handle_bytes(NOW, id, &b"+OK\r\n".repeat(answers));
        assert!(sent(&mut endpoint).starts_with("INFO server INFO persistence EVALSHA"));
    }
}

#[test]
fn unsafe_settings_are_refused() {
    for (nodes, word) in [
        (&["a:1"][..], "quorum"),
        (&["a:1", "redis://:sesame@A:1/2"], "twice"),
        (&["a:1", "redis://:sesame@b/two"], "database"),
        (&["a:1", ""], "no address"),
        (&["a:1", "redis://me:sesame"], "invalid"),
        (&["a:1", "redis+unix:///a&pass=sesame"], "invalid"),
        (&["a:1", "redis://b?pass=x@sesame"], "ambiguous"),
        (&["a:1", "redis://:sesame@b,redis://:sesame@c"], "one server"),
    ] {
        let acquire = |mut it: Endpoint| it.acquire(NOW, "report", config(2), [1; 16], WALL);
        let error = Endpoint::new(nodes).and_then(acquire).expect_err(word).to_string();
        assert!(error.contains(word) && !error.contains("sesame"), "{error}");
    }
    let short = Ttl::from_millis(1).expect("a ttl");
    let mut endpoint = Endpoint::new(&["a:1"]).expect("a node").with_restart_guard(short);
    let error = endpoint.acquire(NOW, "report", config(1), [1; 16], WALL).expect_err("too short");
    assert!(error.to_string().contains("guard"));
}

#[test]
fn a_refused_login_ends_the_wait_and_its_error_has_no_secret() {
    let (mut endpoint, lock) =
        acquiring("redis://:sesame@a", config(1).with_retry(Retry::within(WALL)));
    let (id, _) = connect(&mut endpoint);
    endpoint.handle_bytes(NOW, id, b"-WRONGPASS sesame, abababababababab.\r\n");
    let error = endpoint.outcome(lock).expect("an end").expect_err("no lock");
    assert!(error.is_denied() && error.to_string().contains("a:6379: WRONGPASS ***, ***; correct"));
    assert!(!sent(&mut endpoint).contains("EVAL"));
}

#[test]
fn an_answer_after_the_node_timeout_is_named_as_the_reason() {
    let mut endpoint = Endpoint::new(&["a:1"]).expect("a node");
    let lock = endpoint.acquire(after(0), "job", config(1), [1; 16], WALL).expect("a name");
    let request = endpoint.poll_request().expect("an acquire");
    endpoint.handle_reply(after(2_000), request.id, &yes(&request.args));

    let error = endpoint.outcome(lock).expect("an outcome").expect_err("it is late");
    assert!(error.to_string().contains("came after the node timeout"), "{error}");
}

#[test]
fn other_data_is_not_blamed_on_another_client() {
    for (left, holder, says) in
        [(9, 7, "another client"), (9, 0, "another library"), (-1, 7, "never expires")]
    {
        let (mut endpoint, lock) = acquiring("a:1", config(1));
        let request = endpoint.poll_request().expect("an acquire");
        endpoint.handle_reply(NOW, request.id, &[0, left, 0, WALL.as_micros() as i64, holder]);
        let error = endpoint.outcome(lock).expect("an end").expect_err("no lock");
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[test]
fn a_missing_script_is_recognised_as_redis_rs_prints_it() {
    for error in [
        "NoScript: No matching script. Please use EVAL.",
        "NoPerm: User app has no permissions to run this command",
    ] {
        let (mut endpoint, _) = acquiring("a:1", config(1));
        let first = endpoint.poll_request().expect("an acquire");
        endpoint.handle_error(NOW, first.id, error);
        assert_eq!(endpoint.poll_request().expect("another way").args[0], b"EVAL", "{error}");
    }
}

#[test]
fn a_failover_and_a_denial_are_recognised_as_redis_rs_prints_them() {
    use redlatch_core::wire::{is_denied, is_passing};

    for error in ["ReadOnly: You can't write", "MasterDown: Link is down", "Moved: 1 a:1"] {
        assert!(is_passing(error.as_bytes()), "{error}");
    }
    assert!(is_denied(b"NoPerm: No permissions to access a key"));
}

/// Shows why each pass of the manual's event loops handles all the replies that have arrived,
/// instead of just one.
#[test]
fn a_slow_loop_keeps_its_lock_only_if_it_takes_all_replies_that_have_arrived() {
    for (replies_per_pass, is_kept) in [(usize::MAX, true), (1, false)] {
        let mut endpoint = Endpoint::new(&["a:1", "b:1", "c:1"]).expect("addresses");
        let ttl = Ttl::from_millis(3_000).expect("a ttl");
        let config = Config::new(endpoint.quorum(), ttl).expect("a config");
        let config = config.with_renewal(Renewal::up_to(Duration::from_secs(600)));
        let lock = endpoint.acquire(NOW, "job", config, [7; 16], WALL).expect("a valid call");
        while let Some(request) = endpoint.poll_request() {
            endpoint.handle_reply(NOW, request.id, &[1, WALL.as_micros() as i64]);
        }

        let mut now = NOW;
        let mut arrived = Vec::new();
        for _pass in 0..100 {
            endpoint.handle_timeout(now);
            arrived.extend(from_fn(|| endpoint.poll_request()));

            now = now.saturating_add(Duration::from_millis(600));
            for request in arrived.drain(..replies_per_pass.min(arrived.len())) {
                endpoint.handle_reply(now, request.id, &[1]);
            }
        }
        assert_eq!(endpoint.loss(lock).is_none(), is_kept, "{replies_per_pass}");
    }
}

#[test]
fn a_request_falls_back_to_the_text_and_counts_once() {
    let (mut endpoint, lock) = acquiring("a:1", config(1));
    let first = endpoint.poll_request().expect("an acquire");
    endpoint.handle_error(NOW, first.id, "NOSCRIPT");
    let second = endpoint.poll_request().expect("another way");
    assert_eq!(second.args[0], b"EVAL");
    endpoint.handle_reply(NOW, first.id, &[1, WALL.as_micros() as i64]);
    assert_eq!(endpoint.outcome(lock), None);
    endpoint.handle_reply(NOW, second.id, &[1, WALL.as_micros() as i64]);
    assert!(matches!(endpoint.outcome(lock), Some(Ok(_))));
}

/// R11
#[test]
fn a_loss_that_was_seen_stays_a_loss() {
    let (mut endpoint, lock) = acquiring("a:1", config(1));
    let (id, _) = connect(&mut endpoint);
    endpoint.handle_bytes(NOW, id, &[NO_INFO, GRANT].concat());
    let end = endpoint.outcome(lock).expect("an outcome").expect("a lease").valid_until;
    let before = end.saturating_sub(Duration::from_millis(1));
    endpoint.extend(before, lock);
    let extension = endpoint.poll_request().expect("an extension");
    assert_eq!(endpoint.remaining(end, lock), Duration::ZERO);
    endpoint.handle_reply(before, extension.id, &[1]);
    assert_eq!(endpoint.remaining(before, lock), Duration::ZERO);
}

#[test]
fn a_node_that_stays_silent_costs_few_connections() {
    let wait = Retry::within(Duration::from_secs(3_600));
    let (mut endpoint, lock) = acquiring("a:1", config(1).with_retry(wait));
    let (mut opened, mut closed) = (0, 0);
    while let Some(at) = endpoint.poll_timeout() {
        for action in from_fn(|| endpoint.poll_action()) {
            opened += u32::from(matches!(action, Action::Connect(..)));
            closed += u32::from(matches!(action, Action::Close(_)));
        }
        assert!(opened - closed <= 3);
        endpoint.handle_timeout(at);
        if endpoint.outcome(lock).is_some() {
            endpoint.release(at, lock);
        }
    }
    assert!(closed == opened && endpoint.is_over());
}

#[test]
fn a_login_goes_in_clear_text_only_with_a_scheme_that_says_so() {
    let needs_tls = |url| connect(&mut acquiring(url, config(1)).0).0.needs_tls();
    let hidden = ["rediss://a", "TLS://a:1", "redis+ssl://a:1", "wss://:x@a:1", "q://a:1?pass=x"];
    assert_eq!(hidden.map(needs_tls), [true; 5]);
    let plain = [":x@a:1", "redis://:x@a", "tcp://:x@a:1", "unix:///a?pass=x", "tunnel://a:1"];
    assert_eq!(plain.map(needs_tls), [false; 5]);
}

#[test]
fn a_late_answer_does_not_count_for_another_endpoint() {
    let (mut first, _) = acquiring("a:1", config(1));
    let mut second = Endpoint::new(&["a:1"]).expect("a node");
    let lock = second.acquire(NOW, "other", config(1), [0xcd; 16], WALL).expect("a name");
    let (own, _) = connect(&mut second);

    second.handle_bytes(NOW, connect(&mut first).0, &[NO_INFO, GRANT].concat());
    assert_eq!(second.outcome(lock), None);
    second.handle_bytes(NOW, own, &[NO_INFO, GRANT].concat());
    assert!(matches!(second.outcome(lock), Some(Ok(_))));
}

#[test]
fn a_release_ends_once_a_majority_has_confirmed_it_and_the_name_can_be_locked_again() {
    let mut endpoint = Endpoint::new(&NODES).expect("nodes");
    for round in 0..2 {
        let lock = endpoint.acquire(NOW, "report", config(3), [round; 16], WALL).expect("a name");
        let mut was_granted = false;
        while let Some(request) = endpoint.poll_request() {
            match request.node {
                0 => endpoint.handle_error(NOW, request.id, "refused"),
                _ => endpoint.handle_reply(NOW, request.id, &yes(&request.args)),
            }
            if let Some(Ok(_)) = endpoint.outcome(lock) {
                was_granted = true;
                endpoint.release(NOW, lock);
                assert!(endpoint.is_releasing(lock));
            }
        }
        assert!(was_granted && !endpoint.is_releasing(lock) && !endpoint.is_over());
    }
}

/// Wakes 100 ms after the node timeout, and again when the endpoint has had that long to read.
fn time_out_late(endpoint: &mut Endpoint) {
    endpoint.handle_timeout(after(600));
    endpoint.handle_timeout(after(700));
}

#[test]
fn a_release_takes_the_connection_that_has_answered() {
    let (mut endpoint, _) = acquiring("a:1", config(1));
    let (first, _) = connect(&mut endpoint);
    sent(&mut endpoint);
    time_out_late(&mut endpoint);
    assert_ne!(connect(&mut endpoint).0, first);
    sent(&mut endpoint);
    endpoint.handle_bytes(after(700), first, &[NO_INFO, GRANT].concat());
    assert!(matches!(endpoint.poll_action(), Some(Action::Send(id, _)) if id == first));
}

#[test]
fn a_release_that_could_overtake_its_acquire_also_follows_it() {
    let (mut endpoint, _) = acquiring("a:1", config(1));
    let (first, _) = connect(&mut endpoint);
    sent(&mut endpoint);

    time_out_late(&mut endpoint);
    let (second, _) = connect(&mut endpoint);
    let _info = endpoint.poll_action();
    let Some(Action::Send(id, release)) = endpoint.poll_action() else { panic!("no release") };
    assert_eq!(id, second);
    assert_eq!(endpoint.poll_action(), Some(Action::Send(first, release)));
}

const NODES: [&str; 3] = ["a:1", "b:1", "c:1"];

fn after(millis: u64) -> Instant {
    NOW.saturating_add(Duration::from_millis(millis))
}

fn yes(args: &[Vec<u8>]) -> Vec<i64> {
    let is_acquire = args[1] == ACQUIRE.sha1.as_bytes();
    if is_acquire { vec![1, WALL.as_micros() as i64] } else { vec![1] }
}

fn accept_all(endpoint: &mut Endpoint) {
    while let Some(request) = endpoint.poll_request() {
        endpoint.handle_reply(NOW, request.id, &yes(&request.args));
    }
}

fn holding(resource: &str) -> (Endpoint, LockId) {
    let mut endpoint = Endpoint::new(&NODES).expect("nodes").with_key_prefix("lock:");
    let lock = endpoint.acquire(NOW, resource, config(3), [1; 16], WALL).expect("a name");
    accept_all(&mut endpoint);
    (endpoint, lock)
}

/// R12
#[test]
fn a_lost_lock_keeps_its_keys_until_the_application_releases_it() {
    let (mut endpoint, lock) = holding("report");
    endpoint.handle_timeout(after(9_900));
    assert!(endpoint.loss(lock).is_some() && endpoint.poll_request().is_none());
    endpoint.release(after(9_900), lock);
    assert!(!endpoint.is_over());
    accept_all(&mut endpoint);
    assert!(endpoint.is_over());
}

#[test]
fn a_program_waits_for_the_late_release_of_a_lost_lock() {
    let (mut endpoint, lock) = holding("report");
    endpoint.extend(after(9_800), lock);
    for at in [9_900, 10_500] {
        assert!(endpoint.remaining(after(at), lock).is_zero());
    }
    endpoint.release(after(11_100), lock);
    assert!(!endpoint.is_quiet());
}

#[test]
fn only_an_outage_fails_the_backlog_of_a_burst() {
    for has_errors in [false, true] {
        let mut endpoint = Endpoint::new(&["a:1"]).expect("a node");
        let acquire = |call: u128| endpoint.acquire(NOW, "a", config(1), call.to_be_bytes(), WALL);
        let last = (0..5_000).flat_map(acquire).max().expect("a lock");
        for round in 1..=5 {
            let sent: Vec<_> = from_fn(|| endpoint.poll_request()).collect();
            assert!(round > 2 || sent.len() <= 512, "{round}: {}", sent.len());
            for request in sent.iter().filter(|_| has_errors) {
                endpoint.handle_error(after(500 * round), request.id, "timed out");
            }
            endpoint.handle_timeout(after(500 * round));
        }
        assert!(endpoint.outcome(last).is_some());
    }
}

#[test]
fn a_node_that_hangs_or_is_down_costs_a_bounded_number_of_locks_and_requests() {
    // Make fewer calls under `just test`, which builds without optimizations and sets
    // `REDLATCH_QUICK`. `just test-rest` runs this test again with the full number of calls.
    let calls = if std::env::var_os("REDLATCH_QUICK").is_some() { 1_500 } else { 20_000 };

    for (is_down, most) in [(false, 1_000), (true, 4_100)] {
        let mut endpoint = Endpoint::new(&NODES).expect("nodes");
        for call in 0..calls {
            let (now, random) = (after(2 * call), u128::from(call).to_be_bytes());
            endpoint.acquire(now, "report", config(3), random, WALL).expect("a name");
            endpoint.handle_timeout(now);
            while let Some(request) = endpoint.poll_request() {
                match request.node {
                    0 if is_down => endpoint.handle_error(now, request.id, "refused"),
                    0 => {}
                    _ => endpoint.handle_reply(now, request.id, &yes(&request.args)),
                }
                endpoint.poll_event().inspect(|(lock, _)| endpoint.release(now, *lock));
            }
            let kept = format!("{endpoint:?}");
            let counts = kept.split([' ', ',']).filter_map(|it| it.parse::<u32>().ok());
            assert!(counts.max().unwrap() < most, "{kept}");
        }
    }
}

#[test]
fn a_lock_outlives_its_endpoint_and_loses_the_drift_once_more() {
    let (endpoint, lock) = holding("a b%");
    let [minute, hour] = [60_000, 3_600_000].map(|it| Ttl::from_millis(it).unwrap());
    let mut endpoint = endpoint.with_restart_guard(minute);
    endpoint.extend_for(NOW, lock, hour).expect_err("it is above the guard");
    endpoint.extend_for(NOW, lock, minute).expect("it is held");
    accept_all(&mut endpoint);
    let token = endpoint.outcome(lock).unwrap().unwrap().token.to_hex().escape_ascii().to_string();
    let line = endpoint.hand_over(NOW, lock, WALL).expect("it is held");
    assert!(line.ends_with("ttl_ms=59398 valid_until_ms=1800000059398 resource=a%20b%25"));
    endpoint.release(NOW, lock);
    assert!(endpoint.is_over() && endpoint.poll_request().is_none());
    let json = format!(
        r#"{{"version":1, "resources": [ "a\u0020b%" ], "token":"{token}", "fence":null,
            "ttl_ms" : 59398, "valid_until": "12:00", "valid_until_ms":1800000059398}}"#
    );
    for text in [line, json] {
        let mut next = Endpoint::new(&NODES).unwrap().with_key_prefix("lock:");
        let mut adopt = |text, seconds| {
            next.adopt(NOW, text, config(3), [2; 16], WALL + Duration::from_secs(seconds))
        };
        assert!(adopt(&text, 59).unwrap_err().to_string().contains("expired"));
        assert!(adopt(&text[..90], 0).unwrap_err().to_string().contains("not a lease"));
        let lock = adopt(&text, 9).expect("a lease");
        assert_eq!(next.remaining(NOW, lock).as_millis(), 50_398 - 596);
        next.release(NOW, lock);
        let args = next.poll_request().expect("a release").args;
        assert!(args.contains(&b"lock:a b%".into()) && args.contains(&token.as_bytes().into()));
    }
}

/// R22
#[test]
fn a_probation_outlasts_a_hand_over() {
    let extend = |endpoint: &mut Endpoint, now, rejecting| {
        let requests: Vec<_> = from_fn(|| endpoint.poll_request()).collect();
        for (node, request) in requests.iter().enumerate() {
            endpoint.handle_reply(now, request.id, &[i64::from(node != rejecting)]);
        }
    };

    let mut owner = Endpoint::new(&NODES).expect("nodes");
    let renewed = config(3).with_renewal(Renewal::up_to(Duration::MAX));
    let lock = owner.acquire(NOW, "report", renewed, [1; 16], WALL).expect("a name");
    accept_all(&mut owner);
    owner.handle_timeout(after(4_000));
    extend(&mut owner, after(4_000), 2);
    owner.poll_request().expect("a repair");
    let line = owner.hand_over(after(4_000), lock, WALL).expect("it is held");

    for (rejecting, is_held) in [(0, true), (2, false)] {
        let mut next = Endpoint::new(&["c:1", "b:1", "a:1"]).expect("nodes");
        let lock = next.adopt(NOW, &line, config(3), [2; 16], WALL).expect("a lease");
        next.extend(NOW, lock);
        extend(&mut next, NOW, rejecting);
        assert_eq!(next.loss(lock).is_none(), is_held, "node {rejecting}");
    }
}

/// Replies to each command on the connections, and returns how many connections were opened.
fn serve(endpoint: &mut Endpoint, now: Instant, error: impl Fn(ConnectionId) -> bool) -> usize {
    let mut opened = 0;
    while let Some(action) = endpoint.poll_action() {
        opened += usize::from(matches!(action, Action::Connect(..)));
        let Action::Send(id, bytes) = action else { continue };

        let is_acquire = bytes.windows(40).any(|it| it == ACQUIRE.sha1.as_bytes());
        let answer = match (error(id), is_acquire) {
            _ if bytes.starts_with(b"*2\r\n$4\r\nINFO") => NO_INFO,
            (true, _) => b"-READONLY You can't write against a read only replica.\r\n",
            (false, true) => GRANT,
            (false, false) => b"*1\r\n:1\r\n",
        };
        endpoint.handle_bytes(now, id, answer);
    }
    opened
}

fn begin_job(endpoint: &mut Endpoint, millis: u64) -> LockId {
    let random = u128::from(millis).to_be_bytes();
    endpoint.acquire(after(millis), &format!("{millis}"), config(1), random, WALL).expect("a name")
}

/// Imitates an event loop that calls `handle_timeout` only when nothing arrives.
#[test]
fn a_busy_loop_that_never_reaches_its_timeout_renews_and_reports_losses() {
    for has_streams in [true, false] {
        let mut endpoint = Endpoint::new(&["a:1"]).expect("a node");
        let renewed = config(1).with_renewal(Renewal::up_to(Duration::MAX));
        let leader = endpoint.acquire(NOW, "leader", renewed, [1; 16], WALL).expect("a name");
        let plain = endpoint.acquire(NOW, "plain", config(1), [2; 16], WALL).expect("a name");

        for millis in (0..30_000).step_by(100) {
            let job = begin_job(&mut endpoint, millis);
            match has_streams {
                true => drop(serve(&mut endpoint, after(millis), |_| false)),
                false => accept_all(&mut endpoint),
            }
            endpoint.release(after(millis), job);
        }
        assert!(endpoint.loss(plain).is_some());
        assert!(!endpoint.remaining(after(30_000), leader).is_zero());
    }
}

#[test]
fn a_former_primary_is_left_once_it_has_answered() {
    let mut endpoint = Endpoint::new(&["a:1"]).expect("a node");
    let [_, behind] = [0, 1].map(|millis| begin_job(&mut endpoint, millis));
    let Some(Action::Connect(former, _)) = endpoint.poll_action() else { panic!() };
    from_fn(|| endpoint.poll_action()).for_each(drop);

    endpoint.handle_bytes(after(1), former, &[NO_INFO, b"-READONLY\r\n"].concat());
    let next = begin_job(&mut endpoint, 2);
    assert_eq!(serve(&mut endpoint, after(2), |id| id == former), 1);
    endpoint.handle_bytes(after(2), former, GRANT);

    assert!([behind, next].iter().all(|it| matches!(endpoint.outcome(*it), Some(Ok(_)))));
    assert_eq!(endpoint.poll_action(), Some(Action::Close(former)));
}

#[test]
fn connections_are_opened_no_more_often_than_they_have_to_be() {
    // Columns: `max_idle` in seconds, the time between two locks in ms, whether the node is a
    // replica, and the expected number of connections.
    for (max_idle, gap, is_replica, expected) in
        [(1, 2_000, false, 5), (30, 2_000, false, 1), (30, 10, true, 11)]
    {
        let endpoint = Endpoint::new(&["a:1"]).expect("a node");
        let mut endpoint = endpoint.with_max_idle(Duration::from_secs(max_idle));
        let opened = (0..10_000).step_by(gap).map(|millis| {
            begin_job(&mut endpoint, millis);
            serve(&mut endpoint, after(millis), |_| is_replica)
        });
        assert_eq!(opened.sum::<usize>(), expected);
    }
}

#[test]
fn an_extension_does_not_get_the_event_of_an_earlier_one() {
    let (mut endpoint, lock) = holding("report");
    endpoint.extend(NOW, lock);
    accept_all(&mut endpoint);
    endpoint.extend(after(1), lock);

    assert!(matches!(endpoint.poll_event(), Some((_, Event::Granted(_)))));
    assert_eq!(endpoint.poll_event(), None);
    accept_all(&mut endpoint);
    assert!(matches!(endpoint.poll_event(), Some((_, Event::Extended(_)))));
}

#[test]
fn a_release_tells_whether_the_lock_was_gone() {
    for deleted in [0, 1] {
        let (mut endpoint, lock) = holding("report");
        endpoint.release(NOW, lock);
        while let Some(request) = endpoint.poll_request() {
            endpoint.handle_reply(NOW, request.id, &[deleted]);
        }
        assert!(endpoint.is_over());
        assert_eq!(endpoint.was_lost_before_release(lock), deleted == 0);
    }
}

#[test]
fn a_program_waits_for_a_node_that_works_off_its_releases_until_that_falls_silent() {
    let mut endpoint = Endpoint::new(&["a:1"]).expect("a node");
    let acquire = |call: u128| endpoint.acquire(NOW, "a", config(1), call.to_be_bytes(), WALL);
    let locks: Vec<_> = (0..5_000).flat_map(acquire).collect();
    accept_all(&mut endpoint);
    locks.iter().for_each(|lock| endpoint.release(NOW, *lock));

    // More than `MAX_LINGERING` locks are cleaning up, so the endpoint can forget some whose
    // release is still in flight. Even so, `is_quiet` must be false while the node keeps replying.
    // Reply in reverse order, so that the releases of forgotten locks are the final ones in flight.
    let releases: Vec<_> = from_fn(|| endpoint.poll_request()).collect();
    for (millis, request) in (0..).zip(releases[1..].iter().rev()) {
        endpoint.handle_reply(after(millis), request.id, &[1]);
        assert!(!endpoint.is_quiet(), "{millis}");
    }
    endpoint.handle_timeout(after(5_500));
    assert!(endpoint.is_quiet());
}

#[test]
fn only_the_first_waiter_asks_and_the_others_keep_their_wait() {
    let mut endpoint = Endpoint::new(&["a:1"]).expect("a node");
    let waiting = |millis| config(1).with_retry(Retry::within(Duration::from_millis(millis)));
    let mut calls = 0;
    let mut acquire = |config| {
        calls += 1;
        let lock = endpoint.acquire(NOW, "a", config, [calls; 16], WALL).expect("a name");
        (lock, endpoint.poll_request())
    };
    let (first, request) = acquire(waiting(9_000));
    let [cancelled, patient, brief] = [9_000, 9_000, 5].map(|wait| {
        let (lock, request) = acquire(waiting(wait));
        assert!(request.is_none());
        lock
    });
    assert!(acquire(config(1)).1.is_some() && acquire(waiting(9_000).shared()).1.is_some());

    let rejection = [0, 9_000, 0, WALL.as_micros() as i64, 7];
    endpoint.handle_reply(NOW, request.expect("an attempt").id, &rejection);
    endpoint.handle_timeout(after(5));
    let error = endpoint.outcome(brief).expect("its wait is over").expect_err("no lock");
    assert!(matches!(error.cause(), Some(Cause::Contended { .. })), "{error}");

    endpoint.release(after(5), cancelled);
    endpoint.release(after(5), first);
    accept_all(&mut endpoint);
    assert!(matches!(endpoint.outcome(patient), Some(Ok(_))));
}

/// R21
#[test]
fn a_release_by_requests_outlasts_only_an_error_that_will_pass() {
    for (error, will_pass) in [("LOADING", true), ("READONLY", true), ("refused", false)] {
        let (mut endpoint, lock) = holding("report");
        endpoint.release(NOW, lock);
        while let Some(request) = endpoint.poll_request() {
            endpoint.handle_error(NOW, request.id, error);
        }
        assert_eq!(endpoint.is_quiet(), !will_pass, "{error}");

        endpoint.handle_timeout(after(50));
        accept_all(&mut endpoint);
        assert_eq!(endpoint.is_over(), will_pass, "{error}");
    }
}

/// R21
#[test]
fn a_repeated_release_reports_a_loss_only_if_the_first_has_not_left() {
    let (mut owner, lock) = holding("report");
    let lease = owner.hand_over(NOW, lock, WALL).expect("it is held");

    for (url, handshake) in [("a:1", ""), ("a:1/2", "+OK\r\n")] {
        let mut endpoint = Endpoint::new(&[url]).expect("a node");
        let lock = endpoint.adopt(NOW, &lease, config(1), [2; 16], WALL).expect("a lease");
        endpoint.release(NOW, lock);
        refuse(&mut endpoint, NOW);

        endpoint.handle_timeout(after(50));
        let Some(Action::Connect(id, _)) = endpoint.poll_action() else { panic!("no reminder") };
        endpoint.handle_bytes(
            after(50),
            id,
            &[handshake.as_bytes(), NO_INFO, b"*1\r\n:0\r\n"].concat(),
        );
        assert_eq!(endpoint.poll_event(), Some((lock, Event::Released(Released::Confirmed))));
        assert_eq!(endpoint.was_lost_before_release(lock), !handshake.is_empty());
    }
}

/// R21
#[test]
fn calls_that_fail_in_an_outage_do_not_push_out_the_release_of_a_lease() {
    let (mut endpoint, lock) = holding("report");
    endpoint.release(NOW, lock);
    refuse(&mut endpoint, NOW);
    refuse(&mut endpoint, after(500));

    for call in 0..4_200_u128 {
        let failed = endpoint.acquire(after(500), "a", config(3), call.to_be_bytes(), WALL);
        refuse(&mut endpoint, after(500));
        endpoint.release(after(500), failed.expect("a name"));
    }
    assert!(endpoint.is_quiet() && !endpoint.is_releasing(lock));

    endpoint.handle_timeout(after(1_500));
    assert!(from_fn(|| endpoint.poll_request()).any(|it| it.args.contains(&b"lock:report".into())));
}

fn refuse(endpoint: &mut Endpoint, now: Instant) {
    endpoint.handle_timeout(now);
    while let Some(action) = endpoint.poll_action() {
        if let Action::Connect(id, _) = action {
            endpoint.handle_closed(now, id, "refused");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_split_of_any_bytes_gives_the_same_result(
        parts in prop::collection::vec(prop_oneof![
            4 => prop::sample::select(vec![GRANT, NO_INFO, b"+OK\r\n", b"-NOSCRIPT\r\n", b"*2\r\n", b":0\r\n"]).prop_map(Vec::from),
            1 => any::<Vec<u8>>(),
            1 => Just(vec![b'-'; 5_000]),
        ], 0..6),
        url in prop::sample::select(vec!["a:1", "a:1/2"]),
        size in 1..20_usize,
    ) {
        let result = |size| {
            let (mut endpoint, lock) = acquiring(url, config(1));
            let (id, _) = connect(&mut endpoint);
            parts.concat().chunks(size).for_each(|piece| endpoint.handle_bytes(NOW, id, piece));
            (endpoint.outcome(lock), from_fn(|| endpoint.poll_action()).collect::<Vec<_>>())
        };
        prop_assert_eq!(result(size), result(usize::MAX));
    }
}
