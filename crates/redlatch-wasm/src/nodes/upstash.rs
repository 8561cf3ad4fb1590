//! Upstash's REST API.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use js_sys::{Array, JSON, JsString};
use redlatch_core::internal::load::{NO_PIPELINE_STATUSES, PIPELINE_PAUSE};
use redlatch_core::internal::recipes::QUOTA_WORDS;
use redlatch_core::wire::ScriptCall;
use redlatch_types::{Error, InvalidInput};
use sha1_smol::Sha1;
use wasm_bindgen::{JsCast as _, JsValue};

use super::http::{Proxy, get, value};
use super::pipeline::{Pipeline, Results};
use super::{Node, NodeError, Value};
use crate::invocation::{self, PerInvocation, steady};

/// A node behind Upstash's REST API, or behind a compatible proxy.
///
/// Create one for each Upstash database, and pass it to [`Builder::node`](crate::Builder::node).
#[derive(Clone)]
pub struct Upstash {
    proxy: Proxy,
    /// Whether scripts begin with `LOCK_KEYS_ONLY`. Without that line, Upstash locks the whole
    /// database while a script runs, so locks with different names would wait for each other. Redis
    /// rejects the flag. See "Lua Scripts" in `redis/features/key-locking.mdx` of upstash/docs.
    locks_keys_only: bool,
    is_batched: bool,
    pipelines: Rc<PerInvocation<Pipeline>>,
    trip: Rc<Cell<Option<Duration>>>,
    /// After the proxy has refused a pipeline, commands are sent singly until this steady-clock
    /// time.
    no_pipeline_until: Rc<Cell<Duration>>,
}

/// Omits the pipelines, whose commands contain lock tokens.
impl fmt::Debug for Upstash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upstash").field("proxy", &self.proxy).finish_non_exhaustive()
    }
}

const LOCK_KEYS_ONLY: &[u8] = b"#!lua flags=allow-key-locking\n";

impl Upstash {
    /// Creates a node at this address, such as `https://eu1-lock-1.upstash.io`, with a REST token
    /// that has write access.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch_wasm::{Redlatch, Upstash};
    ///
    /// # let token = "secret";
    /// let result = Redlatch::builder()
    ///     .node(Upstash::new("https://lock-1.example.com", token))
    ///     .key_prefix("lock:")
    ///     .build();
    /// assert!(result.is_ok()); // no request is sent before the first lock
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn new(url: impl AsRef<str>, token: impl AsRef<str>) -> Self {
        let mut proxy = Proxy::new(url.as_ref(), "application/json");
        proxy.authorization = Some(format!("Bearer {}", token.as_ref()));
        // Redact the token without its whitespace, word by word. If the token ends in a line break,
        // an error may quote it without that line break, and an exact search would miss it.
        proxy.secrets = token.as_ref().split_whitespace().map(String::from).collect();

        let locks_keys_only = proxy.host().ends_with(".upstash.io");
        Self {
            proxy,
            locks_keys_only,
            is_batched: true,
            pipelines: Rc::new(PerInvocation::new()),
            trip: Rc::default(),
            no_pipeline_until: Rc::default(),
        }
    }

    /// Creates a node from the environment variables that Upstash sets, `UPSTASH_REDIS_REST_URL`
    /// and `UPSTASH_REDIS_REST_TOKEN`, or else from Vercel's `KV_REST_API_URL` and
    /// `KV_REST_API_TOKEN`.
    ///
    /// In a Worker: `Upstash::from_env(|name| env.var(name).ok())`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if neither pair is set.
    pub fn from_env<V: ToString>(variable: impl Fn(&str) -> Option<V>) -> Result<Self, Error> {
        let read = |name: String| Some(variable(&name)?.to_string()).filter(|it| !it.is_empty());
        let node = |prefix| {
            Some(Self::new(read(format!("{prefix}_URL"))?, read(format!("{prefix}_TOKEN"))?))
        };

        let missing = InvalidInput::Options(
            "the environment names no database: set UPSTASH_REDIS_REST_URL and \
             UPSTASH_REDIS_REST_TOKEN, or KV_REST_API_URL and KV_REST_API_TOKEN",
        );
        ["UPSTASH_REDIS_REST", "KV_REST_API"].into_iter().find_map(node).ok_or(missing.into())
    }

    /// Sends this header with each request, such as `CF-Access-Client-Secret` for Cloudflare
    /// Access. It replaces a header of the same name.
    ///
    /// The value is a secret, like the token: errors and `Debug` hide it. Building the client fails
    /// if the name or the value is invalid.
    #[must_use]
    pub fn header(mut self, name: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.proxy.set_header(name.as_ref(), value.as_ref());
        self
    }

    /// Replaces the global `fetch`. Pass a JavaScript function, or an object with the method
    /// `fetch`, such as the binding `env.service("PROXY")?` of a Worker. Building the client fails
    /// for any other value.
    ///
    /// The function receives a URL and options, and must respect `options.signal`. The URL still
    /// identifies the node, so each node needs a different URL.
    #[must_use]
    pub fn fetch(mut self, fetch: impl AsRef<JsValue> + Send + Sync + 'static) -> Self {
        self.proxy.set_fetch(fetch);
        self
    }

    /// Sends credentials over plain HTTP without a warning, although anyone on the network path can
    /// read them. Not needed for `localhost`, `127.0.0.0/8` and `[::1]`.
    #[must_use]
    pub const fn insecure(mut self) -> Self {
        self.proxy.is_insecure = true;
        self
    }

