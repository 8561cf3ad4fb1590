//! The REST interface of Upstash.

use std::cell::RefCell;
use std::fmt;
use std::format;
use std::future::Future;
use std::rc::Rc;
use std::string::{String, ToString};
use std::time::Duration;
use std::vec::Vec;

use futures_channel::oneshot;
use js_sys::{Array, JSON, JsString, Promise};
use redlatch_core::wire::ScriptCall;
use redlatch_types::{Error, InvalidInput};
use sha1_smol::Sha1;
use wasm_bindgen::JsValue;
use wasm_bindgen_futures::{JsFuture, spawn_local};

use super::http::{Proxy, get, value};
use super::{Node, NodeError, Value};

/// A node behind the REST interface of Upstash, or a proxy that speaks as it does.
#[derive(Clone)]
pub struct Upstash {
    proxy: Proxy,
    /// Without this first line of a script, Upstash locks the whole database while it runs. Redis
    /// rejects the line.
    locks_keys_only: bool,
    batches: Option<Rc<Batches>>,
}

/// The commands of a batch have lock tokens.
impl fmt::Debug for Upstash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upstash").field("proxy", &self.proxy).finish_non_exhaustive()
    }
}

/// Commands that wait for the next request.
type Batches = RefCell<Vec<Item>>;

struct Item {
    command: Vec<Vec<u8>>,
    timeout: Duration,
    sender: oneshot::Sender<Result<Value, NodeError>>,
}

const LOCK_KEYS_ONLY: &[u8] = b"#!lua flags=allow-key-locking\n";

impl Upstash {
    /// Creates a node at this address, such as `https://eu1-lock-1.upstash.io`, with a REST token
    /// that may write.
    #[must_use]
    pub fn new(url: impl AsRef<str>, token: impl AsRef<str>) -> Self {
        let authorization = format!("Bearer {}", token.as_ref());
        let proxy = Proxy::new(url.as_ref(), Some(authorization), "application/json");
        let locks_keys_only = proxy.host().ends_with(".upstash.io");
        Self { proxy, locks_keys_only, batches: None }
    }

    /// Creates a node of the variables that Upstash sets, `UPSTASH_REDIS_REST_URL` and
    /// `UPSTASH_REDIS_REST_TOKEN`, or else of those of Vercel, `KV_REST_API_URL` and
    /// `KV_REST_API_TOKEN`. In a Worker: `Upstash::from_env(|name| env.var(name).ok())`.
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

    /// Sends credentials over plain HTTP without a warning, although everybody on the way can read
    /// them.
    #[must_use]
    pub const fn insecure(mut self) -> Self {
        self.proxy.is_insecure = true;
        self
    }

    /// Sends commands that are given at one moment, by several locks, as one `/pipeline` request.
    #[must_use]
    pub fn batched(self) -> Self {
        Self { batches: Some(Rc::default()), ..self }
    }

    async fn ask(self, command: Vec<Vec<u8>>, timeout: Duration) -> Result<Value, NodeError> {
        let command = list(&command)?;
        let body = stringify(&command)?;
        let page = self.proxy.post("", &body, timeout).await?;
        result(&page.json(error)?)
    }

    /// Puts the command into the next batch. The first one of a batch sends it when the current
    /// task has ended.
    async fn ask_in_batch(
        self,
        batches: Rc<Batches>,
        command: Vec<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        let (sender, answer) = oneshot::channel();
        let is_first = batches.borrow().is_empty();
        batches.borrow_mut().push(Item { command, timeout, sender });
        if is_first {
            spawn_local(async move {
                // It is never rejected.
                drop(JsFuture::from(Promise::resolve(&JsValue::NULL)).await);
                self.send_batch(batches.take()).await;
            });
        }
        answer.await.unwrap_or_else(|_| Err(NodeError::new("the batch was not sent")))
    }

    async fn send_batch(&self, batch: Vec<Item>) {
        let post = async {
            let commands = Array::new();
            for Item { command, .. } in &batch {
                let command = list(command)?;
                commands.push(&command);
            }
            let timeout = batch.iter().map(|item| item.timeout).max().unwrap_or_default();
            let page = self.proxy.post("/pipeline", &stringify(&commands)?, timeout).await?;
            let answers = Array::from(&page.json(error)?);
            if answers.length() as usize == batch.len() {
                Ok(answers)
            } else {
                Err(NodeError::new("the answer to a pipeline has another length"))
            }
        };
        let answers = post.await;
        for (index, Item { sender, .. }) in (0..).zip(batch) {
            let answer = answers.as_ref().map_err(NodeError::clone);
            // A caller that is gone needs no answer.
            let _gone = sender.send(answer.and_then(|answers| result(&answers.get(index))));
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
            match this.batches.clone() {
                Some(batches) => this.ask_in_batch(batches, command, timeout).await,
                None => this.ask(command, timeout).await,
            }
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

    fn prefers_hashes(&self) -> bool {
        true
    }

    fn check_settings(&self) -> Result<Option<String>, &'static str> {
        self.proxy.check()
    }
}

/// Puts [`LOCK_KEYS_ONLY`] before the script of a command, or names the hash of that text.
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
    let list = Array::new();
    for arg in command {
        let text = str::from_utf8(arg);
        let text = text.map_err(|_| NodeError::new("the name of the resource is not UTF-8"))?;
        list.push(&JsString::from(text));
    }
    Ok(list)
}

fn stringify(json: &JsValue) -> Result<String, NodeError> {
    let text = JSON::stringify(json).map_err(|_| NodeError::new("the command is not JSON"))?;
    Ok(String::from(text))
}

fn error(json: &JsValue) -> Option<String> {
    get(json, "error").as_string()
}

/// What is in `{"result": …}`. Members that we do not know do not matter.
fn result(json: &JsValue) -> Result<Value, NodeError> {
    match error(json) {
        Some(error) => Err(NodeError::new(error)),
        None => value(&get(json, "result")),
    }
}
