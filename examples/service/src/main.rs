//! A shop that runs in several replicas, which share their work with locks. The README says how to
//! run it, and what to try.

use std::convert::Infallible;
use std::num::NonZeroU64;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, process};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use deadpool_postgres::tokio_postgres::{Config, NoTls};
use deadpool_postgres::{Manager, Pool, PoolError, tokio_postgres};
use redlatch::{Builder, LeaseView, Redlatch, Semaphore};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How long a crashed replica's locks keep the other replicas waiting.
const TTL: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Shop {
    redlatch: Redlatch,
    exports: Semaphore,
    db: Pool,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builder = setting("REDLATCH_NODES")?.split(',').fold(Redlatch::builder(), Builder::node);
    let redlatch = builder.key_prefix("lock:").build()?;
    let exports = redlatch.semaphore("exports", 3)?;
    let shop = Shop { redlatch, exports, db: connect(&setting("DATABASE_URL")?)? };
    let report_every: NonZeroU64 =
        setting("REPORT_EVERY").unwrap_or_else(|_| "86400".to_owned()).parse()?;

    create_tables(&shop).await?;

    let listener = TcpListener::bind(setting("LISTEN")?).await?;
    println!("process {} listens on http://{}", process::id(), listener.local_addr()?);
    let routes = Router::new()
        .route("/orders/{id}/items/{item}", put(add_item))
        .route("/export", get(export))
        .with_state(shop.clone());

    // Kubernetes, systemd and Docker send SIGTERM, and kill the process some time later.
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = CancellationToken::new();
    let server =
        axum::serve(listener, routes).with_graceful_shutdown(stop.clone().cancelled_owned());
    let ((), served, (), ()) = tokio::join!(
        async {
            terminate.recv().await;
            stop.cancel();
        },
        server.into_future(), // finishes the requests in flight
        write_invoices(&shop, &stop),
        write_reports(&shop, report_every.get(), &stop),
    );
    // Waits until our locks are released, so that no other replica has to wait until they expire.
    shop.redlatch.shutdown().await;
    Ok(served?)
}

fn setting(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}

fn connect(url: &str) -> Result<Pool, Box<dyn std::error::Error>> {
    let mut config: Config = url.parse()?;
    // A replica that is paused within a transaction must not block the others.
    config.options("-c idle_in_transaction_session_timeout=2s");
    Ok(Pool::builder(Manager::new(config, NoTls)).build()?)
}

/// Creates the tables under a lock. Replicas start at the same time, and PostgreSQL fails if two of
/// them create a table concurrently.
async fn create_tables(shop: &Shop) -> Result<(), Error> {
    let create =
        async |_lock| Ok(shop.db.get().await?.batch_execute(include_str!("schema.sql")).await?);
    let mut tries = 1;
    loop {
        // If the lock is lost half-way, the statements can be run again.
        match shop
            .redlatch
            .using("schema", TTL, create)
            .await
            .unwrap_or_else(|error| Err(error.into()))
        {
            Err(_) if tries < 5 => tries += 1,
            result => return result,
        }
    }
}

// One replica at a time works on an order.

/// Claims the order before it reads, so that replicas that had the lock earlier cannot change it
/// any more. Each fence can claim it only once, so it is safe even if Redis repeats a fence.
const CLAIM_ORDER: &str = "
    INSERT INTO orders (id, fence) VALUES ($1, $2)
    ON CONFLICT (id) DO UPDATE SET fence = $2 WHERE orders.fence < $2
    RETURNING items";
/// Changes nothing if another replica has claimed the order since.
const WRITE_ORDER: &str = "UPDATE orders SET items = $3, price = $4 WHERE id = $1 AND fence = $2";

/// Adds an item to an order, and returns the new price. The request is idempotent, so a client that
/// gets no response can retry it.
async fn add_item(
    State(shop): State<Shop>,
    Path((id, item)): Path<(i64, String)>,
) -> Result<String, Error> {
    // The lock is not renewed. If this takes longer and another replica gets the lock, the fence
    // keeps us from writing.
    let lock = shop.redlatch.acquire(format!("order:{id}"), TTL).await?;
    let fence = lock.fence().map(u64::cast_signed); // PostgreSQL has no unsigned numbers

    let order = shop.db.get().await?.query_opt(CLAIM_ORDER, &[&id, &fence]).await?;
    let mut items: Vec<String> = order.ok_or(Error::Outdated)?.get("items");
    if !items.contains(&item) {
        items.push(item);
    }
    let price = calculate_price(&items).await;
    let db = shop.db.get().await?;
    match db.execute(WRITE_ORDER, &[&id, &fence, &items, &price]).await? {
        0 => Err(Error::Outdated),
        _ => Ok(format!("{price}\n")),
    }
}

/// Stands for a slow request to another service. A lock can wait for it, a transaction should not.
async fn calculate_price(items: &[String]) -> i64 {
    5 * items.len() as i64
}

