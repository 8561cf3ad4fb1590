//! A proptest strategy for random plans with several concurrent faults.
//!
//! ```
//! use proptest::prelude::*;
//! use redlatch_harness::live::node::Processes;
//! use redlatch_harness::live::random::Subject;
//!
//! fn my_client_survives_faults() {
//!     let subject = Subject::new(Processes::new(), 5, ["python3", "my_lock.py"]).unwrap();
//!
//!     subject.check_all_scenarios(1).unwrap();
//!
//!     let config = ProptestConfig { max_shrink_time: 60_000, ..ProptestConfig::with_cases(5) };
//!     proptest!(config, |(plan in subject.plans())| {
//!         subject.check(&plan)?;
//!     });
//! }
//! ```

mod candidates;
mod plans;
mod subject;

pub use self::plans::Plans;
pub(crate) use self::plans::plans;
pub use self::subject::Subject;
