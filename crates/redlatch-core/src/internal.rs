//! What Redlatch's other crates need from the core. Any release may change it.

pub use crate::agreement::Agreement;
pub use crate::clock::NodeClock;
#[cfg(feature = "alloc")]
pub use crate::embed::node::Server;
#[cfg(feature = "alloc")]
pub use crate::lease_text::LeaseText;
pub use crate::lock::Lock;
pub use crate::queue::Waiting;
pub use crate::retry::spread_attempts;

/// Exports private modules under their own names. `pub use` cannot export a private module.
macro_rules! export {
    ($($module:ident)+) => {$(
        pub mod $module {
            pub use crate::$module::*;
        }
    )+};
}

export!(connecting inspection lists load names recipes restarts settings silence);
#[cfg(feature = "alloc")]
export!(address resp);

/// All of [`crate::wire`], with the scripts, batches and diagnoses.
pub mod wire {
    pub use crate::wire::call::MISSING_SCRIPT;
    pub use crate::wire::decode::{KeyState, after_replay, node_time};
    pub use crate::wire::diagnosis::{Diagnosis, STALE_CONNECTION};
    pub use crate::wire::encode::encode_declare_fresh;
    pub use crate::wire::keys::{CLIENT_NAME_RETENTION, MARKER, QUARANTINE, slot};
    pub use crate::wire::script::*;
    pub use crate::wire::{
        Answer, Args, Compare, Dialect, Form, Keys, KeysError, ScriptCall, ScriptFailure, Value,
        Wire, WireError, is_denied, is_passing,
    };

    pub mod batch {
        pub use crate::wire::batch::*;
    }
}
