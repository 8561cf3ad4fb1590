//! Sentinels that disagree or hang. These are mocks, which can run in virtual time. `discovery.rs`
//! and `tests/failovers` use real sentinels.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlatch::{Options, Redlatch};
use redlatch_tests::{Cluster, Owner, RedisServer, in_virtual_time, new_client};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::support::FOREVER;

#[test]
fn a_new_client_reads_the_answers_of_all_sentinels() {
    in_virtual_time(async {
        let servers = Cluster::start(4);
        let [former, promoted, replica, gone] = &servers[..] else { panic!("there are four") };
        gone.kill();
        replica.command(&["REPLICAOF", "127.0.0.1", &gone.port().to_string()]);

        let stale = naming(former, Some(0));
        let right = naming(promoted, Some(1));
        let leader =
            Sentinel { describes: former.port(), silence_ms: 9000, role: "slave", ..right };
        let left_over = naming(former, Some(5));
        for sentinels in [
            [stale, Sentinel { delay: Duration::from_millis(50), ..right }, hung(stale)],
            [stale, stale, leader],
            [Sentinel { silence_ms: 9000, ..left_over }, right, right],
            [Sentinel { role: "slave", ..left_over }, right, right],
            [replica, replica, promoted].map(|server| naming(server, None)),
        ] {
            let (redlatch, _) = connect_by(&sentinels).await;
            assert!(locks_on(&redlatch, promoted).await, "{sentinels:?}");
        }
    });
}

#[test]
fn the_health_check_names_each_broken_sentinel_and_warns_only_of_a_second_primary() {
    in_virtual_time(async {
        let servers = Cluster::start(4);
        let [primary, other, replica, gone] = &servers[..] else { panic!("there are four") };
        gone.kill();
        replica.command(&["REPLICAOF", "127.0.0.1", &gone.port().to_string()]);

        let right = naming(primary, Some(1));
        let stale = naming(other, Some(0));
        let slow = Sentinel { delay: Duration::from_millis(300), ..right };
        for (third, expected) in [
            (slow, ""),
            (hung(right), "Advice sentinel_fails: no answer"),
            (stale, "Warning other_primary: could lock on both"),
            (naming(other, Some(5)), "Warning other_primary: could lock on both"),
            (Sentinel { is_leader: true, ..stale }, "Advice sentinel_differs: is under way"),
            (Sentinel { is_by_name: true, ..right }, "Advice sentinel_differs: the same server"),
            (naming(replica, Some(0)), "Advice sentinel_differs: is a replica"),
            (naming(gone, Some(0)), "Advice sentinel_differs: cannot be reached"),
        ] {
            let (redlatch, _) = connect_by(&[right, right, third]).await;
            let found = sentinel_problems(&redlatch).await;
            let (start, end) = expected.split_once(':').unwrap_or_default();
            assert_eq!(found.is_empty(), expected.is_empty(), "{third:?}: {found:?}");
            assert!(found.iter().all(|it| it.starts_with(start) && it.ends_with(end)), "{found:?}");
        }

        // The last sentinel learns of a failover during the check.
        let (redlatch, sentinels) = connect_by(&[right, right, stale]).await;
        let news = async {
            sleep(Duration::from_secs(2)).await;
            sentinels.lock().unwrap()[2] = right;
        };
        let (found, ()) = tokio::join!(sentinel_problems(&redlatch), news);
        assert!(matches!(&found[..], [it] if it.ends_with("is under way")), "{found:?}");
    });
}

async fn sentinel_problems(redlatch: &Redlatch) -> Vec<String> {
    let options = Options::new(FOREVER).node_timeout(Duration::from_secs(2));
    let report = redlatch.check_health(options).await.expect("valid options");
    let problems = report.diagnostics.into_iter().map(|it| it.problem);
    let texts = problems.map(|it| format!("{:?} {}: {it}", it.severity(), it.kind()));
    texts.filter(|text| text.contains("sentinel")).collect()
}

#[test]
fn a_running_client_follows_news_and_does_not_go_back_when_only_old_news_is_left() {
    in_virtual_time(async {
        let servers = Cluster::start(2);
        let stale = naming(&servers[0], Some(0));
        let (redlatch, sentinels) = connect_by(&[stale, stale, hung(stale)]).await;
        assert!(locks_on(&redlatch, &servers[0]).await);

        for second in [naming(&servers[1], Some(1)), hung(stale)] {
            sentinels.lock().unwrap()[1] = second;
            sleep(Duration::from_secs(4)).await;
            assert!(locks_on(&redlatch, &servers[1]).await);
        }

        servers[1].command(&["CLIENT", "KILL", "TYPE", "normal"]);
        assert!(locks_on(&redlatch, &servers[1]).await);
    });
}

