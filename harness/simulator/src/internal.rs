//! What Redlatch's other crates and tests need. Any release may change it.

pub use crate::check::observe::Nodes;
pub use crate::clock::Clock;
pub use crate::dice::Dice;
pub use crate::model::explore::explore_shipped;
pub use crate::model::presets::{every_commit, nightly, with_readers};
pub use crate::model::repair::RepairModel;
pub use crate::model::restart::RestartModel;
pub use crate::model::story::STEP;
pub use crate::plan::fault::Tier;
pub use crate::plan::json::{check_version, from_hex, parse_seed, to_hex};
pub use crate::plan::shape::{MAX_FAULTS, Sizes};
#[cfg(feature = "proptest")]
pub use crate::plan::strategy::Shrinker;
#[cfg(feature = "junit")]
pub use crate::report::files::{Files, write_case};
#[cfg(feature = "junit")]
pub use crate::report::junit::{CaseResult, Outcome, Suite, junit};
pub use crate::report::page::{MAX_PAGE_BYTES, timeline_json};
pub use crate::sim::campaign::{Campaign, Report, Verdict};
pub use crate::sim::schedule::Schedule;
pub use crate::sim::world::World;
pub use crate::system::{CoreClient, CoreRequest, Sessions, Shared};

/// Planted bugs, which the harness must find.
#[cfg(feature = "bugs")]
pub mod bugs {
    pub use crate::bugs::*;
}

/// The safety rules that simulated and real runs share.
pub mod judge {
    pub use crate::judge::*;
}
