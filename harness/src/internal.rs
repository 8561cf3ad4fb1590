//! For the binaries, tests and benchmarks of this workspace. Any release may change it.

#[cfg(feature = "cli")]
pub use crate::cli::main as cli;
#[cfg(feature = "demo")]
pub use crate::demo::main as demo;
#[cfg(feature = "live")]
pub use crate::live::{
    adapter::check::rules,
    adapter::manifest::{adapters, folder},
    adapter::native::native,
    adapter::process::Adapter,
    adapter::protocol::{Handle, Init, Options},
    campaign::{Job, campaign},
    file::read_text,
    judge::{PIPE, judge},
    network::Network,
    node::{ask::ask, clock::clock_environment, launch::launch},
    observe::{Guard, Seen, Watch},
    pace::PATIENCE,
    record::{Acquire, Content, Demand, End, Extension, Hold, KeyState, Record},
    run::execute::{Setup, run, simulate},
    scale::Scale,
    scenario::{Breaks, SCENARIOS, Scenario, Sizes},
    workspace::{LABEL, Workspace},
};

/// The table of results.
#[cfg(feature = "cli")]
pub mod scorecard {
    pub use crate::live::scorecard::{
        Cell, Column, Scorecard, WRITE_REJECTED, from_json, json, markdown,
    };
}

/// The tests with fixed steps.
#[cfg(feature = "cli")]
pub mod scripted {
    pub use crate::live::scripted::run;
}
