//! The script that compares the lists of nodes of different clients.

use std::time::Duration;

use redlatch_core::internal::lists::{Comparison, Registration, Schedule};
use redlatch_core::{Instant, Quorum};
use redlatch_tests::RedisServer;

/// Runs the core and the real script, with the time as an argument.
///
/// Each of three clients has different names for the nodes, whose clocks are a day apart. A
/// minority is down, loses its data, or is restored from a backup.
#[test]
fn a_week_of_moves_raises_no_false_alarm() {
    let server = RedisServer::start();
    let mut redis =
        redis::Client::open(server.url()).and_then(|it| it.get_connection()).expect("up");
    let mut random = fastrand::Rng::with_seed(31);
    let mut schedules = [Schedule::default(); 3];
    let mut backup = (0, None::<String>);
    for minute in (0..7 * 24 * 60_u64).step_by(2) {
        // A migration step every three hours, which rolls out to one client every ten minutes.
        let list = |client: u64| {
            let step = minute.saturating_sub(10 * client) / 180;
            step / 2..step / 2 + 3 + step % 2
        };
        let node = random.u64(list(0));
        let key = format!("n{node}");
        match (minute % 20, random.u8(..3)) {
            (0, 0) => drop(server.command(&["DEL", &key])),
            (0, 1) => backup = (node, server.query(&["GET", &key])),
            (0, _) => {
                if let (node, Some(text)) = &backup {
                    server.command(&["SET", &format!("n{node}"), text, "EX", "999"]);
                }
            }
            _ => {}
        }
        let down = (random.u8(..10) == 0).then_some(node);
        let mut conflicts = |client: u64, nodes: std::ops::Range<u64>, keep: Duration| {
            let names: Vec<_> = nodes.clone().map(|node| format!("{client}.{node}")).collect();
            let quorum = Quorum::of(names.len()).expect("a few");
            let mut comparison =
                Comparison::new(quorum, names.iter().map(String::as_bytes), minute);
            let own = Registration { restart_guard_ms: 0, client: b"", keep };
            [None, Some(&own)].into_iter().any(|registration| {
                let ask = |(id, node): (_, u64)| {
                    let mut args = Vec::new();
                    let mut push =
                        |arg: &[u8]| args.push(String::from_utf8_lossy(arg).into_owned());
                    comparison.encode(format!("n{node}").as_bytes(), id, registration, &mut push);
                    args[1] = args[1]
                        .replace("redis.call('TIME')[1]", "table.remove(ARGV)")
                        .replace("redis.pcall('INFO','server')", &format!("'run_id:a{node:039}'"));
                    let command =
                        redis::Cmd::new().arg(args).arg(node * 86_400 + minute * 60).clone();
                    if down == Some(node) {
                        String::new()
                    } else {
                        command.query(&mut redis).expect("a text")
                    }
                };
                let answers: Vec<String> =
                    quorum.nodes().iter().zip(nodes.clone()).map(ask).collect();
                comparison.judge(&answers).is_some()
            })
        };
        for (client, schedule) in (0..).zip(&mut schedules) {
            let now = Instant::from_duration(Duration::from_secs(minute * 60));
            if let Some(keep) = schedule.poll(now, Duration::from_secs(30)) {
                assert!(!conflicts(client, list(client), keep), "minute {minute}, c{client}");
                schedule.finish(true);
            }
        }
        let laptop = list(0).start..list(0).start + 1;
        assert!(down.is_some() || conflicts(9, laptop, Duration::ZERO), "minute {minute}");
    }
}
