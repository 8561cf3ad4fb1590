//! The clock of a Worker, compared with the clock of other runtimes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use redlatch_core::internal::load::MAX_LINGERING;
use redlatch_wasm::{Builder, Error, Options, Redlatch, Runtime, Task};

use crate::SECOND;
use crate::world::{Fault, World};

/// As many resources as one lock can have.
const RESOURCES: [&str; 8] = ["{a}0", "{a}1", "{a}2", "{a}3", "{a}4", "{a}5", "{a}6", "{a}7"];

thread_local!(static WARNINGS: RefCell<Vec<String>> = RefCell::default());

/// A runtime whose two clocks are behind the world's clocks by `lag`.
struct Lagging {
    world: World,
    lag: Rc<Cell<Duration>>,
    is_worker: bool,
}

impl Runtime for Lagging {
    fn wall(&self) -> Duration {
        self.world.wall().saturating_sub(self.lag.get())
    }

    fn steady(&self) -> Duration {
        self.wall()
    }

    fn sleep(&self, duration: Duration) -> Task {
        self.world.sleep(duration)
    }

    fn spawn(&self, task: Task) {
        self.world.spawn(task);
    }

    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        self.world.random(bytes)
    }

    fn warn(&self, message: &str) {
        WARNINGS.with_borrow_mut(|warnings| warnings.push(message.into()));
    }

    fn has_worker_clock(&self) -> bool {
        self.is_worker
    }
}

fn client(world: &World, is_worker: bool) -> (Redlatch, Rc<Cell<Duration>>) {
    let lag = Rc::default();
    let runtime = Lagging { world: world.clone(), lag: Rc::clone(&lag), is_worker };
    (world.http_builder().runtime(runtime).build().expect("a client"), lag)
}

/// Returns a client over REST in a Worker, whose requests the platform counts.
pub(crate) fn metered_client(world: &World) -> Redlatch {
    client(world, true).0
}

fn client_of(world: &World, builder: Builder, is_worker: bool) -> Redlatch {
    let runtime = Lagging { world: world.clone(), lag: Rc::default(), is_worker };
    builder.runtime(runtime).build().expect("a client")
}

#[test]
fn work_keeps_its_lock_for_hours_and_is_reported_once_unless_it_has_a_limit() {
    let world = World::of(1);
    let redlatch = client_of(&world, world.builder(), false);
    let semaphore = redlatch.semaphore("pool", 1).unwrap();
    let ttl = 300 * SECOND;
    let work = |_| world.sleep(7_300 * SECOND);
    let limit = Options::new(ttl).renew_up_to(4_000 * SECOND);

    let unlimited = join(redlatch.using("report", ttl, work), semaphore.using(ttl, work));
    let leader = redlatch.lead("leader", ttl, std::future::pending(), work);
    let limited = redlatch.using("limited", limit, work);
    let (unlimited, (leader, limited)) = world.run(join(unlimited, join(leader, limited)));
    assert_eq!((unlimited, leader), ((Ok(()), Ok(())), Ok(Some(()))));
    assert_eq!(limited.unwrap_err().loss(), Some(redlatch_wasm::Loss::MaxHold));

    let mut warnings = WARNINGS.take();
    warnings.sort();
    let names = warnings.iter().map(|it| it.split(" has been held for an hour").next());
    assert!(names.eq([Some("lock pool#1"), Some("lock report")]), "{warnings:?}");
}

#[test]
fn only_the_clock_of_a_worker_goes_back() {
    for (is_worker, while_behind, afterwards) in [(true, 64, 59), (false, 59, 54)] {
        let world = World::of(3);
        let (redlatch, lag) = client(&world, is_worker);
        let guard = world.run(redlatch.acquire("report", 60 * SECOND)).unwrap();

        lag.set(5 * SECOND);
        assert_eq!(guard.remaining().as_secs(), while_behind);

        lag.set(Duration::ZERO);
        assert_eq!(guard.remaining().as_secs(), afterwards);
    }
}

