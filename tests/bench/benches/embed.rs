//! Measures the blocking driver for embedders on three real servers: with one hung server, and with
//! many locks.

use std::alloc::System;
use std::time::{Duration, Instant};
use std::{fs, thread};

use redlatch_core::embed::Endpoint;
use redlatch_core::{Config, Quorum, Renewal, Ttl};
use redlatch_tests::{Cluster, RedisServer};
use rustix::time::{ClockId, clock_gettime};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../../../crates/redlatch-core/examples/blocking_transport.rs"]
mod driver;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn main() -> Result<(), driver::Error> {
    let cluster = Cluster::start(3);
    let nodes: Vec<_> = cluster.iter().map(RedisServer::url).collect();
    let config = Config::new(Quorum::of(3)?, Ttl::from_millis(10_000)?)?;
    let renewed = config.with_renewal(Renewal::up_to(Duration::MAX));
    [1_000, 10_000].into_iter().try_for_each(|count| hold(count, &nodes, renewed))?;
    let healthy = steady("healthy", &nodes, config)?;
    cluster[0].pause();
    println!("hung ÷ healthy: {:.2}", steady("hung", &nodes, config)?.div_duration_f64(healthy));
    Ok(())
}

/// Takes 50 locks a second for 20 s. Returns the median time of a lock and its release.
fn steady(name: &str, nodes: &[String], config: Config) -> Result<Duration, driver::Error> {
    // The connections of an earlier driver close when they have been idle for 30 s.
    thread::sleep(Duration::from_secs(32));
    let files = || fs::read_dir("/dev/fd").map(Iterator::count);
    let (driver, before) = (driver::Driver::start(Endpoint::new(nodes)?), files()?);
    let (mut times, mut failed, mut connections) = (Vec::new(), 0, 0);
    for job in 0..1_000 {
        let began = Instant::now();
        failed += u32::from(driver.acquire(&format!("{name}:{job}"), config).is_err());
        times.push(began.elapsed());
        connections = connections.max(files()? - before);
        thread::sleep(Duration::from_millis(20).saturating_sub(began.elapsed()));
    }
    times.sort();
    println!("{name}: {failed} of 1000 failed, {connections} connections, {:.0?}", times[500]);
    Ok(times[500])
}

/// Holds locks for two ttls.
fn hold(count: u32, nodes: &[String], config: Config) -> Result<(), driver::Error> {
    let cpu = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
    let (driver, heap) = (driver::Driver::start(Endpoint::new(nodes)?), Region::new(ALLOCATOR));
    let guards = (0..count).map(|job| driver.acquire(&format!("{count}:{job}"), config));
    let (began, guards) = (cpu()?, guards.collect::<Result<Vec<_>, _>>()?);
    thread::sleep(Duration::from_secs(20));
    let (time, heap) = ((cpu()? - began) / count, heap.change());
    let bytes = (heap.bytes_allocated - heap.bytes_deallocated) / guards.len();
    let held = guards.iter().filter(|it| !it.remaining().is_zero()).count();
    println!(
        "{held} of {count} renewed locks held; each took {bytes} B and {time:.0?} of CPU time"
    );
    Ok(())
}
