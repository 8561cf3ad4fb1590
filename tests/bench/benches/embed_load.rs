//! Measures the drivers for embedders on three real servers, with many concurrent calls.

use std::collections::VecDeque;
use std::sync::Barrier;
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{fs, iter, thread};

use redlatch_core::embed::Endpoint;
use redlatch_core::{Config, Event, Quorum, Retry, Ttl};
use redlatch_tests::{Cluster, RedisServer};

#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../../../crates/redlatch-core/examples/blocking_transport.rs"]
mod blocking;
#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../../../crates/redlatch-core/examples/request_transport.rs"]
mod requests;
#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../../../crates/redlatch-core/examples/custom_transport.rs"]
mod tasks;

type Done = Result<(), blocking::Error>;

fn main() -> Done {
    let cluster = Cluster::start(3);
    let nodes: Vec<_> = cluster.iter().map(RedisServer::url).collect();
    let single = Config::new(Quorum::of(3)?, Ttl::from_millis(30_000)?)?;
    let waiting = single.with_retry(Retry::within(Duration::from_secs(10)));

    one_name(&nodes, waiting)?;
    slow_transport(&nodes, waiting)?;
    many_threads(&nodes, single)?;
    tokio::runtime::Runtime::new()?.block_on(many_tasks(&nodes, single))
}

fn one_name(nodes: &[String], config: Config) -> Done {
    let driver = blocking::Driver::start(Endpoint::new(nodes)?);
    let work = |_guard| thread::sleep(Duration::from_millis(2));
    let lock = |_| driver.acquire("counter", config).map(work);

    let began = Instant::now();
    (0..300).try_for_each(lock)?;
    let one_after_the_other = began.elapsed();

    let began = Instant::now();
    let failed = failures_in_threads(300, lock);
    let ratio = began.elapsed().div_duration_f64(one_after_the_other);
    println!("300 waiters for one name: {failed} failed; time ÷ one after the other: {ratio:.2}");
    Ok(())
}

/// Measures a transport that sends requests sequentially, at most one per millisecond.
fn slow_transport(nodes: &[String], config: Config) -> Done {
    let connect = |url: &String| redis::Client::open(url.as_str())?.get_connection();
    let mut connections = nodes.iter().map(connect).collect::<Result<Vec<_>, _>>()?;
    let began = Instant::now();
    let now = || redlatch_core::Instant::from_duration(began.elapsed());

    let mut endpoint = Endpoint::new(nodes)?;
    for job in 0..300 {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| error.to_string())?;
        endpoint.acquire(now(), &format!("slow:{job}"), config, random, UNIX_EPOCH.elapsed()?)?;
    }

    let mut queue = VecDeque::new();
    let mut failed = 0;
    while !endpoint.is_quiet() {
        let turn = Instant::now();
        queue.extend(iter::from_fn(|| endpoint.poll_request()));
        if let Some(request) = queue.pop_front() {
            let connection = &mut connections[request.node];
            match redis::Cmd::new().arg(&request.args).query::<Vec<i64>>(connection) {
                Ok(reply) => endpoint.handle_reply(now(), request.id, &reply),
                Err(error) => endpoint.handle_error(now(), request.id, error.code().unwrap_or("")),
            }
        }

        endpoint.handle_timeout(now());
        while let Some((lock, event)) = endpoint.poll_event() {
            failed += u32::from(matches!(event, Event::Failed { .. }));
            if endpoint.outcome(lock).is_some() {
                endpoint.release(now(), lock);
            }
        }
        thread::sleep(Duration::from_millis(1).saturating_sub(turn.elapsed()));
    }

    println!("300 locks at 1,000 requests a second: {failed} failed, {:.1?}", began.elapsed());
    Ok(())
}

fn many_threads(nodes: &[String], config: Config) -> Done {
    let driver = requests::Driver::start(Endpoint::new(nodes)?, nodes.to_vec());
    let lock = |job| driver.acquire(&format!("thread:{job}"), config).map(drop);

    thread::scope(|scope| {
        let load =
            scope.spawn(|| failures_in_threads(400, |job| (0..10).try_for_each(|_| lock(job))));
        let mut files = 0;
        while !load.is_finished() {
            files = files.max(fs::read_dir("/dev/fd")?.count());
            thread::sleep(Duration::from_millis(1));
        }

        let failed = load.join().map_err(|_| "a thread has panicked")?;
        println!("400 threads on the request driver: {failed} failed, at most {files} open files");
        Ok(())
    })
}

async fn many_tasks(nodes: &[String], config: Config) -> Done {
    let driver = tasks::Driver::start(Endpoint::new(nodes)?);
    let began = Instant::now();

    let mut calls = tokio::task::JoinSet::new();
    for job in 0..10_000 {
        let driver = driver.clone();
        calls.spawn(async move { driver.acquire(&format!("task:{job}"), config).await.map(drop) });
    }

    let failed = calls.join_all().await.iter().filter(|it| it.is_err()).count();
    println!("10,000 tokio tasks: {failed} failed, {:.1?}", began.elapsed());
    Ok(())
}

fn failures_in_threads(count: usize, call: impl Fn(usize) -> Done + Sync) -> usize {
    let start = Barrier::new(count);
    let run = &|job| {
        start.wait();
        call(job)
    };

    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|job| scope.spawn(move || run(job))).collect();
        threads.into_iter().map(|it| it.join()).filter(|it| !matches!(it, Ok(Ok(())))).count()
    })
}