/// The last row also covers a computation of five minutes: to the client, that looks the same as a
/// majority that hangs for five minutes.
#[test]
fn only_in_a_worker_a_check_asks_a_hung_majority_until_its_lease_or_five_minutes_end() {
    let rows = [(false, 60, 1, true), (true, 60, 59, false), (true, 3_600, 301, true)];
    for (is_worker, ttl, seconds, is_held) in rows {
        let world = World::of(3);
        let (redlatch, _) = client(&world, is_worker);
        let guard = world.run(redlatch.acquire("report", ttl * SECOND)).unwrap();
        world.fault(0, Fault::Silent);
        world.fault(1, Fault::Silent);
        world.requests.set(0);

        assert_eq!(world.run(guard.check()).is_ok(), is_held);
        assert_eq!(world.now().as_secs(), seconds);
        assert!(world.requests.get() <= 30, "{}", world.requests.get());
    }
}

#[test]
fn a_check_notices_the_loss_of_any_one_resource() {
    for builder in [World::builder, World::http_builder] {
        for (is_worker, computation) in [(false, 0), (true, 0), (true, 200)] {
            for lost in RESOURCES.map(Some).into_iter().chain([None]) {
                let world = World::of(3);
                let redlatch = client_of(&world, builder(&world), is_worker);
                let guard = world.run(redlatch.acquire(RESOURCES, 3_600 * SECOND)).unwrap();

                // Lose one resource. For `{a}0`, delete its key; for any other, replace the token
                // in its key.
                match lost {
                    Some("{a}0") => assert!(world.run(redlatch.revoke_now("{a}0")).unwrap()),
                    Some(name) => assert!(world.run(redlatch.revoke(name)).unwrap()),
                    None => {}
                }

                world.fault(0, Fault::Silent);
                world.compute(computation * SECOND);
                assert_eq!(world.run(guard.check()).is_ok(), lost.is_none(), "{lost:?}");
            }
        }
    }
}

#[test]
fn without_pipelines_a_check_asks_once_for_each_further_resource() {
    let requests = |resources: &[&str], silent: usize| {
        let world = World::of(3);
        let (redlatch, _) = client(&world, true);
        let guard = world.run(redlatch.acquire(resources.to_vec(), 3_600 * SECOND)).unwrap();
        (0..silent).for_each(|node| world.fault(node, Fault::Silent));
        world.requests.set(0);

        assert!(world.run(guard.check()).is_ok());
        world.requests.get()
    };

    for silent in [0, 2] {
        assert_eq!(requests(&RESOURCES, silent), requests(&["report"], silent) + 3 * 7);
    }
}

#[test]
fn one_lost_request_costs_a_check_a_node_timeout_and_no_lock() {
    for ttl in [SECOND, 60 * SECOND] {
        let world = World::of(1);
        let (redlatch, _) = client(&world, true);
        let guard = world.run(redlatch.acquire("report", ttl)).unwrap();

        world.fault(0, Fault::Silent);
        let recovery = world.sleep(SECOND / 10).map(|()| world.fault(0, Fault::None));
        let (checked, ()) = world.run(join(guard.check(), recovery));

        assert!(checked.is_ok());
        assert!(world.now() < 2 * SECOND);
    }
}

#[test]
fn a_refusal_ends_a_check_only_if_it_comes_first() {
    for (is_first, is_held) in [(true, true), (false, false)] {
        let world = World::of(1);
        let (redlatch, _) = client(&world, true);
        let guard = world.run(redlatch.acquire("report", 60 * SECOND)).unwrap();
        world.flush();

        world.fault(0, if is_first { Fault::Down } else { Fault::Silent });
        let outage = async {
            for (after, fault) in [(SECOND, Fault::Down), (10 * SECOND, Fault::None)] {
                world.sleep(after).await;
                world.fault(0, fault);
            }
        };
        assert_eq!(world.run(join(guard.check(), outage)).0.is_ok(), is_held);
        assert!(world.requests.get() < 10);
    }
}

