//! Speaks the protocol of `docs/adapters.md` for any driver. It adds no retry, timeout or check,
//! so that the harness judges the driver alone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redlatch_core::embed::{self, Endpoint};
use redlatch_core::{Cause, Config, Loss, Quorum, Renewal, Retry, Ttl};
use serde_json::{Value, json};

use crate::driver::{Error, Guard};

/// Replies to each line of stdin, until the harness sends `quit` or closes the pipe. `start` also
/// gets the URLs of the nodes. Only a `Guard`'s `fence`, `remaining` and `drop` are used.
pub(crate) fn serve<D>(
    start: impl Fn(Endpoint, Vec<String>) -> D,
    acquire: impl Fn(&D, &str, Config) -> Result<Guard, Error>,
) -> Result<(), Error> {
    let mut adapter = Adapter::default();
    let mut driver = None;

    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let result = match request["op"].as_str().unwrap_or_default() {
            "init" => adapter.init(&request, |it, urls| driver = Some(start(it, urls))),
            "acquire" | "acquire_renewed" => adapter.acquire(&request, |name, config| {
                acquire(driver.as_ref().ok_or("init comes first")?, name, config)
            }),
            "check" => adapter.check(&request),
            "release" => adapter.take(&request).map(|_guard| json!({})),
            "quit" => Ok(json!({})),
            _ => Err("this adapter does not know that op".into()),
        };

        let is_ok = result.is_ok();
        let mut reply = result
            .unwrap_or_else(|error| json!({ "error": error.to_string(), "kind": kind(&error) }));
        reply["id"] = request["id"].clone();
        reply["ok"] = json!(is_ok);
        println!("{reply}");

        // Report losses after the reply, so that the harness already knows the handle.
        if let Some(handle) = reply["handle"].as_str() {
            adapter.report_loss(handle.to_owned());
        }
        if request["op"] == "quit" {
            break;
        }
    }
    Ok(())
}

#[derive(Default)]
struct Adapter {
    nodes: Vec<String>,
    node_timeout: Option<Duration>,
    guards: Guards,
}

/// The guard for each handle.
#[derive(Clone, Default)]
struct Guards {
    by_handle: Arc<Mutex<BTreeMap<String, Guard>>>,
}

impl Guards {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Guard>> {
        self.by_handle.lock().expect("no thread has panicked")
    }

    fn remaining(&self, handle: &str) -> Option<Duration> {
        self.lock().get(handle).map(Guard::remaining)
    }
}

impl Adapter {
    fn init(
        &mut self,
        request: &Value,
        start: impl FnOnce(Endpoint, Vec<String>),
    ) -> Result<Value, Error> {
        self.nodes = serde_json::from_value(request["nodes"].clone())?;
        let options = &request["options"];
        let mut endpoint = Endpoint::new(&self.nodes)?;
        if options["restart_guard"] == true {
            endpoint = endpoint.with_restart_guard(Ttl::new(millis(options, "ttl_max_ms")?)?);
        }

        start(endpoint, self.nodes.clone());
        self.node_timeout = millis(options, "node_timeout_ms").ok();

        let caps = ["check", "fence", "lost_event", "guard", "cleanup"];
        Ok(json!({ "name": env!("CARGO_BIN_NAME"), "caps": caps }))
    }

    fn acquire(
        &self,
        request: &Value,
        acquire: impl Fn(&str, Config) -> Result<Guard, Error>,
    ) -> Result<Value, Error> {
        let resource = request["resource"].as_str().ok_or("the request has no resource")?;
        let ttl = Ttl::new(millis(request, "ttl_ms")?)?;
        let mut config = Config::new(Quorum::of(self.nodes.len())?, ttl)?
            .with_retry(Retry::within(millis(request, "wait_ms")?));
        if let Some(node_timeout) = self.node_timeout {
            config = config.with_node_timeout(node_timeout)?;
        }
        if request["op"] == "acquire_renewed" {
            config = config.with_renewal(Renewal::up_to(Duration::from_hours(1)));
        }

        let guard = acquire(resource, config)?;
        let handle = format!("h{}", request["id"]);
        let valid_ms = guard.remaining().as_millis();
        let fence = guard.fence;
        self.guards.lock().insert(handle.clone(), guard);
        Ok(json!({ "handle": handle, "valid_ms": valid_ms, "fence": fence }))
    }

    fn report_loss(&self, handle: String) {
        let guards = self.guards.clone();
        std::thread::spawn(move || {
            while let Some(left) = guards.remaining(&handle) {
                if left.is_zero() {
                    println!("{}", json!({ "event": "lost", "handle": handle }));
                    return;
                }
                std::thread::park_timeout(left.min(Duration::from_millis(10)));
            }
        });
    }

    fn check(&self, request: &Value) -> Result<Value, Error> {
        let left = request["handle"].as_str().and_then(|handle| self.guards.remaining(handle));
        let left = left.filter(|it| !it.is_zero()).ok_or(Loss::Expired)?;
        Ok(json!({ "valid_ms": left.as_millis() }))
    }

    fn take(&self, request: &Value) -> Result<Guard, Error> {
        let guard = request["handle"].as_str().and_then(|handle| self.guards.lock().remove(handle));
        Ok(guard.ok_or(Loss::Expired)?)
    }
}

fn millis(object: &Value, field: &str) -> Result<Duration, Error> {
    let millis = object[field].as_u64().ok_or_else(|| format!("the request has no {field}"))?;
    Ok(Duration::from_millis(millis))
}

fn kind(error: &Error) -> &'static str {
    match error.downcast_ref::<embed::Error>().and_then(embed::Error::cause) {
        Some(Cause::Contended { .. }) => "contended",
        Some(Cause::NoQuorum | Cause::Quarantined { .. }) => "unavailable",
        Some(Cause::TooLate | Cause::DeadlineExceeded) => "timeout",
        None if error.is::<Loss>() => "lost",
        Some(Cause::Cancelled) | None => "other",
    }
}