// All replicas together run three exports at a time, because exports load the database heavily.

async fn export(State(shop): State<Shop>) -> Result<String, Error> {
    let export = shop.exports.using(TTL, async |_lock| {
        let sql = "SELECT format(E'%s,%s\n', id, price) FROM orders ORDER BY id";
        let lines = shop.db.get().await?.query(sql, &[]).await?;
        Ok(lines.iter().map(|line| line.get::<_, &str>(0)).collect())
    });
    export.await?
}

// The leader writes the invoices, because their numbers must have no gaps.

async fn write_invoices(shop: &Shop, stop: &CancellationToken) {
    loop {
        let term = |lock: LeaseView| serve_term(&shop.db, lock.fence().map(u64::cast_signed));
        match shop.redlatch.lead("invoices", TTL, stop.cancelled(), term).await {
            Ok(Some(Err(error))) => eprintln!("process {} steps down: {error}", process::id()),
            Ok(None) => return,
            Err(error) => return eprintln!("cannot take part in elections: {error}"),
        }
        stop.run_until_cancelled(sleep(Duration::from_secs(1))).await;
    }
}

/// Changes nothing if a leader has had this fence, or a higher one.
const CLAIM_TERM: &str = "
    INSERT INTO leaders (role, fence) VALUES ('invoices', $1)
    ON CONFLICT (role) DO UPDATE SET fence = $1 WHERE leaders.fence < $1";

/// Writes invoices until another leader has claimed the role.
async fn serve_term(db: &Pool, fence: Option<i64>) -> Result<Infallible, Error> {
    // A claim cannot be retried, even if its reply was lost. The next term has a new fence.
    if db.get().await?.execute(CLAIM_TERM, &[&fence]).await? == 0 {
        return Err(Error::Outdated);
    }
    println!("process {} is the leader now", process::id());

    loop {
        match write_new_invoices(db, fence).await {
            Ok(()) => {}
            Err(Error::Outdated) => return Err(Error::Outdated),
            Err(error) => eprintln!("cannot write invoices: {error}"),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Finds no row if another leader has claimed the role. Otherwise it locks the row, so that the
/// next leader's claim waits for the commit.
const CHECK_TERM: &str = "SELECT FROM leaders WHERE role = 'invoices' AND fence = $1 FOR UPDATE";
const WRITE_INVOICES: &str = "
    INSERT INTO invoices (number, order_id)
    SELECT (SELECT count(*) FROM invoices) + row_number() OVER (ORDER BY id), id
    FROM orders WHERE NOT EXISTS (SELECT FROM invoices WHERE order_id = orders.id)";

async fn write_new_invoices(db: &Pool, fence: Option<i64>) -> Result<(), Error> {
    let mut db = db.get().await?;
    let transaction = db.transaction().await?;
    if transaction.execute(CHECK_TERM, &[&fence]).await? == 0 {
        return Err(Error::Outdated);
    }
    transaction.execute(WRITE_INVOICES, &[]).await?;
    Ok(transaction.commit().await?)
}

// One of the replicas writes the nightly report.

/// How long the nodes remember that a report was written: longer than a replica can be late.
const KEEP: Duration = Duration::from_secs(60 * 60);

async fn write_reports(shop: &Shop, period: u64, stop: &CancellationToken) {
    let now = || UNIX_EPOCH.elapsed().unwrap_or_default();
    // The scheduled time, not the current one: all replicas must mean the same report.
    let mut scheduled = (now().as_secs() / period + 1) * period;
    let time_left = |scheduled| Duration::from_secs(scheduled).saturating_sub(now());
    while stop.run_until_cancelled(sleep(time_left(scheduled))).await.is_some() {
        let write = async |_lock| write_report(&shop.db, scheduled).await;
        match shop.redlatch.once("report", scheduled, KEEP, write).await {
            Ok(_) => scheduled += period,
            Err(error) => {
                eprintln!("cannot write the report: {error}");
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

async fn write_report(db: &Pool, scheduled: u64) -> Result<(), Error> {
    let sql = "
        INSERT INTO reports (scheduled, orders, revenue)
        SELECT to_timestamp($1::bigint), count(*), coalesce(sum(price), 0)::bigint FROM orders
        ON CONFLICT DO NOTHING";
    db.get().await?.execute(sql, &[&scheduled.cast_signed()]).await?;
    println!("process {} has written a report", process::id());
    Ok(())
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("another replica has had the lock since")]
    Outdated,
    #[error(transparent)]
    Lock(#[from] redlatch::Error),
    #[error(transparent)]
    Database(#[from] tokio_postgres::Error),
    #[error(transparent)]
    Pool(#[from] PoolError),
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = match &self {
            Self::Outdated => StatusCode::CONFLICT,
            Self::Lock(error) if error.is_contended() => StatusCode::LOCKED,
            Self::Lock(_) | Self::Database(_) | Self::Pool(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, format!("{self}\n")).into_response()
    }
}
