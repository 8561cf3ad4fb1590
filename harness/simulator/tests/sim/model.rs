//! Tests the exhaustive model: its verdict on the shipped lock, and that its reductions change no
//! verdict.

use redlatch_simulator::check::Invariant;
use redlatch_simulator::internal::bugs::{LockBug, NodeBug, Planted};
use redlatch_simulator::internal::{every_commit, nightly};
use redlatch_simulator::model::{
    Bounds, BoundsError, Budget, Fences, Outcome, Reductions, Story, explore,
};
use redlatch_simulator::sim::Shipped;

fn holds(bounds: &Bounds) -> Outcome {
    let outcome = explore(&Shipped, bounds, &Budget::default()).expect("a model");
    assert!(outcome.violation.is_none() && outcome.complete, "{outcome}");
    assert_eq!(outcome.missing, Vec::<&str>::new(), "{outcome}");
    outcome
}

/// Returns the story of the violation that this bug causes among two clients on three nodes.
fn violation(system: Planted, reductions: Reductions) -> Story {
    let bounds = Bounds { reductions, ..Bounds::exclusion(3, 2) };
    explore(&system, &bounds, &Budget::default()).expect("a model").violation.expect("a violation")
}

/// `just simulate` runs the larger models.
#[test]
fn the_smaller_models_hold() {
    for bounds in [
        Bounds::exclusion(3, 2),
        Bounds::fencing(3, 2),
        Bounds { crashes: 1, ..Bounds::exclusion(3, 2) },
    ] {
        assert!(holds(&bounds).states > 1_000);
    }
}

#[test]
fn every_preset_is_a_model_with_a_name_of_its_own() {
    let models = nightly();
    assert!(models.starts_with(&every_commit()));
    let mut names: Vec<String> = models.iter().map(Bounds::name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), models.len(), "{names:#?}");
    let tiny = Budget { max_states: 10, ..Budget::default() };
    for bounds in &models {
        assert!(explore(&Shipped, bounds, &tiny).is_ok(), "{}", bounds.name());
    }
}

#[test]
fn a_model_that_is_given_up_is_incomplete_and_not_green() {
    let tiny = Budget { max_states: 10, ..Budget::default() };
    let outcome = explore(&Shipped, &Bounds::exclusion(3, 2), &tiny).expect("a model");
    assert!(!outcome.complete && outcome.violation.is_none());
    assert!(outcome.missing.contains(&"granted"), "{outcome}");
}

/// Asserts that reductions do not change the result. Explores the model with each set of
/// `reductions`, and compares with a run of `bounds` as given. The verdict and the coverage must be
/// the same, and there must be no fewer states.
fn assert_harmless(bounds: &Bounds, reductions: &[Reductions]) {
    let all = holds(bounds);
    for &reductions in reductions {
        let some = holds(&Bounds { reductions, ..bounds.clone() });
        assert!(some.states >= all.states, "{reductions:?}");
        assert_eq!(some.coverage, all.coverage, "{reductions:?}");
    }
}

#[test]
fn names_and_silent_replies_that_are_left_out_change_nothing() {
    let off = [
        Reductions { nodes: false, ..Reductions::ALL },
        Reductions { clients: false, ..Reductions::ALL },
        Reductions { lazy: false, ..Reductions::ALL },
    ];
    assert_harmless(&Bounds::exclusion(2, 2), &off);
    assert_harmless(&Bounds::fencing(2, 2), &off);
}

/// Uses only one node and one client, because there are many times more states without these
/// reductions.
#[test]
fn requests_and_clients_that_are_left_out_change_nothing() {
    let off = [
        Reductions { retire: false, ..Reductions::ALL },
        Reductions { dead: false, ..Reductions::ALL },
        Reductions::CAUTIOUS,
        Reductions::NONE,
    ];
    assert_harmless(&Bounds { crashes: 1, ..Bounds::exclusion(1, 1) }, &off);
}

/// Checks that a planted bug is found with and without the `clients` reduction, and that both
/// counterexamples have the same number of steps.
#[test]
fn a_violation_is_found_whatever_is_left_out() {
    let steps = |reductions| {
        let story = violation(Planted::lock(LockBug::NoDriftMargin), reductions);
        assert_eq!(story.invariant, Invariant::Witness);
        story.steps.len()
    };
    assert_eq!(steps(Reductions::ALL), steps(Reductions { clients: false, ..Reductions::ALL }));
}

#[test]
fn a_story_is_told_in_sentences_and_in_events() {
    let reductions = Reductions { dead: false, ..Reductions::ALL };
    let story = violation(Planted::node(NodeBug::ReleaseDoesNotCompare), reductions);
    let text = story.to_string();
    assert!(text.contains("asks for the lock") && text.contains("I1 witness"), "{text}");
    assert!(story.end.contains("believes that it holds the lock"), "{text}");
    let lines = story.history.to_json_lines();
    for event in ["granted", "sent", "executed", "key", "violated"] {
        assert!(lines.contains(&format!(r#""f":"{event}""#)), "{event} is not in\n{lines}");
    }
}

#[test]
fn bounds_that_make_no_model_are_refused() {
    let refused = |bounds: &Bounds| explore(&Shipped, bounds, &Budget::default()).err();
    let pair = Bounds::exclusion(3, 2);
    assert_eq!(refused(&Bounds { nodes: 0, ..pair.clone() }), Some(BoundsError::Size));
    assert_eq!(refused(&Bounds { clients: 0, ..pair.clone() }), Some(BoundsError::Size));
    assert_eq!(refused(&Bounds { clients: 9, ..pair.clone() }), Some(BoundsError::Size));
    assert_eq!(refused(&Bounds { tries: [0; 3], ..pair.clone() }), Some(BoundsError::Empty));
    let resource = Bounds { invariants: vec![Invariant::Resource], ..pair.clone() };
    let error = refused(&resource).expect("the model has no resource");
    assert_eq!(error, BoundsError::Invariant(Invariant::Resource));
    assert!(error.to_string().contains("the simulator checks it"), "{error}");
    let fences = Some(Fences { proposals: [u64::MAX; 3], ..Fences::COUNTED });
    assert!(refused(&Bounds { fences, ..pair }).is_some());
}
