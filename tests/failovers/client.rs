//! The Rust client of the table of failovers. `clients.js` describes its arguments and its lines.

use std::time::Duration;
use std::{env, fs, io};

use redlatch::{Credentials, Error, Options, Redlatch};
use serde_json::Value;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings: Value = serde_json::from_str(&env::args().nth(1).ok_or("no settings")?)?;
    let text = |name: &str| settings[name].as_str().unwrap_or_default().to_owned();
    let time = |name: &str| settings[name].as_u64().map(Duration::from_millis);

    let file = text("passwordFile");
    let password =
        move |_: &str| std::future::ready(fs::read_to_string(&file).map(Credentials::password));
    let mut builder = Redlatch::builder().node(text("url")).credentials(password);
    if let Some(max_ttl) = time("restartGuard") {
        builder = builder.restart_guard(max_ttl);
    }
    let redlatch = builder.build()?;

    let ttl = time("ttl").ok_or("no ttl")?;
    let renewed = Options::new(ttl).wait(ttl).renew_up_to(Duration::MAX);
    let held = redlatch.acquire(text("held"), renewed).await?;
    let names = settings["load"].as_array().into_iter().flatten().filter_map(Value::as_str);
    for name in names {
        tokio::spawn(keep_locking(redlatch.clone(), name.to_owned()));
    }
    println!("held");

    // The runtime has its own thread, so this one may block.
    for name in io::stdin().lines() {
        match lock(&redlatch, &name?).await {
            Ok(fence) => println!("fence {fence}"),
            Err(error) => println!("failed {error}"),
        }
    }
    match held.release().await {
        Err(error @ Error::Lost { .. }) => Err(error.into()),
        Ok(()) | Err(_) => Ok(()),
    }
}

async fn keep_locking(redlatch: Redlatch, name: String) {
    loop {
        drop(lock(&redlatch, &name).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Takes a lock for a moment, and returns its fence.
async fn lock(redlatch: &Redlatch, name: &str) -> Result<u64, Error> {
    let options = Options::new(Duration::from_secs(5)).wait(Duration::from_secs(1));
    let result = redlatch.using(name, options, async |lock| lock.fence().unwrap_or(0)).await;
    if let Err(error) = &result
        && error.is_denied()
    {
        eprintln!("denied: {error}");
    }
    result
}
