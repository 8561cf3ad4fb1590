//! Commands that are ready for a node at the same moment are batched into one script call.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use futures_util::future::join_all;
use redlatch::{Builder, Error, Guard, Redlatch};
use redlatch_core::internal::wire::{BATCH, RELEASE};
use redlatch_core::wire::all_scripts;
use redlatch_tests::{
    Fault, FaultProxy, Match, RedisServer, Then, counted_client_builder, eventually,
};

use crate::support::{FOREVER, endless, ends, is_run, ready, runs, take};

const LOCKS: usize = 200;

async fn client(builder: Builder, url: String) -> Redlatch {
    ready(builder.node(url).accept_other_nodes()).await
}

/// Creates a client and waits until it sends batches.
async fn batching_client(builder: Builder, server: &RedisServer) -> Redlatch {
    let redlatch = client(builder, server.url()).await;
    until_batches(&redlatch, server).await;
    redlatch
}

async fn until_batches(redlatch: &Redlatch, server: &RedisServer) {
    let acquire = |number| redlatch.try_acquire(format!("job:{number}"), endless());
    eventually("a burst takes few scripts", async || {
        let before = scripts_run(server);
        let guards = join_all((900..1000).map(acquire)).await;
        let scripts = scripts_run(server) - before;
        join_all(guards.into_iter().flatten().map(Guard::release)).await;
        scripts < 50
    })
    .await;
}

async fn acquire_all(redlatch: &Redlatch) -> Vec<Result<Guard, Error>> {
    let acquire =
        |number| redlatch.acquire(format!("job:{number}"), endless().wait(Duration::ZERO));
    ends(join_all((0..LOCKS).map(acquire))).await
}

/// Acquires, extends and releases all locks. Returns their fences.
async fn use_all(redlatch: &Redlatch) -> Vec<Option<u64>> {
    let guards: Vec<_> =
        acquire_all(redlatch).await.into_iter().map(|it| it.expect("it is free")).collect();
    let fences = guards.iter().map(Guard::fence).collect();
    let extended = ends(join_all(guards.iter().map(Guard::extend))).await;
    let released = ends(join_all(guards.into_iter().map(Guard::release))).await;
    assert_eq!(extended.into_iter().chain(released).find(Result::is_err), None);
    fences
}

fn scripts_run(server: &RedisServer) -> usize {
    let stats: String = server.query(&["INFO", "commandstats"]);
    let calls = stats.lines().filter(|line| line.starts_with("cmdstat_eval"));
    calls.filter_map(|line| line.split(['=', ',']).nth(1)?.parse::<usize>().ok()).sum()
}

#[tokio::test]
async fn many_locks_take_few_scripts_and_each_has_its_own_fence() {
    for builder in [counted_client_builder(), counted_client_builder().restart_guard(FOREVER)] {
        let server = RedisServer::start();
        let redlatch = client(builder, server.url()).await;
        redlatch.declare_fresh().await;
        until_batches(&redlatch, &server).await;
        server.command(&["CONFIG", "RESETSTAT"]);
        let (first, second) = (use_all(&redlatch).await, use_all(&redlatch).await);
        assert!(scripts_run(&server) < 3 * LOCKS, "{}", scripts_run(&server));
        for (number, (first, second)) in first.into_iter().zip(second).enumerate() {
            let stored: Option<u64> =
                server.query(&["GET", &format!("redlatch:fence:{{job:{number}}}")]);
            assert!(first.is_some() && first < second && second == stored);
        }
        assert_eq!(server.query::<Vec<String>>(&["KEYS", "job:*"]), [""; 0]);
    }
}

#[tokio::test]
async fn an_unusual_key_does_not_fail_its_neighbours() {
    let server = RedisServer::start();
    take(&server, "job:10");
    server.command(&["HSET", "job:11", "a", "b"]);
    server.command(&["SET", "redlatch:fence:{job:12}", "no number"]);
    server.command(&["SET", "redlatch:fence:{job:13}", "8000000000000000"]);
    let results = acquire_all(&batching_client(counted_client_builder(), &server).await).await;
    let failed: Vec<_> = (0..LOCKS).filter(|number| results[*number].is_err()).collect();
    assert_eq!(failed, [10, 11, 12]);
    assert!(results[10].as_ref().is_err_and(Error::is_contended));
    assert_eq!(results[13].as_ref().ok().and_then(Guard::fence), Some(8_000_000_000_000_001));
}

#[tokio::test]
async fn a_batch_rejects_taken_locks_without_a_second_round_trip() {
    let server = RedisServer::start();
    let redlatch = batching_client(counted_client_builder(), &server).await;
    let _held = acquire_all(&redlatch).await;
    server.command(&["CONFIG", "RESETSTAT"]);
    for result in acquire_all(&redlatch).await {
        assert!(matches!(result, Err(Error::Contended { retry_after: Some(_), .. })));
    }
    assert!(scripts_run(&server) < LOCKS, "{}", scripts_run(&server));
}

