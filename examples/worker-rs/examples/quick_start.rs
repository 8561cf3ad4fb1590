//! The first Worker of docs/edge-rust.md.

use redlatch_wasm::{Redlatch, Tcp};
use std::time::Duration;
use worker::{Context, Env, Request, Response, Result, event};

#[event(fetch)]
async fn fetch(_request: Request, env: Env, context: Context) -> Result<Response> {
    let node = Tcp::new(env.var("REDIS_URL")?.to_string()).map_err(|error| error.to_string())?;
    let builder = Redlatch::builder()
        .node(node)
        .key_prefix("lock:")
        .wait_until(move |work| context.wait_until(work));
    let redlatch = builder.build().map_err(|error| error.to_string())?;

    let ttl = Duration::from_secs(30);
    match redlatch.using("nightly-report", ttl, async |lock| lock.fence()).await {
        Ok(fence) => Response::ok(format!("fence {fence:?}")),
        Err(error) if error.is_contended() => Response::error("busy", 409),
        Err(error) => Response::error(error.to_string(), 503),
    }
}
