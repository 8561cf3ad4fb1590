//! A restart without the guard (R23), in the model checker. `worlds` has the random plans.

use redlatch_simulator::internal::RestartModel;
use redlatch_simulator::model::Budget;

#[test]
fn one_restart_among_three_nodes_gives_no_second_holder() {
    for model in RestartModel::ALL {
        let outcome = model.explore(&model.bounds(), &Budget::default()).expect("a model");
        println!("{outcome}");
        if let Some(story) = &outcome.violation {
            panic!("{outcome}\n{story}");
        }
        assert!(outcome.complete && outcome.missing.is_empty(), "{:?}", outcome.missing);
    }
}
