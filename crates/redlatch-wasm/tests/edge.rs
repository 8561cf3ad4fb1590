//! The edge driver in JavaScript engines: `just test-edge` and `just test-edge-browser`.
#![cfg(target_arch = "wasm32")]
#![expect(clippy::unwrap_used, reason = "also outside of the test functions")]

use std::cell::RefCell;
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::time::Duration;

use js_sys::{Array, Function, JSON, Object, Promise, Reflect};
use redlatch_node::{Node as Server, Value as Reply, no_listener};
use redlatch_wasm::{Error, Loss, Node, NodeError, Redlatch, Upstash, Value, Webdis};
use wasm_bindgen::prelude::*;
use wasm_bindgen_futures::JsFuture;
use wasm_bindgen_test::wasm_bindgen_test;

const SECOND: Duration = Duration::from_secs(1);

/// Replaces the engine's `fetch` until it is dropped. Each response has a status and a body.
struct Fetch {
    original: JsValue,
    /// The address and the body of each request so far.
    requests: Rc<RefCell<Vec<(String, String)>>>,
    _answer: Closure<dyn FnMut(String, JsValue) -> Promise>,
}

impl Fetch {
    fn with(answer: impl FnMut(&str, &str) -> (u16, String) + 'static) -> Self {
        let requests = Rc::new(RefCell::new(Vec::new()));
        let mut state = AssertUnwindSafe((answer, requests.clone()));
        let answer =
            Closure::<dyn FnMut(String, JsValue) -> Promise>::new(move |url: String, init| {
                let (answer, seen) = &mut *state;
                let body = Reflect::get(&init, &"body".into()).unwrap().as_string().unwrap();
                let (status, text) = answer(&url, &body);
                seen.borrow_mut().push((url, body));
                let response = Object::new();
                let text = Function::new_no_args(&format!(
                    "return Promise.resolve({})",
                    JSON::stringify(&text.into()).unwrap()
                ));
                Reflect::set(&response, &"status".into(), &status.into()).unwrap();
                Reflect::set(&response, &"text".into(), &text).unwrap();
                Promise::resolve(&JsValue::from(response))
            });
        let global = js_sys::global();
        let original = Reflect::get(&global, &"fetch".into()).unwrap();
        Reflect::set(&global, &"fetch".into(), answer.as_ref()).unwrap();
        Self { original, requests, _answer: answer }
    }
}

impl Drop for Fetch {
    fn drop(&mut self) {
        Reflect::set(&js_sys::global(), &"fetch".into(), &self.original).unwrap();
    }
}

fn json(reply: &Reply) -> JsValue {
    match reply {
        Reply::Nil => JsValue::NULL,
        Reply::Status(text) => (*text).into(),
        Reply::Int(int) => (*int as f64).into(),
        Reply::Bytes(text) => String::from_utf8_lossy(text).into_owned().into(),
        Reply::Array(items) => items.iter().map(json).collect::<Array>().into(),
        Reply::Error(text) => text.into(),
    }
}

fn arguments(body: &str) -> Vec<String> {
    let command: Array = JSON::parse(body).unwrap().unchecked_into();
    command.iter().map(|arg| arg.as_string().unwrap()).collect()
}

/// Mocks an in-memory Redis server for each address, behind a proxy with Upstash's REST API.
fn upstash_servers() -> Fetch {
    let mut servers: HashMap<String, Server> = HashMap::new();
    Fetch::with(move |url, body| {
        let server = servers.entry(url.to_owned()).or_insert_with(|| Server::new(7));
        let args = arguments(body);
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        let reply = server.execute(js_sys::Date::now() as u64, &args, &mut no_listener);
        let is_error = matches!(reply, Reply::Error(_));
        let (status, key) = if is_error { (400, "error") } else { (200, "result") };
        let answer = Object::new();
        Reflect::set(&answer, &key.into(), &json(&reply)).unwrap();
        (status, JSON::stringify(&answer).unwrap().into())
    })
}