#[test]
fn a_renewal_that_was_on_its_way_does_not_end_a_check() {
    let world = World::of(1);
    let (redlatch, _) = client(&world, true);
    let guard = world.run(redlatch.acquire("report", 10 * SECOND)).unwrap();
    world.pass(3 * SECOND);

    // The extension takes 5 ms to reach the node. So the node accepts it, and then becomes
    // unresponsive while its reply is still in flight.
    let check = async {
        world.sleep(Duration::from_millis(7)).await;
        world.fault(0, Fault::Silent);
        guard.check().await
    };
    let (extended, checked) = world.run(join(guard.extend(), check));

    assert!(extended.is_ok());
    assert!(checked.is_err());
}

#[test]
fn all_clients_share_the_cap_on_finished_locks_and_cancelled_requests_do_not_keep_it_full() {
    /// Serves a request while a node is down, and returns whether its lock still has a timer.
    fn lingers(arrival: Duration) -> bool {
        let world = World::of(3);
        world.pass(arrival);
        world.fault(2, Fault::Down);

        let (redlatch, _) = client(&world, true);
        world.run(redlatch.using("report", 600 * SECOND, async |_| ())).expect("a lock");
        world.pass(2 * SECOND);

        let has_timer = world.timers() > 0;
        // The platform cancels the request, and drops none of its tasks.
        std::mem::forget(world);
        has_timer
    }

    assert!((0..MAX_LINGERING).all(|_| lingers(Duration::ZERO)));
    assert!(!lingers(Duration::ZERO));
    assert!(lingers(600 * SECOND));
}

#[test]
fn only_a_worker_without_wait_until_warns_and_only_once() {
    let world = World::of(1);
    client(&world, false);
    client_of(&world, world.http_builder().wait_until(drop), true);
    assert!(WARNINGS.take().is_empty());

    client(&world, true);
    client(&world, true);
    assert!(matches!(&*WARNINGS.take(), [warning] if warning.contains("cloudflare_wait_until")));
}

#[test]
fn a_worker_ends_its_cleanup_within_the_limit_of_wait_until_unless_it_blocks_a_majority() {
    for (is_worker, down, has_ended) in [(true, 1, true), (true, 2, false), (false, 1, false)] {
        let world = World::of(3);
        let is_done = Rc::new(Cell::new(false));
        let (platform, done) = (world.clone(), is_done.clone());
        let builder = world.builder().wait_until(move |task| {
            let done = done.clone();
            done.set(false);
            platform.spawn(Box::pin(task.map(move |()| done.set(true))));
        });
        let redlatch = client_of(&world, builder.accept_other_nodes(), is_worker);

        let guard = world.run(redlatch.acquire("report", 600 * SECOND)).unwrap();
        world.pass(SECOND);
        (0..down).for_each(|node| world.fault(node, Fault::Down));
        drop(guard);
        world.pass(29 * SECOND);
        assert_eq!((is_done.get(), world.timers() == 0), (has_ended, has_ended));

        (0..down).for_each(|node| world.fault(node, Fault::None));
        world.pass(300 * SECOND);
        let left = world.tokens("report").len();
        assert!(left < 2, "{left} keys block the lock");
    }
}

/// Takes a lock, a permit or a job, and works for a second.
async fn take(world: &World, client: Redlatch, kind: &str, options: &Options) -> Result<(), Error> {
    let work = async |_| world.sleep(SECOND).await;
    let job = async |lease| {
        work(lease).await;
        Ok(())
    };
    match kind {
        "lock" => client.using("report", options, work).await,
        "permit" => client.semaphore("exports", 2)?.using(options, work).await,
        _ => client.once("report", 1, options, job).await.map(drop),
    }
}

#[test]
fn twenty_waiters_are_served_unless_they_spend_the_budget_of_a_worker_and_say_so() {
    let default = Options::new(600 * SECOND).wait(30 * SECOND);
    let lifted = default.clone().retry_delay(SECOND / 4, SECOND / 4);

    for kind in ["lock", "permit", "job"] {
        for (is_worker, options) in [(false, &default), (true, &lifted), (true, &default)] {
            let world = &World::of(3);
            let call = async |index: u32| {
                world.sleep(index * SECOND / 50).await;
                take(world, client(world, is_worker).0, kind, options).await.err()
            };

            let errors = world.run(join_all((0..20).map(call)));
            for error in errors.into_iter().flatten() {
                assert!(is_worker && !options.has_delays(), "{kind}: {error}");
                assert!(error.to_string().contains("`retry_delay`"), "{kind}: {error}");
            }
        }
    }
}

