//! One Worker with several recipes. It needs the features `axum`, `http` and `queue` of `worker`.

use std::cell::RefCell;
use std::error::Error;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode};
use axum::{Router, routing};
use redlatch_wasm::{Guard, Options, Outcome, Redlatch, Tcp, Webdis};
use tower_service::Service as _;
use worker::send::SendWrapper;
use worker::{
    Context, DurableObject, Env, HttpRequest, MessageBatch, MessageExt as _, ScheduleContext,
    ScheduledEvent, console_error, console_log, durable_object, event, wasm_bindgen,
};

const DAY: Duration = Duration::from_secs(86_400);

thread_local!(static CLIENT: RefCell<Option<Redlatch>> = RefCell::default());

/// Converts an error of Redlatch, for which `worker::Error` has no `From`.
fn to_worker_error(error: impl Error) -> worker::Error {
    worker::Error::RustError(error.to_string())
}

/// Returns a global client. `cloudflare_wait_until` serves whichever request is running.
fn client(env: &Env) -> worker::Result<Redlatch> {
    if let Some(redlatch) = CLIENT.with_borrow(Option::clone) {
        return Ok(redlatch);
    }

    let node = Tcp::new(env.var("REDIS_URL")?.to_string()).map_err(to_worker_error)?;
    let builder = Redlatch::builder().node(node).key_prefix("lock:");
    let redlatch = builder.cloudflare_wait_until().build().map_err(to_worker_error)?;
    CLIENT.set(Some(redlatch.clone()));
    Ok(redlatch)
}

/// A private proxy. `fetch` takes a service binding, the binding of an mTLS certificate, or a
/// JavaScript function. `header` adds a header, as Cloudflare Access needs, and errors hide its
/// value. The URL identifies the node, so each node needs a different one, even behind a binding.
fn private_node(env: &Env) -> worker::Result<Webdis> {
    Ok(Webdis::new("https://webdis.example.com")
        .fetch(env.service("PROXY")?)
        .header("CF-Access-Client-Id", env.secret("ACCESS_ID")?.to_string())
        .header("CF-Access-Client-Secret", env.secret("ACCESS_SECRET")?.to_string()))
}

#[event(fetch)]
async fn fetch(request: HttpRequest, env: Env, _: Context) -> worker::Result<Response<Body>> {
    let redlatch = match request.uri().query() {
        Some("private") => {
            let builder = Redlatch::builder().node(private_node(&env)?);
            builder.cloudflare_wait_until().build().map_err(to_worker_error)?
        }
        _ => client(&env)?,
    };

    let router = Router::new().route("/", routing::post(report));
    Ok(router.with_state(SendWrapper::new(redlatch)).call(request).await?)
}

/// axum needs `Send`, but the client and its futures are not. So the client is in a `SendWrapper`,
/// and the handler is marked.
#[worker::send]
async fn report(State(redlatch): State<SendWrapper<Redlatch>>) -> (StatusCode, String) {
    match redlatch.using("report", Duration::from_secs(30), async |lock| lock.fence()).await {
        Ok(fence) => (StatusCode::OK, format!("fence {fence:?}")),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

/// For cron and queues. A boxed error holds both ours and a `worker::Error`.
async fn run_job(env: &Env, job: &str, run: &str) -> Result<Outcome<()>, Box<dyn Error>> {
    let keep = Options::new(DAY).recover_after(Duration::from_secs(30));
    client(env)?.run_once(job, run, keep, async |lock| Ok(write(lock.fence()).await?)).await
}

#[event(scheduled)]
async fn scheduled(event: ScheduledEvent, env: Env, _: ScheduleContext) {
    let day = event.schedule() as u128 / DAY.as_millis();
    if let Err(error) = run_job(&env, "report", &day.to_string()).await {
        console_error!("{error}");
    }
}

#[event(queue)]
async fn queue(batch: MessageBatch<String>, env: Env, _: Context) -> worker::Result<()> {
    for message in batch.messages()? {
        match run_job(&env, "message", &message.id()).await {
            Ok(Outcome::Ran(()) | Outcome::DoneElsewhere) => message.ack(),
            // A job that is running elsewhere may still fail.
            Ok(Outcome::RunningElsewhere) => message.retry(),
            Err(error) => {
                console_error!("{error}");
                message.retry();
            }
        }
    }
    Ok(())
}

/// A Durable Object that keeps a lock between requests.
///
/// Cloudflare can evict the object at any time. That ends the renewals, and the lock expires after
/// its ttl. The next request creates a new object, which has to acquire the lock again.
#[durable_object]
pub struct Leader {
    env: Env,
    /// `worker-build --panic-unwind` demands an object that is unwind safe.
    guard: AssertUnwindSafe<RefCell<Option<Guard>>>,
}

impl DurableObject for Leader {
    fn new(_: worker::State, env: Env) -> Self {
        Self { env, guard: AssertUnwindSafe(RefCell::default()) }
    }

    async fn fetch(&self, _: worker::Request) -> worker::Result<worker::Response> {
        if !self.guard.borrow().as_ref().is_some_and(Guard::is_valid) {
            let options = Options::new(Duration::from_secs(30)).renew_up_to(DAY);
            match client(&self.env)?.try_acquire("leader", options).await {
                Ok(guard) => drop(self.guard.replace(Some(guard))),
                Err(error) if error.is_contended() => return worker::Response::error("busy", 409),
                Err(error) => return Err(to_worker_error(error)),
            }
        }

        let fence = self.guard.borrow().as_ref().and_then(Guard::fence);
        write(fence).await?;
        worker::Response::ok(format!("leading with fence {fence:?}"))
    }
}

async fn write(fence: Option<u64>) -> worker::Result<()> {
    console_log!("writing with fence {fence:?}");
    Ok(())
}