#[tokio::test]
async fn a_node_in_quarantine_grants_nothing_in_a_batch() {
    let server = RedisServer::start();
    let redlatch = client(counted_client_builder().restart_guard(FOREVER), server.url()).await;
    redlatch.declare_fresh().await;
    until_batches(&redlatch, &server).await;
    server.command(&["FLUSHALL"]);
    assert!(acquire_all(&redlatch).await.iter().all(Result::is_err));
}

#[tokio::test]
async fn a_release_in_a_batch_hands_the_lock_to_its_waiter() {
    let server = RedisServer::start();
    let redlatch = batching_client(counted_client_builder(), &server).await;
    let guards = acquire_all(&redlatch).await;
    let release = async {
        let is_queued = async || server.query::<usize>(&["ZCARD", "redlatch:queue:{job:50}"]) > 0;
        eventually("it waits", is_queued).await;
        join_all(guards.into_iter().flatten().map(Guard::release)).await
    };
    let patient = endless().wait(10 * FOREVER).retry_delay(FOREVER, FOREVER);
    let (next, _) =
        ends(async { tokio::join!(redlatch.acquire("job:50", patient), release) }).await;
    drop(next.expect("its turn"));
}

#[tokio::test]
async fn a_batch_with_one_forbidden_key_is_sent_again_lock_by_lock() {
    let server = RedisServer::start();
    let keys = ["~redlatch:*", "~nobody*", "~job:?", "~job:[^1]?", "~job:???*", "~job:1[^5]"];
    server.command(&[&["ACL", "SETUSER", "default", "resetkeys"], &keys[..]].concat());
    let results = acquire_all(&batching_client(counted_client_builder(), &server).await).await;
    assert_eq!((0..LOCKS).filter(|number| results[*number].is_err()).collect::<Vec<_>>(), [15]);
}

#[tokio::test]
async fn a_server_without_the_script_gets_it_and_a_user_who_may_not_send_it_works_without() {
    for may_send in [true, false] {
        let server = RedisServer::builder().without_scripts().start();
        for script in all_scripts().filter(|script| *script != BATCH) {
            server.command(&["SCRIPT", "LOAD", script.text]);
        }
        server.command(&["ACL", "SETUSER", "default", if may_send { "+eval" } else { "-eval" }]);
        let redlatch = client(counted_client_builder(), server.url()).await;
        use_all(&redlatch).await;
        if may_send {
            until_batches(&redlatch, &server).await;
            server.command(&["SCRIPT", "FLUSH"]);
            until_batches(&redlatch, &server).await;
        }
        assert_eq!(server.query::<Vec<bool>>(&["SCRIPT", "EXISTS", BATCH.sha1]), [may_send]);
    }
}

#[tokio::test]
async fn a_burst_does_not_send_the_text_of_a_missing_script_with_each_command() {
    let server = RedisServer::builder().without_scripts().start();
    use_all(&client(counted_client_builder(), server.url()).await).await;

    let stats: String = server.query(&["INFO", "commandstats"]);
    let (_, calls) = stats.split_once("cmdstat_eval:calls=").expect("a text was sent");
    let texts: usize = calls.split(',').next().unwrap().parse().unwrap();
    assert!(texts < LOCKS / 4, "{texts}");
}

#[tokio::test]
async fn a_user_who_may_not_send_scripts_gets_batches_whenever_the_script_is_loaded_again() {
    let server = RedisServer::start();
    server.command(&["ACL", "SETUSER", "default", "-eval"]);
    let redlatch = client(counted_client_builder(), server.url()).await;
    for _ in 0..2 {
        server.command(&["SCRIPT", "FLUSH"]);
        for script in all_scripts().filter(|script| *script != BATCH) {
            server.command(&["SCRIPT", "LOAD", script.text]);
        }
        use_all(&redlatch).await;
        server.load_scripts();
        until_batches(&redlatch, &server).await;
    }
}

#[tokio::test]
async fn a_batch_whose_answer_is_lost_is_repeated() {
    let server = RedisServer::start();
    let proxy = FaultProxy::start(&server);
    let redlatch = client(counted_client_builder(), proxy.url()).await;
    until_batches(&redlatch, &server).await;
    let rule = proxy.inject(runs(BATCH).nth(1), Fault::DropReply(Then::Reset));
    use_all(&redlatch).await;
    assert_eq!(rule.struck(), 1);
}

#[tokio::test]
async fn a_single_caller_and_a_server_that_may_be_a_proxy_get_no_batch() {
    let server = RedisServer::start();
    let proxy = FaultProxy::start(&server);
    let rule = proxy.inject(Match::any().when(|it| is_run(it, BATCH)), Fault::Duplicate);
    let redlatch = client(counted_client_builder(), proxy.url()).await;
    for _ in 0..LOCKS {
        redlatch.using("job", endless(), async |_| {}).await.expect("it is free");
    }
    use_all(&client(counted_client_builder().without_batches(), proxy.url()).await).await;
    server.command(&["ACL", "SETUSER", "default", "-info"]);
    use_all(&client(counted_client_builder(), proxy.url()).await).await;
    assert_eq!(rule.struck(), 0);
}

