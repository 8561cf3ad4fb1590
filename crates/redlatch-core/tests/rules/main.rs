//! Every rule of the protocol, by name: the tests of R1 to R22, by life cycle, through the public
//! API. The stories in `tests/transcripts` are not repeated here.

mod acquire;
mod config;
mod fence;
mod hold;
mod late;
mod lead;
mod lists;
mod poller;
mod queue;
mod release;
mod repair;
mod retry;
mod session;
mod shared;
mod support;
