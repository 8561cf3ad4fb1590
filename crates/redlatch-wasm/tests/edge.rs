//! The edge driver in JavaScript engines, with `fetch` replaced: `just test-edge`.
#![cfg(target_arch = "wasm32")]
#![expect(clippy::unwrap_used, reason = "also outside of the test functions")]

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use js_sys::{Array, JSON, Object, Promise, Reflect};
use redlatch_node::{Node as Server, Value as Reply, no_listener};
use redlatch_wasm::{Error, Loss, Node, NodeError, Redlatch, Upstash, Value, Webdis};
use wasm_bindgen::prelude::*;
use wasm_bindgen_test::wasm_bindgen_test;

const SECOND: Duration = Duration::from_secs(1);

/// Replaces the `fetch` of the engine until it is dropped. A request gets a status and a text.
struct Fetch {
    original: JsValue,
    /// The address and the body of each request so far.
    requests: Rc<RefCell<Vec<(String, String)>>>,
    _answer: Closure<dyn FnMut(String, JsValue) -> Promise>,
}

impl Fetch {
    fn with(mut answer: impl FnMut(&str, &str) -> (u16, String) + 'static) -> Self {
        let requests = Rc::new(RefCell::new(Vec::new()));
        let seen = requests.clone();
        let answer =
            Closure::<dyn FnMut(String, JsValue) -> Promise>::new(move |url: String, init| {
                let body = Reflect::get(&init, &"body".into()).unwrap().as_string().unwrap();
                let (status, text) = answer(&url, &body);
                seen.borrow_mut().push((url, body));
                let response = Object::new();
                let text = js_sys::Function::new_no_args(&format!(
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

/// A Redis server in memory for each address, behind a proxy that speaks as Upstash does.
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
            // After a 403 for a hash, the text may still be allowed.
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
        // The second answer is that to the first request, which another client made.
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
