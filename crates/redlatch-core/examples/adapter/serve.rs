//! Speaks the protocol of `docs/adapters.md` for either driver. It adds no retry, timeout or check,
//! so that the harness judges the driver alone.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redlatch_core::{Cause, Config, Fence, Loss, Quorum, Renewal, Retry, Ttl};
use serde_json::{Value, json};

use crate::driver::{self, Error, Guard, NotAcquired};
use crate::{wait, wait_until_lost};

/// Answers each line of stdin, until the harness sends `quit` or goes away.
pub(crate) fn serve(name: &str) -> Result<(), Error> {
    let mut client = Client::default();
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let result = match request["op"].as_str().unwrap_or_default() {
            "init" => client.init(name, &request),
            "acquire" | "acquire_renewed" => client.acquire(&request),
            "check" => client.check(&request),
            "release" => client.release(&request),
            "quit" => Ok(json!({})),
            _ => Err("this adapter does not know that op".into()),
        };
        let is_ok = result.is_ok();
        let mut reply = result
            .unwrap_or_else(|error| json!({ "error": error.to_string(), "kind": kind(&error) }));
        reply["id"] = request["id"].clone();
        reply["ok"] = json!(is_ok);
        println!("{reply}");
        // After the reply, so that the harness knows the handle before it reads of a loss.
        if let Some(handle) = reply["handle"].as_str() {
            client.report_loss(handle);
        }
        if request["op"] == "quit" {
            break;
        }
    }
    Ok(())
}

#[derive(Default)]
struct Client {
    nodes: Vec<SocketAddr>,
    restart_guard: Option<Ttl>,
    node_timeout: Option<Duration>,
    locks: BTreeMap<String, Arc<Lock>>,
}

struct Lock {
    guard: Guard,
    is_released: AtomicBool,
}

impl Client {
    fn init(&mut self, name: &str, request: &Value) -> Result<Value, Error> {
        let address = |url: &Value| url.as_str()?.strip_prefix("redis://")?.parse().ok();
        let nodes = request["nodes"].as_array().and_then(|urls| urls.iter().map(address).collect());
        self.nodes = nodes.ok_or("this driver takes only URLs of the form redis://IP:PORT")?;
        let options = &request["options"];
        if options["restart_guard"] == true {
            self.restart_guard = Some(Ttl::new(millis(options, "ttl_max_ms")?)?);
        }
        self.node_timeout = millis(options, "node_timeout_ms").ok();
        Ok(json!({ "name": name, "caps": ["check", "fence", "lost_event", "guard", "cleanup"] }))
    }

    fn acquire(&mut self, request: &Value) -> Result<Value, Error> {
        let resource = request["resource"].as_str().ok_or("the request has no resource")?;
        let ttl = Ttl::new(millis(request, "ttl_ms")?)?;
        let mut config = Config::new(Quorum::of(self.nodes.len())?, ttl)?
            .with_retry(Retry::within(millis(request, "wait_ms")?));
        if let Some(node_timeout) = self.node_timeout {
            config = config.with_node_timeout(node_timeout)?;
        }
        if request["op"] == "acquire_renewed" {
            config = config.with_renewal(Renewal::up_to(Duration::from_secs(3_600)));
        }
        let guard = wait(driver::acquire(&self.nodes, resource, config, self.restart_guard))?;
        let handle = format!("h{}", request["id"]);
        let (valid_ms, fence) = (guard.remaining().as_millis(), guard.fence.map(Fence::get));
        self.locks.insert(handle.clone(), Arc::new(Lock { guard, is_released: false.into() }));
        Ok(json!({ "handle": handle, "valid_ms": valid_ms, "fence": fence }))
    }

    fn report_loss(&self, handle: &str) {
        let Some(lock) = self.locks.get(handle).cloned() else { return };
        let event = json!({ "event": "lost", "handle": handle });
        std::thread::spawn(move || {
            wait_until_lost(&lock.guard);
            if !lock.is_released.load(Ordering::SeqCst) {
                println!("{event}");
            }
        });
    }

    fn check(&self, request: &Value) -> Result<Value, Error> {
        let lock = request["handle"].as_str().and_then(|handle| self.locks.get(handle));
        let remaining = lock.map(|lock| lock.guard.remaining()).filter(|left| !left.is_zero());
        Ok(json!({ "valid_ms": remaining.ok_or(Loss::Expired)?.as_millis() }))
    }

    fn release(&mut self, request: &Value) -> Result<Value, Error> {
        let lock = request["handle"].as_str().and_then(|handle| self.locks.remove(handle));
        let lock = lock.ok_or(Loss::Expired)?;
        lock.is_released.store(true, Ordering::SeqCst);
        wait(lock.guard.release());
        Ok(json!({}))
    }
}

fn millis(object: &Value, field: &str) -> Result<Duration, Error> {
    let millis = object[field].as_u64().ok_or_else(|| format!("the request has no {field}"))?;
    Ok(Duration::from_millis(millis))
}

fn kind(error: &Error) -> &'static str {
    match error.downcast_ref::<NotAcquired>().map(|error| error.cause) {
        Some(Cause::Contended { .. }) => "contended",
        Some(Cause::NoQuorum | Cause::Quarantined { .. }) => "unavailable",
        Some(Cause::TooLate | Cause::DeadlineExceeded) => "timeout",
        None if error.is::<Loss>() => "lost",
        Some(Cause::Cancelled) | None => "other",
    }
}
