//! A node behind the REST API of Upstash, reached over wasi:http.

use std::error::Error;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use redlatch_wasm::{Node, NodeError, Value};
use serde_json::Value as Json;
use wstd::future::FutureExt as _;
use wstd::http::{Client, Request, StatusCode, Uri};

/// The maximum response size. The replies to a lock's commands are far smaller.
const MAX_ANSWER_BYTES: usize = 64 * 1024;

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Clone)]
pub struct Rest {
    url: Uri,
    /// The host and its port.
    host: String,
    token: String,
}

impl Rest {
    pub fn new(url: &str, token: &str) -> Result<Self, &'static str> {
        const BAD_URL: &str = "the URL must look like https://HOST, without a login or a path";

        let url: Uri = url.trim().parse().map_err(|_| BAD_URL)?;
        let host = url.authority().ok_or(BAD_URL)?.as_str().to_lowercase();
        let is_http = matches!(url.scheme_str(), Some("http" | "https"));
        // Errors name the host, so it must not contain a password.
        if !is_http || host.contains('@') || url.path() != "/" {
            return Err(BAD_URL);
        }

        let token = token.trim().to_owned();
        if token.is_empty() {
            return Err("the token is empty");
        }
        Ok(Self { url, host, token })
    }

    async fn ask(&self, command: &[Vec<u8>]) -> Result<Value, NodeError> {
        let answer = self.post(command).await;
        let (status, body) = answer.map_err(|failure| self.error(&failure.to_string()))?;
        if status == StatusCode::UNAUTHORIZED {
            return Err(NodeError::new("HTTP 401").denied());
        }

        let json: Json = serde_json::from_slice(&body).unwrap_or_default();
        // The client needs the text of Redis' errors, such as `NOSCRIPT`.
        if let Some(error) = json["error"].as_str() {
            return Err(self.error(error));
        }

        let result = json.get("result").filter(|_| status == StatusCode::OK);
        let value = result.and_then(value_of);
        value.ok_or_else(|| NodeError::new(format!("HTTP {status}, without an answer of Redis")))
    }

    async fn post(&self, command: &[Vec<u8>]) -> Result<(StatusCode, Vec<u8>), Failure> {
        let words: Result<Vec<_>, _> = command.iter().map(|word| str::from_utf8(word)).collect();
        let body = serde_json::to_string(&words?)?;
        let request = Request::post(&self.url)
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", "application/json")
            .header("content-length", body.len())
            .body(body)?;

        let response = Client::new().send(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body().into_boxed_body(), MAX_ANSWER_BYTES);
        Ok((status, body.collect().await?.to_bytes().into()))
    }

    /// Hides the token, because a proxy may repeat the request in its error. `NodeError` hides the
    /// tokens of locks.
    fn error(&self, text: &str) -> NodeError {
        NodeError::new(text.replace(&self.token, "***"))
    }
}

impl Node for Rest {
    fn send(
        &self,
        command: Vec<Vec<u8>>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        let node = self.clone();
        async move {
            let answer = node.ask(&command).timeout(wstd::time::Duration::from(timeout)).await;
            answer.unwrap_or_else(|_| Err(NodeError::new("no answer in time")))
        }
    }

    fn name(&self) -> Option<String> {
        Some(self.host.clone())
    }

    fn address(&self) -> Option<String> {
        Some(self.host.clone())
    }

    fn is_http(&self) -> bool {
        true
    }

    fn prefers_hashes(&self) -> bool {
        true
    }
}

/// Converts JSON to a value. Returns `None` for JSON that cannot be the result of a Redis command.
fn value_of(json: &Json) -> Option<Value> {
    match json {
        Json::Null => Some(Value::Nil),
        Json::Number(number) => number.as_i64().map(Value::Int),
        Json::String(text) => Some(Value::Text(text.clone().into_bytes())),
        Json::Array(items) => items.iter().map(value_of).collect::<Option<_>>().map(Value::Array),
        Json::Bool(_) | Json::Object(_) => None,
    }
}
