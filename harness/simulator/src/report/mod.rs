//! The timeline of a run: a web page with a picture, and every step in words.
//!
//! A [`Case`] holds a run's scenario, replay command, history and violation.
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
pub(crate) mod files;
#[cfg(feature = "junit")]
pub(crate) mod junit;
pub(crate) mod page;

pub use crate::plan::fault::Effect;
pub use case::{Axis, Case, Fault, Occurrences, Shape};
pub use page::timeline_html;
