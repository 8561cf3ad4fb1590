//! One Worker with several recipes. It needs the features `axum`, `d1`, `http` and `queue` of
//! `worker`.

use std::cell::RefCell;
use std::error::Error;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, StatusCode};
use axum::{Router, routing};
use redlatch_wasm::{LeaseView, Options, Outcome, Redlatch, Tcp, Webdis};
use tower_service::Service as _;
use worker::send::SendWrapper;
use worker::{
    Context, D1Database, DurableObject, Env, HttpRequest, MessageBatch, MessageExt as _,
    ScheduleContext, ScheduledEvent, console_error, console_log, durable_object, event,
    wasm_bindgen,
};

const DAY: Duration = Duration::from_secs(86_400);

thread_local!(static CLIENT: RefCell<Option<Redlatch>> = RefCell::default());

/// Converts an error of Redlatch, for which `worker::Error` has no `From`.
fn to_worker_error(error: impl Error) -> worker::Error {
    worker::Error::RustError(error.to_string())
}

/// Returns a global client.
fn client(env: &Env) -> worker::Result<Redlatch> {
    if let Some(redlatch) = CLIENT.with_borrow(Option::clone) {
        return Ok(redlatch);
    }

    let node = Tcp::new(env.var("REDIS_URL")?.to_string()).map_err(to_worker_error)?;
    let builder = Redlatch::builder().node(node).key_prefix("lock:");
    let redlatch = builder.build().map_err(to_worker_error)?;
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
            let builder = Redlatch::builder().node(private_node(&env)?).key_prefix("lock:");
            builder.build().map_err(to_worker_error)?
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

/// A Durable Object that takes the lock for each request.
///
/// Other requests enter the object while one awaits Redis, and wait for the lock like any client.
/// Keep no guard in a field: its renewals would keep the object in memory, and billed.
#[durable_object]
pub struct Reporter {
    env: Env,
}

impl DurableObject for Reporter {
    fn new(_: worker::State, env: Env) -> Self {
        Self { env }
    }

    async fn fetch(&self, mut request: worker::Request) -> worker::Result<worker::Response> {
        let database = self.env.d1("DB")?;
        let body = request.text().await?;

        let save = async |lock: LeaseView| {
            let fence = lock.fence().ok_or("fences are off")?;
            save_report(&database, &body, fence).await
        };
        match client(&self.env)?.using("report", Duration::from_secs(30), save).await {
            Ok(Ok(true)) => worker::Response::ok("saved"),
            Ok(Ok(false)) => worker::Response::error("a later holder has written", 409),
            Ok(Err(error)) => Err(error),
            Err(error) if error.is_contended() => worker::Response::error("busy", 409),
            Err(error) => worker::Response::error(error.to_string(), 503),
        }
    }
}

/// A fenced write to D1. The column is `fence INTEGER NOT NULL DEFAULT 0`.
async fn save_report(database: &D1Database, body: &str, fence: u64) -> worker::Result<bool> {
    // An `f64` holds every fence exactly. A `u64` becomes a `BigInt`, which D1 rejects, and
    // `D1Type::Integer` has only 32 bits.
    let sql = "UPDATE report SET body = ?1, fence = ?2 WHERE id = 7 AND fence <= ?2";
    let update = database.prepare(sql).bind(&[body.into(), (fence as f64).into()])?;
    let is_saved = update.run().await?.meta()?.and_then(|meta| meta.changes) == Some(1);
    Ok(is_saved)
}

async fn write(fence: Option<u64>) -> worker::Result<()> {
    console_log!("writing with fence {fence:?}");
    Ok(())
}
