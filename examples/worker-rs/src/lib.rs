//! A Cloudflare Worker with two uses of a lock.
//!
//! - `POST /call` needs an access token. If that has expired, one request refreshes it.
//! - `POST /count/NAME` reads a number, adds one, and writes it back.

mod store;
mod token;

use std::time::Duration;

use redlatch_wasm::{Builder, Redlatch, Upstash};
use worker::{Context, Date, Env, Method, Request, Response, Result, event};

use crate::store::Store;

type Failure = Box<dyn std::error::Error>;

#[event(fetch)]
async fn fetch(request: Request, env: Env, _: Context) -> Result<Response> {
    let databases = databases(&env)?;
    let store = Store(databases[0].clone());
    let redlatch = databases
        .into_iter()
        .fold(Redlatch::builder(), Builder::node)
        .key_prefix("lock:")
        .build()
        .map_err(|error| error.to_string())?;

    let path = request.path();
    match (request.method(), &*path, path.strip_prefix("/count/")) {
        (Method::Post, "/call", _) => call(&redlatch, &store, &env).await,
        (Method::Post, _, Some(name)) => count(&redlatch, &store, name).await,
        _ => Response::error("POST /call, or POST /count/NAME", 404),
    }
}

async fn call(redlatch: &Redlatch, store: &Store, env: &Env) -> Result<Response> {
    let token_url = env.var("TOKEN_URL")?.to_string();
    match token::valid_account(redlatch, store, "account:demo", &token_url).await {
        // Call the API with `account.access_token` here.
        Ok(Some(account)) => Response::from_json(
            &serde_json::json!({ "version": account.version, "answered": Date::now().as_millis() }),
        ),
        Ok(None) => Response::error("the token was not refreshed; log in again", 401),
        Err(error) => Response::error(error.to_string(), 503),
    }
}

/// Without a lock, two requests can read the same number, and only one of them counts.
async fn count(redlatch: &Redlatch, store: &Store, name: &str) -> Result<Response> {
    let key = format!("count:{name}");
    let count = redlatch
        .using(name, Duration::from_secs(10), async |lock| {
            let count = store.read::<u64>(&key, lock.fence()).await? + 1;
            store.write(&key, &count, &lock).await?;
            Ok::<_, Failure>(count)
        })
        .await;
    match count {
        Ok(Ok(count)) => Response::ok(count.to_string()),
        Ok(Err(error)) => Response::error(format!("the counter: {error}"), 503),
        Err(error) if error.is_contended() => Response::error(error.to_string(), 409),
        Err(error) => Response::error(error.to_string(), 503),
    }
}

/// Three databases that do not depend on each other: most of them must grant the lock.
fn databases(env: &Env) -> Result<Vec<Upstash>> {
    let database = |number| {
        let url = env.var(&format!("REDIS_{number}_URL"))?.to_string();
        let token = env.secret(&format!("REDIS_{number}_TOKEN"))?.to_string();
        Ok(Upstash::new(url, token))
    };
    (1..=3).map(database).collect()
}
