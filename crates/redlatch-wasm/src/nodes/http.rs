//! HTTP requests by `fetch`.

use std::fmt;
use std::format;
use std::string::{String, ToString as _};
use std::time::Duration;

use js_sys::{JSON, Math, Object, Promise, Reflect};
use redlatch_types::Vote;
use wasm_bindgen::prelude::*;
use wasm_bindgen_futures::JsFuture;

use super::{NodeError, Value};

#[wasm_bindgen]
extern "C" {
    #[wasm_bindgen(catch)]
    fn fetch(url: &str, init: &Object) -> Result<Promise, JsValue>;
    #[wasm_bindgen(js_namespace = AbortSignal, js_name = timeout)]
    fn timeout_signal(ms: f64) -> JsValue;

    type Response;
    #[wasm_bindgen(method, getter)]
    fn status(this: &Response) -> u16;
    #[wasm_bindgen(method, catch)]
    fn text(this: &Response) -> Result<Promise, JsValue>;
}

/// The address of a proxy, and how to log in.
#[derive(Clone)]
pub(super) struct Proxy {
    /// Without a slash at the end.
    pub(super) url: String,
    pub(super) authorization: Option<String>,
    pub(super) content_type: &'static str,
    /// Whether the application knows that credentials travel over plain HTTP.
    pub(super) is_insecure: bool,
}

/// Omits the credentials, and the path, which may also be secret.
impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxy").field("host", &self.host()).finish_non_exhaustive()
    }
}

/// An HTTP response of a proxy.
pub(super) struct Page {
    pub(super) status: u16,
    pub(super) text: String,
}

impl Proxy {
    pub(super) fn new(
        url: &str,
        authorization: Option<String>,
        content_type: &'static str,
    ) -> Self {
        let url = url.trim().trim_end_matches('/').to_string();
        Self { url, authorization, content_type, is_insecure: false }
    }

    /// As [`Node::check_settings`](super::Node::check_settings).
    pub(super) fn check(&self) -> Result<Option<String>, &'static str> {
        let scheme = self.url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        match scheme.as_deref() {
            Some("http") if self.authorization.is_some() && !self.is_insecure => Ok(Some(format!(
                "redlatch: credentials for {} are sent over plain HTTP; use https://, or call \
                 `insecure` if everybody on the way may read them",
                self.host()
            ))),
            Some("http" | "https") => Ok(None),
            _ => Err(
                "the URL of a node must begin with https:// or http://; use that of its REST API",
            ),
        }
    }

    /// The host, as the name of the node. A path may be a secret.
    pub(super) fn host(&self) -> String {
        let host = self.url.split_once("://").map_or(&*self.url, |(_, rest)| rest);
        let host = host.split(['/', '?']).next().unwrap_or_default();
        host.rsplit('@').next().unwrap_or_default().to_string()
    }

    /// The host and the path, which may name a database.
    pub(super) fn address(&self) -> String {
        let rest = self.url.split_once("://").map_or(&*self.url, |(_, rest)| rest);
        let path = rest.find('/').map_or("", |slash| &rest[slash..]);
        format!("{}{path}", self.host().to_lowercase())
    }

    /// Posts, follows no redirect, and repeats nothing.
    pub(super) async fn post(
        &self,
        path: &str,
        body: &str,
        timeout: Duration,
    ) -> Result<Page, NodeError> {
        let (init, headers) = (Object::new(), Object::new());
        if let Some(authorization) = &self.authorization {
            set(&headers, "authorization", &authorization.into());
        }
        set(&headers, "content-type", &self.content_type.into());
        set(&init, "method", &"POST".into());
        set(&init, "redirect", &"manual".into());
        set(&init, "headers", &headers);
        set(&init, "body", &body.into());
        // Node throws unless this is an integer of 31 bits.
        let millis = (timeout.as_secs_f64() * 1e3).ceil().min(i32::MAX.into());
        set(&init, "signal", &timeout_signal(millis));
        let mut url = format!("{}{path}", self.url);
        // Next.js caches the answers to POST, too. Older Workers reject the option `cache`.
        // `fetchCache = "force-cache"` overrides `revalidate`, but the fragment is part of the key
        // of its cache, and is not sent.
        if get(&get(&js_sys::global(), "fetch"), "__nextPatched").is_truthy() {
            let next = Object::new();
            set(&next, "revalidate", &0.into());
            set(&init, "next", &next);
            url += &format!("#{:x}", Math::random().to_bits());
        }
        let response = JsFuture::from(fetch(&url, &init).map_err(failure)?).await;
        let response: Response = response.map_err(failure)?.unchecked_into();
        // Always read: an unread body keeps its connection busy.
        let text = JsFuture::from(response.text().map_err(failure)?).await.map_err(failure)?;
        Ok(Page { status: response.status(), text: text.as_string().unwrap_or_default() })
    }
}

impl Page {
    /// The JSON of a page with the status 200. Any other page is an error: that of the node, if the
    /// proxy passes it on.
    pub(super) fn json(
        &self,
        error_of: fn(&JsValue) -> Option<String>,
    ) -> Result<JsValue, NodeError> {
        let json = JSON::parse(&self.text).ok();
        match (self.status, json) {
            (200, Some(json)) => Ok(json),
            (200, None) => Err(NodeError::new("the answer is not JSON")),
            (status, json) => {
                let error = json.as_ref().and_then(error_of);
                Err(refused(status, error.as_deref()))
            }
        }
    }
}

/// The error of a page with another status than 200. If a node has denied access, the status does
/// not matter.
fn refused(status: u16, error: Option<&str>) -> NodeError {
    let text = match error {
        Some(error) => format!("HTTP {status}: {error}"),
        None => format!("HTTP {status}"),
    };
    if status == 403 { NodeError::new(text).denied() } else { NodeError::new(text) }
}

fn set(object: &Object, key: &str, value: &JsValue) {
    // A new object takes every property.
    drop(Reflect::set(object, &key.into(), value));
}

/// Why a request failed. Browsers and Workers say little; Node has the cause in a property.
fn failure(error: JsValue) -> NodeError {
    let text = |error: &JsValue| get(error, "message").as_string().filter(|text| !text.is_empty());
    if get(&error, "name").as_string().as_deref() == Some("TimeoutError") {
        return NodeError::new(Vote::TIMED_OUT);
    }
    let message = text(&error).unwrap_or_else(|| "the request failed".to_string());
    match text(&get(&error, "cause")) {
        Some(cause) => NodeError::new(format!("{message} ({cause})")),
        None => NodeError::new(message),
    }
}

/// A property; `undefined` if the object lacks it.
pub(super) fn get(object: &JsValue, key: &str) -> JsValue {
    Reflect::get(object, &key.into()).unwrap_or(JsValue::UNDEFINED)
}

/// A value of Redis in JSON.
pub(super) fn value(json: &JsValue) -> Result<Value, NodeError> {
    if json.is_null() {
        return Ok(Value::Nil);
    }
    if let Some(text) = json.as_string() {
        return Ok(Value::Text(text.into_bytes()));
    }
    if let Some(int) = json.as_f64().filter(|number| (*number as i64) as f64 == *number) {
        return Ok(Value::Int(int as i64));
    }
    match json.dyn_ref::<js_sys::Array>() {
        Some(items) => {
            items.iter().map(|item| value(&item)).collect::<Result<_, _>>().map(Value::Array)
        }
        None => Err(NodeError::new("the answer has no result")),
    }
}