    /// Lets commands that are ready together share a `/pipeline` request. This is the default.
    #[must_use]
    pub fn batched(self) -> Self {
        Self { is_batched: true, ..self }
    }

    /// Sends each command immediately, in a separate request.
    #[must_use]
    pub fn without_batches(self) -> Self {
        Self { is_batched: false, ..self }
    }

    /// Leaves out the flag `allow-key-locking`, so that Upstash locks the whole database while a
    /// script runs.
    ///
    /// Use this if Upstash refuses a command of the scripts under that flag, such as `TIME`, or
    /// refuses releases when the database is full.
    #[must_use]
    pub fn without_key_locking(self) -> Self {
        Self { locks_keys_only: false, ..self }
    }

    async fn post_alone(&self, command: &Array, timeout: Duration) -> Result<Value, NodeError> {
        let page = self.proxy.post("", &stringify(command)?, timeout).await?;
        self.result(&self.proxy.json(&page)?)
    }

    /// Extracts the value from `{"result": …}`, ignoring unknown members.
    fn result(&self, json: &JsValue) -> Result<Value, NodeError> {
        match get(json, "error").as_string() {
            Some(error) => Err(self.proxy.error(&error)),
            None => value(&get(json, "result")),
        }
    }

    async fn post(self, commands: Vec<Array>, timeout: Duration) -> Results {
        if commands.len() > 1 {
            match self.post_pipeline(&commands, timeout).await {
                Ok(Some(replies)) => return replies.iter().map(|it| self.result(&it)).collect(),
                Ok(None) => self.no_pipeline_until.set(steady() + PIPELINE_PAUSE),
                Err(error) => return vec![Err(error); commands.len()],
            }
        }
        join_all(commands.iter().map(|command| self.post_alone(command, timeout))).await
    }

    /// Sends `commands` in one request, and returns an array with the JSON reply to each. Returns
    /// `None` if the proxy does not support pipelines.
    async fn post_pipeline(
        &self,
        commands: &[Array],
        timeout: Duration,
    ) -> Result<Option<Array>, NodeError> {
        let body = stringify(&commands.iter().collect::<Array>())?;
        let page = self.proxy.post("/pipeline", &body, timeout).await?;

        let lacks_pipelines = NO_PIPELINE_STATUSES.contains(&page.status)
            && !QUOTA_WORDS.iter().any(|it| page.text.contains(it));
        if lacks_pipelines {
            return Ok(None);
        }

        match self.proxy.json(&page)?.dyn_into::<Array>() {
            Ok(replies) if replies.length() as usize == commands.len() => Ok(Some(replies)),
            Ok(_) => Err(NodeError::new("the answer to a pipeline has another length")),
            // The body is not an array, so report the error in it, if any. Upstash may refuse a
            // whole pipeline with the single error "temporarily rate-limited" and the status 200
            // (the status is unconfirmed). Each command must get that text, because the core's
            // `wire/diagnosis.rs` recognizes it as a used-up quota, which ends the call. With a
            // generic error, the call would keep retrying and never show the reason.
            Err(json) => self.result(&json).and(Err(NodeError::new("unexpected answer"))),
        }
    }
}

impl Node for Upstash {
    fn send(
        &self,
        mut command: Vec<Vec<u8>>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        if self.locks_keys_only {
            lock_keys_only(&mut command);
        }

        let this = self.clone();
        async move {
            crate::engine::check().map_err(|why| NodeError::new(why).denied())?;
            let command = list(&command)?;
            if !this.is_batched || steady() < this.no_pipeline_until.get() {
                return this.post_alone(&command, timeout).await;
            }

            let pipeline = this.pipelines.clone().current(|| {
                let trip = this.trip.clone();
                let post =
                    move |commands, timeout| Box::pin(this.clone().post(commands, timeout)) as _;
                (invocation::mark(), Pipeline::new(Box::new(post), trip))
            });
            pipeline.send(command, timeout).await
        }
    }

    fn name(&self) -> Option<String> {
        Some(self.proxy.host())
    }

    fn address(&self) -> Option<String> {
        Some(self.proxy.address())
    }

    fn is_http(&self) -> bool {
        true
    }

    fn shares_requests(&self) -> bool {
        self.is_batched
    }

    fn prefers_hashes(&self) -> bool {
        true
    }

    fn check_settings(&self) -> Result<Option<String>, &'static str> {
        self.proxy.check()
    }
}

/// Rewrites a script call so that the script begins with [`LOCK_KEYS_ONLY`]. For `EVAL`, prepends
/// that line to the source. For `EVALSHA`, replaces the SHA with the SHA of the modified source.
fn lock_keys_only(command: &mut [Vec<u8>]) {
    let [name, script, ..] = command else { return };
    if name == b"EVAL" {
        script.splice(..0, LOCK_KEYS_ONLY.iter().copied());
    } else if name == b"EVALSHA"
        && let Some([_, text]) = ScriptCall::TEXT.head(script)
    {
        let digest = Sha1::from([LOCK_KEYS_ONLY, text.as_bytes()].concat()).digest();
        *script = digest.to_string().into_bytes();
    }
}

fn list(command: &[Vec<u8>]) -> Result<Array, NodeError> {
    let texts = command.iter().map(|arg| str::from_utf8(arg).map(JsString::from));
    let list: Result<Array, _> = texts.collect();
    list.map_err(|_| NodeError::new("the name of the resource is not UTF-8"))
}

fn stringify(json: &JsValue) -> Result<String, NodeError> {
    let text = JSON::stringify(json).map_err(|_| NodeError::new("the command is not JSON"))?;
    Ok(String::from(text))
}
