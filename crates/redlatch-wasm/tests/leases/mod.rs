//! A lock passes from one request to the next.

use std::time::Duration;

use redlatch_wasm::{Error, Loss, Options, Redlatch, Upstash};

use crate::SECOND;
use crate::world::{Fault, World};

const TTL: Duration = Duration::from_secs(30);

fn lease_of(world: &World) -> String {
    let guard = world.run(world.http_client().acquire("it", TTL)).expect("a free lock");
    guard.hand_over().expect("a lease")
}

#[test]
fn every_kind_of_lock_outlives_its_request_and_is_released_by_the_next() {
    for (names, options) in [
        (vec!["it"], Options::new(TTL)),
        (vec!["it", "50 % = ½\n"], Options::new(TTL)),
        (vec!["it"], Options::new(TTL).shared()),
        (vec!["it"], Options::new(TTL).without_fence()),
    ] {
        let world = World::of(3);
        let client = || world.http_builder().key_prefix("{lock}:").build().unwrap();
        let guard = world.run(client().acquire(names.clone(), options)).unwrap();
        let view = guard.view();
        let remaining = guard.remaining();
        let lease = guard.hand_over().unwrap();
        assert!(!view.is_valid() && !lease.contains("{lock}"));
        world.end_request();
        world.pass(SECOND);

        let guard = client().adopt(&lease).unwrap();
        assert_eq!((guard.fence(), guard.resources()), (view.fence(), &names.clone().into()));
        assert!(guard.remaining() < remaining - SECOND - TTL / 100, "drift counts twice");
        world.run(async {
            guard.extend().await.unwrap();
            assert!(guard.check().await.unwrap() > TTL - SECOND);
            assert!(client().try_acquire("it", TTL).await.unwrap_err().is_contended());
            guard.release().await.unwrap();
            assert!(client().try_acquire(names, TTL).await.is_ok());
        });
    }
}

#[test]
fn only_the_current_owner_renews_and_an_old_lease_keeps_its_end() {
    let world = World::of(3);
    let redlatch = world.client();
    let first = lease_of(&world);
    let guard = redlatch.adopt_with(&first, |it| it.renew_up_to(100 * TTL)).unwrap();
    world.pass(3 * TTL);
    assert_eq!(redlatch.adopt(&first).unwrap_err().loss(), Some(Loss::Expired));

    let settled = guard.settled();
    guard.hand_over().unwrap();
    world.run(settled);
    world.pass(SECOND);
    assert_eq!(world.tokens("it").len(), 3);
    world.pass(TTL);
    assert!(world.tokens("it").is_empty());
}

#[test]
fn a_long_extension_is_passed_on_but_an_expired_lock_is_not() {
    let world = World::of(3);
    let guard = world.run(world.client().acquire("it", TTL)).unwrap();
    world.run(guard.extend_for(10 * TTL)).unwrap();

    let guard = world.client().adopt(&guard.hand_over().unwrap()).unwrap();
    assert!(guard.remaining() > 9 * TTL);
    world.pass(10 * TTL);
    assert_eq!(guard.hand_over().unwrap_err().loss(), Some(Loss::Expired));
}

#[test]
fn a_lease_from_a_clock_that_is_ahead_counts_for_less_than_its_ttl() {
    let world = World::of(3);
    let lease = lease_of(&world).replace("valid_until_ms=", "valid_until_ms=9");
    assert!(world.client().adopt(&lease).unwrap().remaining() < TTL);
}

#[test]
fn an_extension_exposes_another_key_prefix_or_other_nodes() {
    let (world, elsewhere) = (World::of(3), World::of(3));
    let lease = lease_of(&world);
    for (world, prefix) in [(&world, "other:"), (&elsewhere, "")] {
        let guard = world.builder().key_prefix(prefix).build().unwrap().adopt(&lease).unwrap();
        assert_eq!(world.run(guard.extend()).unwrap_err().loss(), Some(Loss::Rejected));
    }
    assert_eq!(world.tokens("it").len(), 3);
}

#[test]
fn the_release_of_an_adopted_lock_keeps_to_the_limit_on_requests() {
    let world = World::of(5);
    let guard = world.run(world.client().acquire("it", 100 * TTL)).unwrap();
    let guard = world.http_client().adopt(&guard.hand_over().unwrap()).unwrap();
    world.pass(SECOND);
    (0..5).for_each(|node| world.fault(node, Fault::Down));

    world.requests.set(0);
    drop(guard);
    world.pass(100 * TTL);
    assert!((5..50).contains(&world.requests.get()), "{:?}", world.requests);
}

#[test]
fn a_lease_that_the_client_cannot_take_is_refused_without_showing_its_token() {
    let world = World::of(3);
    let lease = lease_of(&world);
    let token = &lease.split_once("token=").unwrap().1[..32];
    for (builder, text, reason) in [
        (world.builder(), String::new(), "not a lease"),
        (world.builder(), lease[..80].to_owned(), "not a lease"),
        (world.builder(), lease.replace("version=1", "version=2"), "version 1"),
        (world.builder(), lease.replace("ttl_ms=30000", "ttl_ms=0"), "ttl"),
        (world.builder(), lease.replace(" resource=it", ""), "resource"),
        (world.builder().plain(), lease.clone(), "fence"),
        (world.builder().restart_guard(SECOND), lease.clone(), "restart guard"),
    ] {
        let error = builder.build().unwrap().adopt(&text).unwrap_err();
        assert!(matches!(error, Error::Invalid(_)), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
        assert!(!format!("{error} {error:?}").contains(token));
    }

    let without_runtime = Redlatch::new([Upstash::new("https://lock.example.com", "a")]).unwrap();
    assert!(matches!(without_runtime.adopt(&lease), Err(Error::System(_))));
}

#[test]
fn a_lock_whose_name_is_no_text_is_released_instead() {
    let world = World::of(3);
    let acquire = || world.run(world.client().acquire([b"\xff"], TTL)).unwrap();
    assert!(acquire().hand_over().unwrap_err().to_string().contains("UTF-8"));
    assert!(acquire().is_valid());
}

#[test]
fn a_probation_outlasts_a_hand_over() {
    for (emptied, is_held) in [(2, true), (1, false)] {
        let world = World::of(3);
        let options = Options::new(TTL).renew_up_to(100 * TTL);
        let guard = world.run(world.client().acquire("it", options)).unwrap();
        world.pass(SECOND);
        world.flush_node(2);
        // The first renewal repairs node 2.
        world.pass(TTL / 2);
        assert_eq!(world.tokens("it").len(), 3);

        let guard = world.client().adopt(&guard.hand_over().unwrap()).unwrap();
        world.flush_node(emptied);
        assert_eq!(world.run(guard.extend()).is_ok(), is_held, "node {emptied}");
    }
}