fn client() -> Redlatch {
    let node = |index| Upstash::new(format!("https://redis-{index}.example"), "token");
    Redlatch::new([node(1), node(2), node(3)]).unwrap()
}

#[wasm_bindgen_test]
async fn a_lock_over_http_is_renewed_lost_and_released() {
    let _fetch = upstash_servers();
    let (one, other) = (client(), client());
    let fence = one.using("report", 10 * SECOND, async |lock| lock.fence()).await.unwrap();
    let lock = other.acquire("report", 600 * SECOND).await.unwrap();
    assert!(lock.fence() > fence && lock.check().await.unwrap() > Duration::ZERO);
    let error = one.try_acquire("report", 600 * SECOND).await.unwrap_err();
    assert!(error.to_string().contains("redis-1.example: no, for"), "{error}");
    lock.release().await.unwrap();
    let lock = other.acquire("report", Duration::from_millis(300)).await.unwrap();
    assert_eq!(lock.lost().await, Loss::Expired);
    assert!(matches!(lock.extend().await, Err(Error::Lost { .. })));
    one.acquire("report", 10 * SECOND).await.unwrap().release().await.unwrap();
}

#[wasm_bindgen_test]
async fn commands_of_one_moment_are_one_request() {
    let fetch = Fetch::with(|_, _| (200, r#"[{"result":1},{"error":"ERR no"}]"#.to_owned()));
    let node = Upstash::new("https://redis.example/", "token");
    let ask = |text: &str| node.send(vec![text.into()], SECOND);
    let (one, other) = futures_util::join!(ask("ONE"), ask("OTHER"));
    assert_eq!((one, other), (Ok(Value::Int(1)), Err(NodeError::new("ERR no"))));
    let expected =
        ("https://redis.example/pipeline".to_owned(), r#"[["ONE"],["OTHER"]]"#.to_owned());
    assert_eq!(fetch.requests.take(), [expected]);
}

#[wasm_bindgen_test]
async fn commands_go_alone_without_batches_and_to_a_proxy_that_lacks_pipelines() {
    let new = || Upstash::new("https://redis.example", "token");
    for (node, expected) in [(new(), 1), (new().without_batches(), 0)] {
        let status = |url: &str| if url.ends_with("/pipeline") { 404 } else { 200 };
        let fetch = Fetch::with(move |url, _| (status(url), r#"{"result":1}"#.to_owned()));
        let ask = || node.send(vec!["ONE".into()], 3_600 * SECOND);
        for _ in 0..2 {
            assert_eq!(futures_util::join!(ask(), ask()), (Ok(Value::Int(1)), Ok(Value::Int(1))));
        }
        let requests = fetch.requests.take();
        assert_eq!(requests.iter().filter(|it| status(&it.0) == 404).count(), expected);
    }
}

#[wasm_bindgen_test]
async fn a_node_that_denies_access_says_so_whatever_the_status_is() {
    for (status, answer, reason) in [
        (400, r#"{"error":"NOPERM no permission"}"#, "HTTP 400: NOPERM no permission"),
        (401, r#"{"error":"Unauthorized"}"#, "HTTP 401: Unauthorized"),
        (403, "", "HTTP 403"),
        (400, r#"{"error":"ERR max requests limit exceeded."}"#, "max requests limit exceeded"),
    ] {
        let mut requests = 0;
        let _fetch = Fetch::with(move |_, _| {
            requests += 1;
            // Allow twice as many requests for a 403: the client follows a refused `EVALSHA` with
            // `EVAL`, which may still be allowed.
            assert!(requests <= if status == 403 { 12 } else { 6 }, "it is asked again and again");
            (status, answer.to_owned())
        });
        let error = client().acquire("report", 10 * SECOND).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[wasm_bindgen_test]
async fn an_answer_of_webdis_counts_only_for_its_own_request() {
    let mut names = Vec::new();
    let _fetch = Fetch::with(move |url, body| {
        assert_eq!(body, "SET/a%2Eb/%C3%A9");
        let (_, callback) = url.split_once("/?callback=").unwrap();
        // The second response belongs to the first request, which another client made.
        names.push(callback.to_owned());
        let callback = if names.len() == 2 { &names[0] } else { callback };
        (200, format!("{callback}({{\"SET\":[true,\"OK\"]}});\n"))
    });
    let node = || Webdis::new("https://webdis.example");
    let send = async || node().send(vec!["SET".into(), "a.b".into(), "é".into()], SECOND).await;
    assert_eq!(send().await, Ok(Value::Text(b"OK".to_vec())));
    assert_eq!(send().await, Err(NodeError::new("the answer is not to this request")));
    assert_eq!(send().await, Ok(Value::Text(b"OK".to_vec())));
}

#[wasm_bindgen_test]
async fn upstash_gets_the_hash_of_the_text_with_its_line_for_key_locking_and_then_that_text() {
    let fetch = Fetch::with(|_, _| (400, r#"{"error":"NOSCRIPT No matching script"}"#.to_owned()));
    let redlatch = Redlatch::new([Upstash::new("https://one.upstash.io", "token")]).unwrap();
    redlatch.inspect("report").await.unwrap();
    let commands: Vec<_> = fetch.requests.take().iter().map(|it| arguments(&it.1)).collect();
    let (hash, text) = (&commands[0][1], &commands[1][1]);
    assert_eq!([&commands[0][0], &commands[1][0]], ["EVALSHA", "EVAL"]);
    assert!(text.starts_with("#!lua flags=allow-key-locking\n"));
    assert_eq!(*hash, sha1_smol::Sha1::from(text).digest().to_string());
}

#[wasm_bindgen_test]
async fn upstash_without_key_locking_gets_the_scripts_as_they_are() {
    let fetch = Fetch::with(|_, _| (400, r#"{"error":"NOSCRIPT No matching script"}"#.to_owned()));
    let node = Upstash::new("https://one.upstash.io", "token").without_key_locking();
    Redlatch::new([node]).unwrap().inspect("report").await.unwrap();

    let commands: Vec<_> = fetch.requests.take().iter().map(|it| arguments(&it.1)).collect();
    let script = redlatch_core::internal::wire::INSPECT;
    assert_eq!(commands[0][..2], ["EVALSHA", script.sha1]);
    assert_eq!(commands[1][..2], ["EVAL", script.text]);
}

/// A JavaScript value that is `Send` even with the oldest supported wasm-bindgen.
#[derive(Clone)]
struct Js(JsValue);

// SAFETY: these tests have one thread.
unsafe impl Send for Js {}
// SAFETY: likewise.
unsafe impl Sync for Js {}

impl AsRef<JsValue> for Js {
    fn as_ref(&self) -> &JsValue {
        &self.0
    }
}

fn js(expression: &str) -> Js {
    Js(Function::new_no_args(&format!("return {expression}")).call0(&JsValue::NULL).unwrap())
}

/// Returns a `fetch` that responds with the value of this expression, as Upstash or Webdis would.
fn answering(expression: &str) -> String {
    format!(
        "function (url, init) {{
            'use strict';
            const json = JSON.stringify({{ result: {expression}, PING: {expression} }});
            const callback = new URL(url).searchParams.get('callback');
            return new Response(callback ? `${{callback}}(${{json}});` : json);
        }}"
    )
}

async fn ping(node: &impl Node) -> Result<Value, NodeError> {
    node.send(vec!["PING".into()], 600 * SECOND).await
}

fn nodes_with(fetch: &str, name: &str, value: &str) -> (Upstash, Webdis) {
    let url = "https://redis.example";
    let upstash = Upstash::new(url, "token").fetch(js(fetch)).header(name, value);
    let webdis = Webdis::new(url).fetch(js(fetch)).header(name, value).login("me", "token");
    (upstash, webdis)
}

#[wasm_bindgen_test]
async fn an_own_function_or_binding_gets_the_requests_with_the_latest_headers() {
    let global = Fetch::with(|_, _| (500, String::new()));
    let function = answering("`${this?.name} ${new Headers(init.headers).get('x-key')}`");
    let binding = format!("{{ name: 'binding', fetch: {function} }}");

    for (fetch, expected) in [(function, "undefined new"), (binding, "binding new")] {
        let (upstash, webdis) = nodes_with(&fetch, "X-Key", "old");
        let expected = Ok(Value::Text(expected.into()));
        assert_eq!(ping(&upstash.header("x-KEY", "new\n")).await, expected);
        assert_eq!(ping(&webdis.header("x-KEY", "new\n")).await, expected);
    }
    assert_eq!(global.requests.take(), []);
}

#[wasm_bindgen_test]
async fn the_value_of_a_header_is_hidden_and_the_rest_of_an_error_is_not() {
    let _global = Fetch::with(|_, _| (500, String::new()));
    for (value, quoted) in [
        ("a-long-secret", "a-long-secret"),
        ("Bearer a-long-secret\n", "a-long-secret"),
        ("one=a-long-secret; other=2", "a-long-secret"),
        ("contains-the-token", "contains-the-token"),
        ("1", "1"),
    ] {
        for fetch in [
            format!("() => {{ throw new Error('HTTP 401: bad {quoted}') }}"),
            format!("async () => new Response('bad {quoted}', {{ status: 401 }})"),
            format!("async () => Response.json({{ error: 'bad {quoted}' }}, {{ status: 401 }})"),
        ] {
            let (upstash, webdis) = nodes_with(&fetch, "x-key", value);
            let expected = Err(NodeError::new("HTTP 401: bad ***"));
            assert_eq!(ping(&upstash).await, expected, "{fetch}");
            assert_eq!(ping(&webdis).await, expected, "{fetch}");
            assert!(!format!("{upstash:?} {webdis:?}").contains(quoted));
        }
    }
}

#[wasm_bindgen_test]
async fn an_own_fetch_that_returns_no_response_is_an_error() {
    let _global = Fetch::with(|_, _| (500, String::new()));
    for fetch in ["async () => {}", "() => null", "() => 'PONG'"] {
        let error = ping(&nodes_with(fetch, "x-key", "secret").0).await.unwrap_err();
        assert!(error.to_string().contains("must return a `Response`"), "{error}");
    }
}

#[wasm_bindgen_test]
fn a_wrong_header_or_fetch_is_refused_and_plain_http_gets_a_warning() {
    for (fetch, name, value, reason) in [
        ("() => {}", "x-key:", "secret", "the name of"),
        ("() => {}", "", "secret", "the name of"),
        ("() => {}", "x-key", "secret\r\nmore", "the value of"),
        ("() => {}", "x-key", "secret€", "the value of"),
        ("undefined", "x-key", "secret", "must be a function"),
        ("{}", "x-key", "secret", "must be a function"),
    ] {
        let (upstash, webdis) = nodes_with(fetch, name, value);
        for result in [Redlatch::new([upstash]), Redlatch::new([webdis])] {
            let error = result.err().unwrap().to_string();
            assert!(error.contains(reason) && !error.contains("secret"), "{error}");
        }
    }

    let node = Webdis::new("http://webdis.example").header("x-key", "secret");
    assert!(node.check_settings().unwrap().unwrap().contains("plain HTTP"));
    assert_eq!(node.insecure().check_settings(), Ok(None));
}

#[wasm_bindgen_test]
async fn a_login_is_the_base64_of_its_utf8() {
    let _global = Fetch::with(|_, _| (500, String::new()));
    let fetch = js(&answering("init.headers.authorization"));
    for password in ["", "a", "ab", "é€???>>>"] {
        let node = Webdis::new("https://webdis.example").fetch(fetch.clone()).login("me", password);
        let header = js(&format!("'Basic ' + btoa(unescape(encodeURIComponent('me:{password}')))"));
        assert_eq!(ping(&node).await, Ok(Value::Text(header.0.as_string().unwrap().into())));
    }
}

#[wasm_bindgen_test]
async fn ten_checks_beside_a_hung_node_leave_no_request_open() {
    let _fetch = upstash_servers();
    let node = |index| Upstash::new(format!("https://redis-{index}.example"), "token");
    Reflect::set(&js_sys::global(), &"EdgeRuntime".into(), &"test".into()).unwrap();

    for third in [node(3), node(3).without_batches()] {
        let hung = js("{
            signals: [],
            get open() { return this.signals.filter((it) => !it.aborted).length; },
            fetch(url, { signal }) {
                this.signals.push(signal);
                return new Promise((_, reject) => (signal.onabort = reject));
            }
        }");
        let open = || Reflect::get(&hung.0, &"open".into()).unwrap();
        let redlatch = Redlatch::new([node(1), node(2), third.fetch(hung.clone())]).unwrap();
        let lock = redlatch.acquire("report", 600 * SECOND).await.unwrap();

        for _ in 0..10 {
            lock.check().await.unwrap();
        }
        assert_ne!(open(), 0);

        // Wait for the request to be aborted. The client aborts it after two consecutive timers, so
        // use two here as well. If the event loop stalled, a single timer would fire between the
        // client's two timers, before the abort.
        let node_timeout =
            js("new Promise((end) => setTimeout(() => setTimeout(end, 50), 1550))").0;
        wasm_bindgen_futures::JsFuture::from(Promise::from(node_timeout)).await.unwrap();
        assert_eq!(open(), 0);
        lock.release().await.unwrap();
    }
    Reflect::delete_property(&js_sys::global(), &"EdgeRuntime".into()).unwrap();
}

#[wasm_bindgen_test]
async fn a_check_of_several_resources_shares_requests_and_is_not_repeated_on_supabase() {
    let _fetch = upstash_servers();
    let global = js_sys::global();

    for (globals, is_repeated) in [(&["EdgeRuntime"][..], true), (&["EdgeRuntime", "Deno"], false)]
    {
        for &name in globals {
            Reflect::set(&global, &name.into(), &Object::new()).unwrap();
        }

        // The proxy forwards the acquire, and never responds to later requests.
        let proxy = js("{
            commands: [],
            get rounds() { return this.commands.slice(1).join(); },
            fetch(url, init) {
                if (this.commands.push(JSON.parse(init.body).length) === 1) return fetch(url, init);
                return new Promise((_, reject) => (init.signal.onabort = reject));
            }
        }");
        let node = Upstash::new("https://redis.example", "token").fetch(proxy.clone());
        let redlatch = Redlatch::new([node]).unwrap();
        let names = [0, 1].map(|index| format!("{{order}}:{is_repeated}:{index}"));
        let lock = redlatch.acquire(names.to_vec(), 3 * SECOND).await.unwrap();

        // A Worker retries the check until the lease has ended.
        assert_eq!(lock.check().await.is_err(), is_repeated);
        let rounds = Reflect::get(&proxy.0, &"rounds".into()).unwrap().as_string().unwrap();
        assert!(rounds.starts_with(if is_repeated { "2,2" } else { "2" }), "{rounds}");

        drop(lock.hand_over());
        for &name in globals {
            Reflect::delete_property(&global, &name.into()).unwrap();
        }
    }
}

#[wasm_bindgen_test]
async fn a_node_that_is_down_gets_one_repetition_and_other_failures_none() {
    for (answer, repetitions) in [
        ("throw new Error('Network connection lost.')", 1),
        ("throw new Error('ProxyError: connection_terminated')", 1),
        ("throw new Error('ProxyError: connection_refused')", 0),
        ("throw new Error('fetch failed', { cause: { code: 'ECONNRESET' } })", 1),
        ("throw new Error('fetch failed', { cause: new Error('Connection reset by peer') })", 1),
        ("throw new Error('connect ECONNREFUSED')", 0),
        ("return new Response('connection reset', { status: 502 })", 0),
    ] {
        let fetch = js(&format!("{{ count: 0, async fetch() {{ this.count++; {answer} }} }}"));
        let node = Webdis::new("https://webdis.example").fetch(fetch.clone());
        let redlatch = Redlatch::new([node]).unwrap();

        for _ in 0..3 {
            redlatch.inspect("down").await.unwrap();
        }
        assert_eq!(Reflect::get(&fetch.0, &"count".into()).unwrap(), 3 + repetitions, "{answer}");
    }
}

/// These tests need the server that `edge.test.mjs` starts.
mod real_webdis {
    use redlatch_wasm::Options;

    use super::*;

    fn setting(name: &str) -> String {
        js(&format!("webdis.{name}")).0.as_string().unwrap()
    }

    fn node() -> Webdis {
        Webdis::new(setting("url"))
    }

    fn options() -> Options {
        Options::new(600 * SECOND).node_timeout(60 * SECOND)
    }

    #[wasm_bindgen_test]
    async fn a_lock_excludes_others_until_it_is_released() {
        let one = Redlatch::new([node().login(setting("user"), setting("password"))]).unwrap();
        let login = js("'Basic ' + btoa(`${webdis.user}:${webdis.password}`)");
        let other = node().header("Authorization", login.0.as_string().unwrap()).fetch(js("fetch"));
        let other = Redlatch::new([other]).unwrap();

        for name in ["report", "a/b?c+d é%20.txt"] {
            let lock = one.acquire(name, options()).await.unwrap();
            assert!(other.try_acquire(name, options()).await.unwrap_err().is_contended());
            lock.extend().await.unwrap();
            assert!(lock.check().await.unwrap() > Duration::ZERO);

            let fence = lock.fence().unwrap();
            lock.release().await.unwrap();
            let next = other.using(name, options(), async |lock| lock.fence()).await.unwrap();
            assert!(next.unwrap() > fence);
        }
    }

    #[wasm_bindgen_test]
    async fn each_command_outlasts_the_loss_of_its_answer() {
        let fetch = js("{
            async fetch(url, init) {
                const response = await fetch(url, init);
                if (!response.ok || init.body === this.lost) return response;

                this.lost = init.body;
                throw new Error('fetch failed', { cause: { code: 'UND_ERR_SOCKET' } });
            }
        }");
        let node = node().login(setting("user"), setting("password")).fetch(fetch);
        let redlatch = Redlatch::new([node]).unwrap();

        for _ in 0..2 {
            let lock = redlatch.try_acquire("cut", options()).await.unwrap();
            lock.extend().await.unwrap();
            lock.release().await.unwrap();
        }
    }

    #[wasm_bindgen_test]
    async fn a_wrong_password_is_refused() {
        let redlatch = Redlatch::new([node().login(setting("user"), "wrong")]).unwrap();
        let error = redlatch.acquire("denied", options()).await.unwrap_err();
        assert!(error.to_string().contains("HTTP 403"), "{error}");
    }
}

/// Replaces a global function with one that throws, until it is dropped.
struct Forbidden(&'static str, JsValue);

impl Forbidden {
    fn new(name: &'static str) -> Self {
        let original = Reflect::get(&js_sys::global(), &name.into()).unwrap();
        let refuse = Function::new_no_args("throw new Error('Disallowed operation')");
        Reflect::set(&js_sys::global(), &name.into(), &refuse).unwrap();
        Self(name, original)
    }
}

impl Drop for Forbidden {
    fn drop(&mut self) {
        Reflect::set(&js_sys::global(), &self.0.into(), &self.1).unwrap();
    }
}

/// A Worker's garbage collector drops the guard of an evicted Durable Object. That happens outside
/// any request, where timers and I/O throw. `Forbidden` imitates this.
#[wasm_bindgen_test]
async fn a_guard_that_is_dropped_outside_a_request_throws_nothing() {
    let _fetch = upstash_servers();
    let guard = client().acquire("report", 600 * SECOND).await.unwrap();

    let forbidden = ["setTimeout", "clearTimeout", "AbortController", "fetch"].map(Forbidden::new);
    drop(guard);
    // Let the release run. It needs only microtasks.
    for _ in 0..100 {
        JsFuture::from(Promise::resolve(&JsValue::NULL)).await.unwrap();
    }
    drop(forbidden);

    client().acquire("other", 600 * SECOND).await.unwrap().release().await.unwrap();
}
