//! The scenarios of the npm package's `programs/connect-worker.js`, with `Tcp` of edge Rust.
//! `worker.test.js` there runs both.
#![cfg(target_arch = "wasm32")]

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use js_sys::{Date, Promise, Reflect};
use redlatch_wasm::{Builder, Error, Options, Outcome, Redlatch, Tcp, Upstash};
use wasm_bindgen::prelude::*;
use wasm_bindgen_futures::{JsFuture, future_to_promise};

const TTL: Duration = Duration::from_secs(600);

thread_local!(static GLOBAL_CLIENTS: RefCell<HashMap<String, Redlatch>> = RefCell::default());

#[wasm_bindgen]
extern "C" {
    type Input;
    #[wasm_bindgen(method)]
    async fn work(this: &Input) -> JsValue;
    #[wasm_bindgen(js_namespace = scheduler, js_name = wait)]
    fn sleep(ms: u32) -> Promise;
    #[wasm_bindgen(js_namespace = console)]
    fn log(text: &str);
}

/// Returns the result of a scenario, or the text of its error.
#[wasm_bindgen]
pub async fn run(input: JsValue) -> JsValue {
    std::panic::set_hook(Box::new(|panic| log(&panic.to_string())));
    scenario(input.unchecked_ref()).await.unwrap_or_else(|error| error.to_string().into())
}

async fn scenario(input: &Input) -> Result<JsValue, Error> {
    let redlatch = client(input)?;
    let name = &*text(input, "name");
    let options = options(duration(input, "ttl").unwrap_or(TTL), &get(input, "options"));

    match &*text(input, "scenario") {
        "once" => {
            let work = async |_| Ok::<_, Error>(input.work().await);
            Ok(match redlatch.run_once(name, 1, options, work).await? {
                Outcome::Ran(_) => "ran".into(),
                Outcome::DoneElsewhere => "done".into(),
                Outcome::RunningElsewhere => "running".into(),
            })
        }
        "afterJob" => {
            redlatch.once(name, 1, options, async |_| Ok::<_, Error>(())).await?;
            Ok(input.work().await)
        }
        "permit" => redlatch.semaphore(name, 2)?.using(options, async |_| input.work().await).await,
        "steps" => {
            let guard = redlatch.acquire(name, options).await?;
            input.work().await;
            guard.check().await?;
            input.work().await;
            guard.extend().await?;
            input.work().await;
            guard.release().await.map(|()| "done".into())
        }
        "computation" => {
            let guard = redlatch.acquire(name, options).await?;
            input.work().await;
            compute(get(input, "computeFor").as_f64().unwrap_or_default());
            match guard.check().await {
                Err(Error::Lost { .. }) => Ok("lost".into()),
                checked => checked.map(|_| "held".into()),
            }
        }
        "steady" => {
            let patient = self::options(TTL, &get(input, "call"));
            redlatch.using(name, patient, async |_| {}).await?;
            let mut calls = Vec::new();
            for count in [30, 10] {
                input.work().await;
                for _ in 0..count {
                    let (redlatch, options) = (redlatch.clone(), options.clone());
                    let name = format!("{name}-{}", calls.len());
                    calls.push(JsFuture::from(future_to_promise(async move {
                        Ok(redlatch.using(name, options, async |_| {}).await.is_ok().into())
                    })));
                    drop(JsFuture::from(sleep(50)).await);
                }
            }
            join_all(calls).await;
            Ok(input.work().await)
        }
        "turns" => {
            let turn = || redlatch.using(name, options.clone(), async |_| input.work().await);
            turn().await?;
            input.work().await;
            turn().await
        }
        "jobs" => {
            let job = |run: u32| {
                redlatch.once(name, run, options.clone(), async move |_| {
                    drop(JsFuture::from(sleep(5 * run)).await);
                    Ok::<_, Error>(run)
                })
            };
            let runs = try_join_all((0..20).map(job)).await?;
            Ok(runs.into_iter().map(JsValue::from).collect::<js_sys::Array>().into())
        }
        "twoBindings" => {
            let node = Tcp::new(text(input, "address"))?.binding(get(input, "otherBinding"));
            let other = Redlatch::builder().node(node).key_prefix("other:").build()?;
            let inner = async |_| other.using(name, options.clone(), async |_| "done".into()).await;
            redlatch.using(name, options.clone(), inner).await?
        }
        "beside" => {
            let hasty = options.clone().node_timeout(Duration::from_millis(200));
            let first = redlatch.using(name, options, async |_| {});
            drop(join(first, redlatch.using("beside", hasty, async |_| {})).await);
            Ok(input.work().await)
        }
        "denial" => {
            let result = redlatch.using(name, options, async |_| {}).await;
            Ok(result.is_err_and(|error| error.is_denied()).into())
        }
        "twoClients" => {
            let other = builder(input)?.key_prefix("other:").build()?;
            let inner = async |_| other.using(name, options.clone(), async |_| {}).await;
            redlatch.using(name, options.clone(), inner).await??;
            Ok(input.work().await)
        }
        _ => redlatch.using(name, options, async |_| input.work().await).await,
    }
}

/// Busy-loops for `ms`. The deployed clock stops at the next timer, but `new Date()` shows the real
/// time.
fn compute(ms: f64) {
    drop(sleep(1));
    let end = Date::new_0().get_time() + ms;
    while Date::new_0().get_time() < end {}
}

fn client(input: &Input) -> Result<Redlatch, Error> {
    let new = builder(input)?.build()?;
    let Some(name) = get(input, "global").as_string() else { return Ok(new) };
    Ok(GLOBAL_CLIENTS.with_borrow_mut(|clients| clients.entry(name).or_insert(new).clone()))
}

fn builder(input: &Input) -> Result<Builder, Error> {
    let mut builder = Redlatch::builder().cloudflare_wait_until();
    for (index, url) in text(input, "address").split(',').enumerate() {
        let binding = get(&get(input, "bindings"), &index.to_string());
        builder = match url.strip_prefix("http://:").and_then(|rest| rest.split_once('@')) {
            Some((token, host)) => builder.node(Upstash::new(format!("http://{host}"), token)),
            None if binding.is_undefined() => builder.node(Tcp::new(url)?),
            None => builder.node(Tcp::new(url)?.binding(binding)),
        };
    }
    if get(&get(input, "options"), "plain").is_truthy() {
        builder = builder.plain();
    }

    let is_in_background = get(&get(input, "options"), "releaseInBackground").is_truthy();
    Ok(if is_in_background { builder.release_in_background() } else { builder })
}

fn options(ttl: Duration, given: &JsValue) -> Options {
    let mut options = Options::new(ttl);
    if let Some(wait) = duration(given, "wait") {
        options = options.wait(wait);
    }
    if let Some(timeout) = duration(given, "nodeTimeout") {
        options = options.node_timeout(timeout);
    }

    let delays = get(given, "retryDelay");
    match duration(&delays, "0").zip(duration(&delays, "1")) {
        Some((min, max)) => options.retry_delay(min, max),
        None => options,
    }
}

fn duration(object: &JsValue, key: &str) -> Option<Duration> {
    get(object, key).as_f64().map(|ms| Duration::from_secs_f64(ms / 1e3))
}

fn text(object: &JsValue, key: &str) -> String {
    get(object, key).as_string().unwrap_or_default()
}

fn get(object: &JsValue, key: &str) -> JsValue {
    Reflect::get(object, &key.into()).unwrap_or_default()
}