#[test]
fn a_sentinel_whose_connections_have_gone_silent_is_asked_again() {
    in_virtual_time(async {
        let servers = Cluster::start(2);
        let before = naming(&servers[0], Some(0));
        let (redlatch, sentinels) = connect_by(&[before]).await;
        assert!(locks_on(&redlatch, &servers[0]).await);

        for sentinel in [hung(before), naming(&servers[1], Some(1))] {
            sentinels.lock().unwrap()[0] = sentinel;
            sleep(Duration::from_secs(4)).await;
        }
        assert!(locks_on(&redlatch, &servers[1]).await);
    });
}

#[test]
fn a_user_who_may_only_ask_for_the_address_is_refused_once_and_follows_a_failover() {
    in_virtual_time(async {
        let servers = Cluster::start(2);
        let before = naming(&servers[0], None);
        let (redlatch, sentinels) = connect_by(&[before, hung(before)]).await;
        assert!(locks_on(&redlatch, &servers[0]).await);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(sentinels.lock().unwrap()[0].refusals, 1);

        sentinels.lock().unwrap()[0] = naming(&servers[1], None);
        sleep(Duration::from_secs(2)).await;
        assert!(locks_on(&redlatch, &servers[1]).await);
    });
}

#[derive(Clone, Copy, Debug, Default)]
struct Sentinel {
    /// The ports in its replies to `GET-MASTER-ADDR-BY-NAME`, and to `MASTER`.
    names: u16,
    describes: u16,
    epoch: Option<u64>,
    silence_ms: u64,
    role: &'static str,
    delay: Duration,
    refusals: usize,
    /// Whether it leads a failover.
    is_leader: bool,
    /// Whether it knows the primary as `localhost`.
    is_by_name: bool,
}

type Sentinels = Arc<Mutex<Vec<Sentinel>>>;

fn naming(server: &RedisServer, epoch: Option<u64>) -> Sentinel {
    let port = server.port();
    Sentinel { names: port, describes: port, epoch, role: "master", ..Sentinel::default() }
}

fn hung(sentinel: Sentinel) -> Sentinel {
    Sentinel { delay: FOREVER, ..sentinel }
}

impl Sentinel {
    fn answer(&mut self, question: &str) -> String {
        let Self { names, describes, silence_ms, role, .. } = *self;
        if question.contains("BY-NAME") {
            let host = if self.is_by_name { "localhost" } else { "127.0.0.1" };
            return array(&format!("{host} {names}"));
        }
        if !question.contains("MASTER") {
            return "+OK\r\n".to_owned();
        }

        let Some(epoch) = self.epoch else {
            self.refusals += 1;
            return "-NOPERM this user has no permissions\r\n".to_owned();
        };
        let flags = if self.is_leader { "master,failover_in_progress" } else { "master" };
        array(&format!(
            "ip 127.0.0.1 port {describes} config-epoch {epoch} last-ok-ping-reply {silence_ms} \
             role-reported {role} flags {flags}"
        ))
    }
}

fn array(words: &str) -> String {
    let items: Vec<_> = words.split(' ').map(|word| format!("+{word}\r\n")).collect();
    format!("*{}\r\n{}", items.len(), items.concat())
}

async fn connect_by(sentinels: &[Sentinel]) -> (Redlatch, Sentinels) {
    let shared = Arc::new(Mutex::new(sentinels.to_vec()));
    let mut hosts = Vec::new();

    for index in 0..sentinels.len() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        hosts.push(listener.local_addr().expect("its address").to_string());
        let shared = shared.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, shared.clone(), index));
            }
        });
    }
    (new_client([format!("redis+sentinel://{}/main", hosts.join(","))]), shared)
}

async fn serve(mut socket: TcpStream, sentinels: Sentinels, index: usize) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    let mut bytes = [0; 1024];

    while let length @ 1.. = socket.read(&mut bytes).await? {
        let delay = sentinels.lock().expect("no panic")[index].delay;
        sleep(delay).await;

        let questions = String::from_utf8_lossy(&bytes[..length]);
        let answer = |question| sentinels.lock().expect("no panic")[index].answer(question);
        let answers: String = questions.split('*').skip(1).map(answer).collect();
        socket.write_all(answers.as_bytes()).await?;
    }
    Ok(())
}

async fn locks_on(redlatch: &Redlatch, server: &RedisServer) -> bool {
    let has_key = async |_| server.owner_of("job") != Owner::Nobody;
    redlatch.using("job", FOREVER, has_key).await.expect("a free lock")
}
