//! The first Worker of docs/edge-rust.md.

use redlatch_wasm::{Redlatch, Tcp};
use std::error::Error;
use std::time::Duration;
use worker::{Context, Env, Request, Response, event};

#[event(fetch)]
async fn fetch(_: Request, env: Env, _: Context) -> Result<Response, Box<dyn Error>> {
    let node = Tcp::new(env.var("REDIS_URL")?.to_string())?;
    let redlatch = Redlatch::builder().node(node).key_prefix("lock:").build()?;

    let ttl = Duration::from_secs(30);
    match redlatch.using("nightly-report", ttl, async |lock| lock.fence()).await {
        Ok(fence) => Ok(Response::ok(format!("fence {}", fence.ok_or("fences are off")?))?),
        Err(error) if error.is_contended() => Ok(Response::error("busy", 409)?),
        Err(error) => Err(error.into()),
    }
}
