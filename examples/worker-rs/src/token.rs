//! An access token whose refresh token may be used only once. Many requests find it expired at the
//! same time: one refreshes it, and the others wait for the result.

use std::time::Duration;

use redlatch_wasm::{Options, Outcome, Redlatch};
use serde::{Deserialize, Serialize};
use worker::js_sys::encode_uri_component;
use worker::{Date, Fetch, Method, Request, RequestInit, Response};

use crate::Failure;
use crate::store::Store;

/// How long the nodes remember a refresh.
const KEEP: Duration = Duration::from_secs(600);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Account {
    pub(crate) version: u64,
    pub(crate) access_token: String,
    refresh_token: Option<String>,
    /// In ms since 1970.
    expires_at: u64,
}

#[derive(Deserialize)]
struct Tokens {
    access_token: String,
    refresh_token: String,
    expires_in: u64,
}

/// Returns the account with a valid access token, or `None` if the user has to log in.
pub(crate) async fn valid_account(
    redlatch: &Redlatch,
    store: &Store,
    key: &str,
    token_url: &str,
) -> Result<Option<Account>, Failure> {
    let seen: Account = store.read(key, None).await?;
    if seen.expires_at > Date::now().as_millis() {
        return Ok(Some(seen));
    }
    let job = format!("refresh:{key}");
    let options =
        Options::new(KEEP).wait(Duration::from_secs(10)).recover_after(Duration::from_secs(30));
    let refresh = redlatch.run_once(&job, seen.version, options, async |lock| {
        let account: Account = store.read(key, lock.fence()).await?;
        let (Some(token), true) = (&account.refresh_token, account.version == seen.version) else {
            return Ok(());
        };
        // From here on the token may be used, so no other request must find it.
        store.write(key, &Account { refresh_token: None, ..account.clone() }, &lock).await?;
        let mut response = post(token_url, token).await?;
        let status = response.status_code();
        // Only this status says that the token was not used. The error lets another request try.
        if status == 429 {
            store.write(key, &account, &lock).await?;
        }
        if status != 200 {
            return Err(format!("the token server answered {status}").into());
        }
        store.write(key, &account.next(response.json().await?), &lock).await
    });
    let is_running = matches!(refresh.await?, Outcome::RunningElsewhere);
    let account: Account = store.read(key, None).await?;
    if account.version > seen.version {
        return Ok(Some(account));
    }
    if is_running { Err("the refresh takes long; try again".into()) } else { Ok(None) }
}

impl Account {
    fn next(&self, tokens: Tokens) -> Self {
        Self {
            version: self.version + 1,
            access_token: tokens.access_token,
            refresh_token: Some(tokens.refresh_token),
            expires_at: Date::now().as_millis() + 1_000 * tokens.expires_in,
        }
    }
}

async fn post(url: &str, token: &str) -> worker::Result<Response> {
    let body = format!("grant_type=refresh_token&refresh_token={}", encode_uri_component(token));
    let mut init = RequestInit::new();
    init.with_method(Method::Post).with_body(Some(body.into()));
    init.headers.set("content-type", "application/x-www-form-urlencoded")?;
    Fetch::Request(Request::new_with_init(url, &init)?).send().await
}
