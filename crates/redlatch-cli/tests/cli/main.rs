//! End-to-end tests of the `redlatch` binary against real servers.

mod cron;
mod docs;
mod doctor;
mod ending;
mod exclusion;
mod family;
mod generated;
mod lease;
mod run;
mod secrets;
mod service;
mod settings;
mod signals;
mod status;
mod support;
mod terminal;
mod usage;
mod uses;
