//! The artefacts of a run: a timeline for people, a report for CI, and the files for a replay.
//!
//! A [`Case`] holds a run's scenario, replay command, history and violation. `write` (feature
//! `junit`) saves it to one folder:
//!
//! | file | contents |
//! | --- | --- |
//! | `timeline.html` | a picture of the run and every step in words; loads nothing from elsewhere |
//! | `replay.txt` | the command that reproduces the run |
//! | `plan.json` | the plan, if there was one |
//! | `history.jsonl` | all events, one JSON object per line |
//! | `junit.xml` | the failure as CI systems read it, with the other files attached |
//!
//! ```
//! use redlatch_simulator::check::Invariants;
//! use redlatch_simulator::plan::{Plan, Profile};
//! use redlatch_simulator::report::{self, Case};
//! use redlatch_simulator::sim::{Shipped, replay};
//!
//! let plan = Plan::calm(7, Profile::Synchronous);
//! let (_, history) = replay(&plan, &Shipped, Invariants::ALL)?;
//! let case = Case::of_run(&plan, &history, "sim", "redlatch-harness replay --seed 7");
//! std::fs::write(std::env::temp_dir().join("timeline.html"), report::timeline_html(&case))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This module only writes data. The JavaScript in `page/`, which needs no build step, renders it:
//! `history.mjs` reads the events, `timeline.mjs` draws them as SVG, and `page.mjs` builds the page
//! around the picture.

mod case;
mod excerpt;
#[cfg(feature = "junit")]
mod files;
#[cfg(feature = "junit")]
mod junit;
mod page;

pub use case::{Axis, Case, Effect, Fault, STEP, Shape};
#[cfg(feature = "junit")]
pub use files::{Files, write};
#[cfg(feature = "junit")]
pub use junit::{CaseResult, Outcome, Suite, junit};
pub use page::MAX_PAGE_BYTES;

/// Returns the timeline of a case as one self-contained HTML page. If the history is long, the page
/// drops events to fit into [`MAX_PAGE_BYTES`]. It keeps the events around the violation, or else
/// the part with the most faults.
#[must_use]
pub fn timeline_html(case: &Case) -> String {
    page::html(case)
}

/// Returns the timeline's data as JSON, for your own page that calls `show` or `draw` in `page/`.
#[must_use]
#[doc(hidden)]
pub fn timeline_json(case: &Case) -> String {
    page::json(case, MAX_PAGE_BYTES)
}
