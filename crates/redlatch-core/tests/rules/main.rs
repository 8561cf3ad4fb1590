//! Tests the protocol's rules, R1 to R23, through the public API. The modules follow the life cycle
//! of a lock. The stories in `tests/transcripts` are not repeated here.

mod acquire;
mod config;
mod fence;
mod hold;
mod jobs;
mod late;
mod lead;
mod lists;
mod load;
mod poller;
mod queue;
mod release;
mod repair;
mod restarts;
mod retry;
mod session;
mod shared;
mod support;
