//! One Worker with several recipes. It needs the features `axum`, `http` and `queue` of `worker`.

use std::cell::RefCell;
use std::error::Error;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode};
use axum::{Router, routing};
use redlatch_wasm::{Options, Outcome, Redlatch, Tcp, Webdis};
use tower_service::Service as _;
use worker::send::SendWrapper;
use worker::{
    Context, Env, HttpRequest, MessageBatch, MessageExt as _, ScheduleContext, ScheduledEvent,
    console_error, console_log, event,
};

const DAY: Duration = Duration::from_secs(86_400);

thread_local!(static CLIENT: RefCell<Option<Redlatch>> = RefCell::default());

/// Returns a global client. `cloudflare_wait_until` serves whichever request is running.
fn client(env: &Env) -> Result<Redlatch, Box<dyn Error>> {
    if let Some(redlatch) = CLIENT.with_borrow(Option::clone) {
        return Ok(redlatch);
    }

    let node = Tcp::new(env.var("REDIS_URL")?.to_string())?;
    let builder = Redlatch::builder().node(node).key_prefix("lock:");
    let redlatch = builder.cloudflare_wait_until().build()?;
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
        Some("private") => Redlatch::new([private_node(&env)?]).map_err(Box::from),
        _ => client(&env),
    };
    let redlatch = redlatch.map_err(|error| error.to_string())?;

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

/// For cron and queues. It boxes its error, because ours do not convert into `worker::Error`.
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

async fn write(fence: Option<u64>) -> worker::Result<()> {
    console_log!("writing with fence {fence:?}");
    Ok(())
}