#[test]
fn a_wait_covers_an_outage_to_its_end() {
    for kind in ["lock", "permit", "job"] {
        for nodes in [1, 3, 5] {
            let world = &World::of(nodes);
            let set_all = |fault| (0..nodes).for_each(|node| world.fault(node, fault));
            set_all(Fault::Down);
            let restart = async {
                world.sleep(Duration::from_millis(9_400)).await;
                set_all(Fault::None);
            };

            let options = Options::new(600 * SECOND).wait(10 * SECOND);
            let call = take(world, client(world, true).0, kind, &options);
            let (result, ()) = world.run(join(call, restart));
            assert_eq!(result, Ok(()), "a {kind} on {nodes} nodes");
        }
    }
}

#[test]
fn ten_minutes_of_work_cost_a_worker_at_most_12_further_requests() {
    for nodes in [1, 3, 5] {
        let world = &World::of(nodes);
        let redlatch = client(world, true).0;
        let cost = |run: u32, time: Duration| {
            let work = async |_| {
                world.sleep(time).await;
                Ok::<_, Error>(())
            };
            world.requests.set(0);
            assert_eq!(world.run(redlatch.once("job", run, 3_600 * SECOND, work)), Ok(Some(())));
            world.requests.get()
        };

        let (brief, long) = (cost(1, SECOND), cost(2, 600 * SECOND));
        assert!(long <= brief + 12 && long <= 50, "{nodes} nodes: {brief} and {long} requests");
    }
}

#[test]
fn a_worker_skips_a_living_winner_and_spends_at_most_12_further_requests_on_a_dead_one() {
    let keep = 3_600 * SECOND;
    for nodes in [1, 3, 5] {
        let world = &World::of(nodes);
        let (winner, watcher) = (client(world, true).0, client(world, true).0);
        let work = async |_| {
            world.sleep(60 * SECOND).await;
            Ok::<_, Error>(())
        };

        let late = async {
            world.sleep(11 * SECOND).await;
            watcher.once("job", 1, keep, work).await
        };
        let results = world.run(join(winner.once("job", 1, keep, work), late));
        assert_eq!(results, (Ok(Some(())), Ok(None)), "{nodes} nodes");

        // A lock that is not renewed looks like the lock of a winner that has died.
        let _dead = world.run(winner.acquire("job@2", keep)).unwrap();
        world.requests.set(0);
        let _outcome = world.run(watcher.run_once("job", 2, keep, work)).unwrap();
        let unwatched = world.requests.replace(0);

        let error = world.run(watcher.once("job", 2, keep, work)).unwrap_err();
        assert!(matches!(error, Error::Blocked { retry_after: Some(_), .. }), "{error}");
        assert!(world.requests.get() <= unwatched + 12, "{}", world.requests.get());
    }
}

#[test]
fn jobs_that_begin_apart_share_the_requests_of_their_heartbeats_and_reads() {
    let keep = 3_600 * SECOND;
    for (nodes, is_taken, max_requests) in [(3, false, 6), (1, true, 12)] {
        let world = &World::of(nodes);
        world.has_pipelines.set(true);
        let (redlatch, other) = (&client(world, true).0, client(world, true).0);
        let dead =
            (0..10).filter(|_| is_taken).map(|run| other.acquire(format!("job@{run}"), keep));
        let _dead = world.run(join_all(dead));

        let start = world.now();
        let work = async |_| {
            world.sleep(23 * SECOND).await;
            Ok::<_, Error>(())
        };
        let results = world.run(join_all((0..10).map(async |run| {
            world.sleep(run * SECOND / 50).await;
            redlatch.once("job", run, keep, work).await
        })));

        assert!(results.iter().all(|it| it.is_err() == is_taken), "{results:?}");
        let between = start + SECOND / 2..start + 22 * SECOND;
        let requests = world.pipelines.borrow().iter().filter(|it| between.contains(&it.1)).count();
        assert!(requests <= max_requests, "{nodes} nodes: {requests} requests");
    }
}