/// Returns the shard of a key, by its hash tag if it has one.
fn shard_of(key: &[u8]) -> usize {
    let tag = key.split(|byte| b"{}".contains(byte)).nth(1).unwrap_or(key);
    tag.iter().map(|byte| usize::from(*byte)).sum::<usize>() % 2
}

/// Starts a proxy for one connection. It sends a script to the server of its first key, and all
/// other commands, `INFO` too, to the first server.
fn start_sharding_proxy(servers: &[RedisServer; 2], shard_of: fn(&[u8]) -> usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("redis://{}", listener.local_addr().expect("its address"));
    let connect = |server: &RedisServer| TcpStream::connect(server.addr()).expect("a server");
    let mut servers = servers.each_ref().map(connect);
    std::thread::spawn(move || -> redis::RedisResult<()> {
        let (mut client, _) = listener.accept()?;
        client.set_nodelay(true)?;
        let mut parser = redis::Parser::new();
        loop {
            let args: Vec<Vec<u8>> = redis::from_redis_value(parser.parse_value(&client)?)?;
            let key = args.get(3).filter(|_| args[0].starts_with(b"EVAL"));
            let server = &mut servers[key.map_or(0, |key| shard_of(key))];
            server.write_all(&redis::Cmd::new().arg(&args).get_packed_command())?;
            let mut answer = Vec::new();
            while redis::parse_redis_value(&answer).is_err() {
                let mut bytes = [0; 4096];
                let len = server.read(&mut bytes)?;
                assert!(len > 0, "the server is gone");
                answer.extend_from_slice(&bytes[..len]);
            }
            client.write_all(&answer)?;
        }
    });
    url
}

#[tokio::test]
async fn behind_a_proxy_that_shards_and_passes_info_on_each_lock_is_on_its_own_server() {
    let names: [fn(usize) -> String; 2] =
        [|it| format!("job:{it}"), |it| format!("{{job:{it}}}:a")];
    for (name, has_scripts) in names.into_iter().zip([true, false]) {
        let servers = [(); 2].map(|()| RedisServer::builder().without_scripts().start());
        servers.iter().filter(|_| has_scripts).for_each(RedisServer::load_scripts);
        let redlatch =
            client(counted_client_builder(), start_sharding_proxy(&servers, shard_of)).await;
        for _ in 0..6 {
            let acquire = |number| redlatch.try_acquire(name(number), endless());
            let guards = ends(join_all((0..50).map(acquire))).await;
            for key in (0..50).map(name) {
                assert!(
                    servers[shard_of(key.as_bytes())].query::<bool>(&["EXISTS", &key]),
                    "{key}"
                );
            }
            ends(join_all(guards.into_iter().flatten().map(Guard::release))).await;
        }
    }
}

#[tokio::test]
async fn behind_a_proxy_that_routes_by_prefix_each_lock_is_on_its_own_server() {
    let route_of = |key: &[u8]| usize::from(key.starts_with(b"app:lock:user:"));
    let servers = [RedisServer::start(), RedisServer::start()];
    let proxy = start_sharding_proxy(&servers, route_of);
    let redlatch = client(counted_client_builder().key_prefix("app:lock:"), proxy).await;
    until_batches(&redlatch, &servers[0]).await;

    // The routes alternate. Every tenth name has a route of its own, and is sent alone.
    let name = |it: usize| match it % 10 {
        9 => format!("{it}:rare"),
        _ => format!("{}{it}", ["job:", "user:", "user"][it % 3]),
    };
    let scripts = || servers.iter().map(scripts_run).sum::<usize>();
    let before = scripts();
    let acquire = |number| redlatch.try_acquire(name(number), endless());
    let guards = ends(join_all((0..LOCKS).map(acquire))).await;
    assert!(scripts() - before < LOCKS / 2, "{}", scripts() - before);

    for (number, guard) in guards.iter().enumerate() {
        let key = format!("app:lock:{}", name(number));
        let server = &servers[route_of(key.as_bytes())];
        let fence = server.query::<Option<u64>>(&["GET", &format!("redlatch:fence:{{{key}}}")]);
        assert!(server.query::<bool>(&["EXISTS", &key]), "{key}");
        assert_eq!(guard.as_ref().map(Guard::fence), Ok(fence), "{key}");
    }
    let released = ends(join_all(guards.into_iter().flatten().map(Guard::release))).await;
    assert_eq!(released.into_iter().find(Result::is_err), None);
}

#[tokio::test]
async fn a_waiter_that_gives_up_before_its_place_is_confirmed_leaves_the_queue() {
    let server = RedisServer::start();
    take(&server, "job");
    let proxy = FaultProxy::start(&server);
    let redlatch = client(counted_client_builder(), proxy.url()).await;
    let joins = Match::any().when(|it| is_run(it, RELEASE) && it.arg(6).contains('/'));
    let rule = proxy.inject(joins.nth(1), Fault::HoldReply);
    tokio::select! {
        result = redlatch.acquire("job", endless().wait(FOREVER)) => panic!("{result:?}"),
        () = rule.wait_answered(1) => {}
    }
    let queued = || server.query::<usize>(&["ZCARD", "redlatch:queue:{job}"]);
    eventually("the queue is empty", async || queued() == 0).await;
}
