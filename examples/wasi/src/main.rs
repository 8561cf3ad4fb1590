//! A WASI component that takes a lock over wasi:http.
//!
//! `REDIS_1_URL` and `REDIS_1_TOKEN` name the first node, `REDIS_2_URL` and `REDIS_2_TOKEN` the
//! second, and so on.

mod rest;
mod runtime;

use std::env;
use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use redlatch_wasm::{Options, Redlatch};

use crate::rest::Rest;
use crate::runtime::Wasi;

const MAX_NODES: u8 = 9;

fn main() -> ExitCode {
    match wstd::runtime::block_on(report()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn report() -> Result<(), Box<dyn Error>> {
    let redlatch = client()?;
    let options = Options::new(Duration::from_secs(30)).wait(Duration::from_secs(120));

    let report = redlatch.using("report", options, async |lock| {
        let fence = lock.fence().unwrap_or_default();
        println!("begin with fence {fence}");
        wstd::task::sleep(Duration::from_millis(200).into()).await;
        println!("end with fence {fence}");
    });
    Ok(report.await?)
}

fn client() -> Result<Redlatch, Box<dyn Error>> {
    let mut builder = Redlatch::builder().runtime(Wasi::new()).key_prefix("lock:");

    for number in 1..=MAX_NODES {
        let variable = |suffix| {
            let name = format!("REDIS_{number}_{suffix}");
            env::var(&name).map_err(|_| format!("set {name}"))
        };
        let url = variable("URL");
        if url.is_err() && number > 1 {
            continue;
        }

        let node = Rest::new(&url?, &variable("TOKEN")?);
        builder = builder.node(node.map_err(|why| format!("node {number}: {why}"))?);
    }
    Ok(builder.build()?)
}
