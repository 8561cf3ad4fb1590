//! Node addresses, in the forms in which people write them.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use redlatch::{Error, InvalidInput, Problem, Severity};
use redlatch_tests::{
    Cluster, Fault, FaultProxy, Match, RedisServer, Sentinels, Then, client_builder, new_client,
};

use crate::support::{FOREVER, ends, patient};

/// Other clients accept these forms too. The same name in two databases is two locks.
#[tokio::test]
async fn the_database_may_stand_in_the_path_or_in_the_query() {
    let server = RedisServer::start();
    let url = server.url();
    let guard =
        new_client([format!("{url}/2")]).acquire("job", patient()).await.expect("a free lock");
    for same in
        ["/2/", "?db=2", "/?db=2", "/2?db=2", "?database=2", "?timeout=5&db=2", "?db=2#primary"]
    {
        let error = new_client([format!("{url}{same}")]).try_acquire("job", patient()).await;
        assert!(matches!(error, Err(Error::Contended { .. })), "{same}: {error:?}");
    }
    let other = new_client([format!("{url}?db=3")]).try_acquire("job", patient()).await;
    other.expect("another lock").release().await.expect("a release");
    guard.release().await.expect("a release");
}

#[test]
fn an_address_that_does_not_work_is_answered_by_what_to_write() {
    let encode = "percent-encode";
    let table = [
        // Parsed as URLs, these would name the wrong host.
        ("redis://user:57#x@localhost", encode),
        ("redis://user:57/x@localhost", encode),
        ("redis://user:57?x@localhost", encode),
        ("redis://user:57?a=x@localhost", encode),
        ("redis+cluster://user:57#x@localhost", encode),
        // The fragments of an address that was split at a comma or a space.
        ("redis://:pass", encode),
        ("word@localhost:6379", encode),
        ("redis://:pass,word@localhost:port", encode),
        ("localhost:6379", "begin with redis://"),
        ("http://localhost", "begin with redis://"),
        ("\"redis://localhost\"", "quotation marks"),
        ("'redis://localhost", "quotation marks"),
        ("redis://one,redis://two", "several addresses"),
        ("redis://one,two", "several hosts"),
        ("redis://localhost/main", "must be a number"),
        ("redis://localhost?db=main", "must be a number"),
        ("redis://localhost?db=-1", "must be a number"),
        ("redis+cluster://localhost/1?db=2", "used database 2"),
    ];
    for (url, expected) in table {
        let error = client_builder().node(url).build().expect_err(url);
        assert!(matches!(error, Error::Invalid(InvalidInput::Address { .. })), "{url}: {error:?}");
        assert!(error.to_string().contains(expected), "{url}: {error}");
    }
}

/// Existing programs use such addresses, so they must not become an error.
#[tokio::test]
async fn parts_of_an_address_without_effect_are_named() {
    let server = RedisServer::start();
    let url = format!("{}?socket_timeout=5&db=0&X1=s3cret#main", server.url());
    let report = new_client([url]).check_health(patient()).await.expect("a report");
    let find = |it: &&redlatch::Diagnostic| it.problem.kind() == "unused_address_parts";
    let diagnostic = report.diagnostics.iter().find(find).expect("a diagnostic");
    assert_eq!(diagnostic.problem.severity(), Severity::Advice);
    let text = diagnostic.to_string();
    assert!(text.contains("`socket_timeout`, an unknown parameter, what follows `#`"), "{text}");
    let plain = new_client([server.url()]).check_health(patient()).await.expect("a report");
    assert!(plain.diagnostics.iter().all(|it| !find(&it)));
}

#[tokio::test]
async fn a_sentinel_in_the_place_of_a_server_is_recognised() {
    let servers = Cluster::start_with(1, |_, builder| builder.password("s3cret"));
    let sentinels = Sentinels::start(1, "guard-dog", &servers[0], "s3cret");
    let redlatch = new_client([format!("redis://:guard-dog@{}", sentinels.hosts())]);
    let error = redlatch.try_acquire("job", patient()).await.expect_err("no locks there");
    assert!(error.to_string().contains("is a sentinel"), "{error}");
    let report = redlatch.check_health(patient()).await.expect("a report");
    let is_told = |it: &redlatch::Diagnostic| matches!(it.problem, Problem::Unreachable { .. });
    assert!(report.diagnostics.iter().any(is_told), "{report:?}");
}

/// Twemproxy closes the connection when it gets an unknown command.
#[tokio::test]
async fn a_server_that_hangs_up_at_once_may_be_a_proxy() {
    let server = RedisServer::start();
    let proxy = FaultProxy::start(&server);
    proxy.inject(Match::command("INFO"), Fault::DropRequest(Then::Reset));
    let error = new_client([proxy.url()]).try_acquire("job", patient()).await.expect_err("no INFO");
    assert!(error.to_string().contains("a proxy that lacks INFO"), "{error}");
}

#[tokio::test]
async fn a_database_that_upstash_refuses_ends_the_wait() {
    const REFUSAL: &[u8] = b"-ERR Only 0th database is supported! Selected DB: 1\r\n";
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("redis://{}/1", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            for _command in lines.filter(|line| line.starts_with('*')) {
                let _closed = (&stream).write_all(REFUSAL);
            }
        }
    });

    let result = ends(new_client([url]).acquire("job", patient().wait(FOREVER))).await;
    let error = result.expect_err("no such database");
    assert!(error.to_string().contains("correct the number of the database"), "{error}");
}
