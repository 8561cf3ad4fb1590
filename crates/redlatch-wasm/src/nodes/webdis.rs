//! Webdis.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use js_sys::{Array, JSON, Math};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use wasm_bindgen::prelude::*;

use super::http::{Page, Proxy, get, value};
use super::{Node, NodeError, Value};

/// Every byte that Webdis could misread, which would change a key or a script. For example, `/`
/// separates arguments, `?` ends them, `+` is a space, and a final `.txt` selects a format. See
/// `cmd_run`, `decode_uri` and `cmd_select_format` in `src/cmd.c` of Webdis 0.1.23.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');

/// A node behind Webdis 0.1.20 or newer.
///
/// Use it when you run Redis yourself, and your program can only make HTTP requests.
#[derive(Clone, Debug)]
pub struct Webdis {
    proxy: Proxy,
}

impl Webdis {
    /// Creates a node at this address, such as `https://webdis-1.example.com`.
    #[must_use]
    pub fn new(url: impl AsRef<str>) -> Self {
        Self { proxy: Proxy::new(url.as_ref(), "text/plain") }
    }

    /// Sends this header with each request. Its value is a secret: see
    /// [`Upstash::header`](super::Upstash::header).
    #[must_use]
    pub fn header(mut self, name: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.proxy.set_header(name.as_ref(), value.as_ref());
        self
    }

    /// Uses this binding or function instead of the global `fetch`: see
    /// [`Upstash::fetch`](super::Upstash::fetch).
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

    /// Uses HTTP Basic authentication, matching `http_basic_auth` in the `acl` of Webdis.
    ///
    /// ```
    /// use redlatch_wasm::Webdis;
    ///
    /// let node = Webdis::new("https://webdis-1.example.com").login("locker", "secret");
    /// assert!(!format!("{node:?}").contains("secret"));
    /// ```
    #[must_use]
    pub fn login(mut self, user: impl AsRef<str>, password: impl AsRef<str>) -> Self {
        let pair = format!("{}:{}", user.as_ref(), password.as_ref());
        let credentials = BASE64_STANDARD.encode(pair);
        self.proxy.authorization = Some(format!("Basic {credentials}"));
        self.proxy.secrets = vec![credentials, password.as_ref().into()];
        self
    }
}

impl Node for Webdis {
    fn send(
        &self,
        command: Vec<Vec<u8>>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        let proxy = self.proxy.clone();
        async move {
            crate::engine::check().map_err(|why| NodeError::new(why).denied())?;
            let name = command.first().map(|name| String::from_utf8_lossy(name).into_owned());
            let body: Vec<_> =
                command.iter().map(|arg| percent_encode(arg, ESCAPED).to_string()).collect();
            // Give the JSONP callback a random name, which `unwrap` uses to match the response to
            // this request. With a counter, a cached response to another client could have the same
            // name.
            let callback = format!("r{:x}", Math::random().to_bits());
            let path = format!("/?callback={callback}");
            let page = proxy.post(&path, &body.join("/"), timeout).await?;
            let is_from_webdis = page.status == 200 && page.text.trim_end().ends_with(");");
            if !is_from_webdis {
                // Let `json` build the error, which quotes the response body.
                proxy.json(&page)?;
            }
            reply(&proxy, &unwrap(&page, &callback)?, &name.unwrap_or_default())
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

/// Extracts the JSON from `r1({…});`.
///
/// Before 0.1.20, Webdis can deliver the response for an aborted request to the next connection
/// (nicolasff/webdis#212), so a client could mistake another client's grant for its own. The name
/// of the JSONP callback shows which request a response belongs to.
fn unwrap(page: &Page, callback: &str) -> Result<JsValue, NodeError> {
    let inner = page.text.trim_end().strip_suffix(");");
    let inner = inner.and_then(|text| text.strip_prefix(callback)?.strip_prefix('('));
    let inner = inner.ok_or_else(|| NodeError::new("the answer is not to this request"))?;
    JSON::parse(inner).map_err(|_| NodeError::new("the answer is not JSON"))
}

/// Decodes `{"NAME": value}`, where `[true, text]` is a status and `[false, text]` an error.
fn reply(proxy: &Proxy, json: &JsValue, name: &str) -> Result<Value, NodeError> {
    let result = get(json, name);
    let parts = result.dyn_ref::<Array>().map(|parts| (parts.get(0).as_bool(), parts.get(1)));
    match parts {
        Some((Some(true), status)) => value(&status),
        Some((Some(false), error)) => {
            Err(proxy.error(error.as_string().as_deref().unwrap_or("unknown error")))
        }
        Some((None, _)) | None => value(&result),
    }
}
