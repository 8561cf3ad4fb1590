//! Three replicas of the shop on real servers. They are paused and killed while customers add
//! items, and then the database shows whether anything was lost or happened twice.

use std::cell::Cell;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use std::{env, fs, thread};

use axum::http::Request;
use deadpool_postgres::tokio_postgres::types::FromSqlOwned;
use deadpool_postgres::tokio_postgres::{self, Client, NoTls};
use futures_util::future::{join, join_all};
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use redlatch::{Builder, Redlatch};
use redlatch_harness::live::process::Process;
use redlatch_harness::port::Port;
use redlatch_tests::Cluster;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::net::TcpStream;

const SERVICE: &str = env!("CARGO_BIN_EXE_redlatch-example-service");
const FOLDER: &str = env!("CARGO_MANIFEST_DIR");
const REPLICAS: usize = 3;
const CUSTOMERS: usize = 6;

/// SQL conditions for the state of a database connection.
const RUNNING: &str = "state = 'active'";
const WAITING: &str = "wait_event_type = 'Lock'";

/// No test measures time. This limit only detects hangs, however slow the machine is.
const LIMIT: Duration = Duration::from_secs(60);

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(LIMIT, wait).await.unwrap_or_else(|_| panic!("waited in vain: {what}"));
}

fn send_signal(process: &mut Process, signal: Signal) {
    kill_process(Pid::from_child(process.child()), signal).expect("it has not been waited for");
}

struct Postgres {
    process: Process,
    folder: TempDir,
}

impl Postgres {
    fn start() -> Self {
        let folder = TempDir::with_prefix("redlatch-shop-").expect("a temporary folder");
        let log = File::create(folder.path().join("log")).expect("a file");
        let mut command = Command::new(format!("{FOLDER}/postgres.sh"));
        command.arg(folder.path()).stderr(log);
        Self { process: Process::start(command).expect("bash"), folder }
    }

    fn url(&self) -> String {
        format!("host={} user=postgres", self.folder.path().display())
    }

    async fn connect(&mut self) -> Client {
        loop {
            if let Ok((client, connection)) = tokio_postgres::connect(&self.url(), NoTls).await {
                tokio::spawn(connection);
                return client;
            }
            let log = || fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
            assert!(self.process.is_running(), "`just setup` installs PostgreSQL: {}", log());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Drop for Postgres {
    /// SIGKILL would leave a segment of shared memory behind.
    fn drop(&mut self) {
        if self.process.is_running() {
            send_signal(&mut self.process, Signal::INT);
            drop(self.process.child().wait());
        }
    }
}

struct Replica {
    port: Port,
    process: Mutex<Process>,
}

impl Replica {
    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().expect("no panic")
    }

    /// Sends a request such as `GET /export`, and retries while the replica cannot get the lock.
    /// Returns the status, or `None` if the replica exits before it responds.
    async fn send(&self, request: &str) -> Option<u16> {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let url = format!("http://{}{path}", self.port.addr());
        loop {
            let client = legacy::Client::builder(TokioExecutor::new()).build_http();
            let request = Request::builder().method(method).uri(&url).body(String::new());
            let response = client.request(request.expect("a request")).await.ok()?;
            let status = response.status().as_u16();
            // With these statuses, the service tells its callers to retry.
            if !matches!(status, 423 | 503) {
                return Some(status);
            }
        }
    }
}

struct Shop {
    replicas: Vec<Replica>,
    redlatch: Redlatch,
    urls: Vec<String>,
    /// `None` if the servers belong to a rehearsal.
    nodes: Option<Cluster>,
    db: Client,
    postgres: Postgres,
}

impl Shop {
    async fn open() -> Self {
        // As docs/nodes.md says, so that nodes that are killed forget nothing.
        let nodes =
            Cluster::start_with(3, |_, node| node.append_only().args(&["--appendfsync", "always"]));
        Self::open_on(nodes.urls(), Some(nodes)).await
    }

    /// Uses the servers of `redlatch-harness rehearse`, if that runs the tests.
    async fn open_in_rehearsal() -> Self {
        match env::var("REDLATCH_SCENARIO").and(env::var("REDLATCH_NODES")) {
            Ok(urls) => Self::open_on(urls.split(',').map(str::to_owned).collect(), None).await,
            Err(_) => Self::open().await,
        }
    }

    async fn open_on(urls: Vec<String>, nodes: Option<Cluster>) -> Self {
        let mut postgres = Postgres::start();
        let db = postgres.connect().await;
        let start = |_| {
            let port = Port::reserve().expect("a port");
            let process = Mutex::new(start_replica(&port, &urls, &postgres));
            Replica { port, process }
        };
        let replicas = (0..REPLICAS).map(start).collect();
        let builder = urls.iter().fold(Redlatch::builder(), Builder::node);
        let redlatch = builder.key_prefix("lock:").build().expect("a client");
        let shop = Self { replicas, redlatch, urls, nodes, db, postgres };
        for replica in &shop.replicas {
            until("the replica listens", async || {
                assert!(replica.process().is_running(), "it has ended");
                TcpStream::connect(replica.port.addr()).await.is_ok()
            })
            .await;
        }
        shop
    }

    fn restart(&self, replica: &Replica) {
        *replica.process() = start_replica(&replica.port, &self.urls, &self.postgres);
    }

    async fn leader(&self) -> &Replica {
        let leader = Cell::new(None);
        until("a replica leads", async || {
            let holder = self.redlatch.inspect("invoices").await.expect("a name").holder;
            let leads = |replica: &&Replica| {
                let pid = format!("(pid {})", replica.process().id());
                holder.as_ref().is_some_and(|holder| holder.name.contains(&pid))
            };
            leader.set(self.replicas.iter().find(leads));
            leader.get().is_some()
        })
        .await;
        leader.get().expect("it leads")
    }

    async fn execute(&self, sql: &str) {
        self.db.batch_execute(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    }

    /// Returns the first column of the only row.
    async fn query<T: FromSqlOwned>(&self, sql: &str) -> T {
        let row = self.db.query_one(sql, &[]).await;
        row.unwrap_or_else(|error| panic!("{sql}: {error:?}")).get(0)
    }

    /// Counts the replicas' connections that are in the state `doing`, in a statement with this
    /// text.
    async fn count(&self, doing: &str, text: &str) -> i64 {
        // Within a transaction, these statistics stay the same otherwise.
        self.execute("SELECT pg_stat_clear_snapshot()").await;
        let others = "FROM pg_stat_activity WHERE pid <> pg_backend_pid()";
        self.query(&format!("SELECT count(*) {others} AND query LIKE '%{text}%' AND {doing}")).await
    }

    /// The first replica adds sugar to an order of tea. It is paused after it has read the order,
    /// and loses its lock. `meanwhile` gets its fence. Returns the status of the first replica.
    async fn pause_between_read_and_write(
        &self,
        order: i64,
        meanwhile: impl AsyncFnOnce(i64),
    ) -> Option<u16> {
        let first = &self.replicas[0];
        assert_eq!(self.add(0, order, "tea").await, Some(200));

        // While we lock the row, the first replica waits for the order.
        self.execute(&format!("BEGIN; SELECT FROM orders WHERE id = {order} FOR UPDATE")).await;
        let pause = async {
            let read = "RETURNING items";
            until("the replica waits", async || self.count(WAITING, read).await == 1).await;
            first.process().pause().expect("it runs");
            self.execute("COMMIT").await;
            until("the database answers", async || self.count(RUNNING, read).await == 0).await;

            // As if the lease had ended, without the wait.
            let lock = format!("order:{order}");
            assert!(self.redlatch.revoke_now(lock).await.expect("a majority"), "it has the lock");
            meanwhile(self.query(&format!("SELECT fence FROM orders WHERE id = {order}")).await)
                .await;
            first.process().resume().expect("it is paused");
        };
        join(self.add(0, order, "sugar"), pause).await.0
    }

    async fn add(&self, replica: usize, order: i64, item: &str) -> Option<u16> {
        self.replicas[replica].send(&format!("PUT /orders/{order}/items/{item}")).await
    }

    async fn items(&self, order: i64) -> Vec<String> {
        self.query(&format!("SELECT items FROM orders WHERE id = {order}")).await
    }

    /// Adds an item to one order after the other, and returns their number.
    async fn shop(&self, customer: usize, is_open: &Cell<bool>) -> i64 {
        let mut replicas = self.replicas.iter().cycle().skip(customer);
        let mut replica = replicas.next().expect("a cycle");
        let mut orders = 0;
        while is_open.get() {
            orders += 1;
            let request = format!("PUT /orders/{orders}/items/{customer}");
            while replica.send(&request).await != Some(200) {
                replica = replicas.next().expect("a cycle");
            }
        }
        orders
    }

    /// Waits until customers have begun ten further orders, and the leader has written invoices for
    /// them.
    async fn goes_on(&self) {
        let newest: i64 = self.query("SELECT coalesce(max(id), 0) FROM orders").await;
        let sql = format!("SELECT count(*) FROM invoices WHERE order_id > {newest}");
        until("there are new invoices", async || self.query::<i64>(&sql).await >= 10).await;
    }
}

fn start_replica(port: &Port, urls: &[String], postgres: &Postgres) -> Process {
    let mut command = Command::new(SERVICE);
    command.env("LISTEN", port.addr().to_string()).env("REPORT_EVERY", "1");
    command.env("REDLATCH_NODES", urls.join(",")).env("DATABASE_URL", postgres.url());
    command.stdout(Stdio::null());
    Process::start(command).expect("the service")
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_replica_that_was_paused_does_not_overwrite_what_another_wrote() {
    let shop = Shop::open().await;
    let add_milk = async |order| assert_eq!(shop.add(1, order, "milk").await, Some(200));
    assert_eq!(shop.pause_between_read_and_write(1, async |_| add_milk(1).await).await, Some(409));
    assert_eq!(shop.items(1).await, ["tea", "milk"]);

    // A canary: the database forgets the second replica's claim.
    let forget = async |fence| {
        add_milk(2).await;
        shop.execute(&format!("UPDATE orders SET fence = {fence} WHERE id = 2")).await;
    };
    assert_eq!(shop.pause_between_read_and_write(2, forget).await, Some(200));
    assert_eq!(shop.items(2).await, ["tea", "sugar"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn of_two_holders_with_the_same_fence_only_one_writes() {
    /// Far ahead of the clock, so that the nodes increment the stored fence.
    const FUTURE: i64 = 1 << 52;
    let shop = Shop::open().await;
    let nodes = shop.nodes.as_ref().expect("its own servers");

    // On a slow machine, the second replica may need two attempts, and then has a higher fence.
    let mut orders = 1..;
    until("two replicas have had the same fence", async || {
        let order = orders.next().expect("a number");
        let key = format!("redlatch:fence:{{lock:order:{order}}}");
        nodes.command(&["SET", &key, &FUTURE.to_string()]);

        let mut second = None;
        let repeat_fence = async |fence: i64| {
            nodes.command(&["SET", &key, &(fence - 1).to_string()]);
            second = shop.add(1, order, "milk").await;
        };
        let first = shop.pause_between_read_and_write(order, repeat_fence).await;
        assert!(matches!((first, second), (Some(200), Some(409)) | (Some(409), Some(200))));
        if second == Some(200) {
            return false;
        }

        // The low fence has cost one retry.
        assert_eq!(shop.add(1, order, "milk").await, Some(200));
        assert_eq!(shop.items(order).await, ["tea", "sugar", "milk"]);
        true
    })
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_leader_steps_down_when_another_has_claimed_its_role() {
    let shop = Shop::open().await;
    until("a leader has claimed", async || shop.query("SELECT count(*) > 0 FROM leaders").await)
        .await;

    // No term has this fence, so only a new one can write.
    let claimed: i64 = shop.query("UPDATE leaders SET fence = fence + 1 RETURNING fence").await;
    assert_eq!(shop.add(0, 1, "tea").await, Some(200));
    until("there is an invoice", async || shop.query("SELECT count(*) > 0 FROM invoices").await)
        .await;
    assert!(shop.query::<i64>("SELECT fence FROM leaders").await > claimed);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_item_is_lost_while_customers_change_one_order() {
    let shop = Shop::open_in_rehearsal().await;
    // A slow database leaves time for a fault between a replica's read and its write.
    shop.execute(
        "CREATE FUNCTION be_slow() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN PERFORM pg_sleep(0.4); RETURN NULL; END';
         CREATE TRIGGER be_slow BEFORE UPDATE OF items ON orders EXECUTE FUNCTION be_slow()",
    )
    .await;
    let add = async |item: usize| {
        // New customers keep coming.
        tokio::time::sleep(Duration::from_millis(200) * item as u32).await;
        let (replica, request) =
            (&shop.replicas[item % REPLICAS], format!("PUT /orders/1/items/{item}"));
        let mut status = Some(409);
        while status == Some(409) {
            status = replica.send(&request).await;
        }
        status
    };
    assert_eq!(join_all((0..12).map(add)).await, [Some(200); 12]);
    let items: Vec<String> = shop.query("SELECT items FROM orders").await;
    assert_eq!(items.len(), 12, "an item was lost: {items:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn three_exports_run_at_a_time() {
    let shop = Shop::open().await;
    shop.execute("BEGIN; LOCK TABLE orders").await;
    let exports = (0..9).map(|export| shop.replicas[export % REPLICAS].send("GET /export"));
    let meanwhile = async {
        // Each of the six others waits in the queues of two permits.
        until("all others wait for a permit", async || {
            let permits =
                ["exports#1", "exports#2", "exports#3"].map(|it| shop.redlatch.inspect(it));
            join_all(permits).await.iter().flatten().map(|it| it.waiters.len()).sum::<usize>() >= 12
        })
        .await;
        let export = "FROM orders ORDER BY id";
        until("three run", async || shop.count(WAITING, export).await == 3).await;
        shop.execute("COMMIT").await;
    };
    let (statuses, ()) = join(join_all(exports), meanwhile).await;
    assert_eq!(statuses, [Some(200); 9]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_replica_that_is_asked_to_stop_answers_first_and_leaves_no_lock() {
    let shop = Shop::open().await;
    let leader = shop.leader().await;
    assert_eq!(leader.send("PUT /orders/1/items/tea").await, Some(200));
    shop.execute("BEGIN; SELECT FROM orders FOR UPDATE").await;
    let stop = async {
        let read = "RETURNING items";
        until("it waits", async || shop.count(WAITING, read).await == 1).await;
        send_signal(&mut leader.process(), Signal::TERM);
        let is_refused = async || TcpStream::connect(leader.port.addr()).await.is_err();
        until("it takes no new requests", is_refused).await;
        shop.execute("COMMIT").await;
        until("it ends", async || !leader.process().is_running()).await;
        for lock in ["order:1", "invoices"] {
            let holder = shop.redlatch.inspect(lock).await.expect("a name").holder;
            let pid = format!("(pid {})", leader.process().id());
            assert!(holder.is_none_or(|holder| !holder.name.contains(&pid)), "it has {lock}");
        }
        assert!(leader.process().child().wait().expect("its status").success());
    };
    let (status, ()) = join(leader.send("PUT /orders/1/items/milk"), stop).await;
    assert_eq!(status, Some(200));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn nothing_is_lost_or_happens_twice_while_replicas_and_nodes_fail() {
    let shop = Shop::open().await;
    // These constraints would hide duplicates.
    shop.execute(
        "ALTER TABLE invoices DROP CONSTRAINT invoices_pkey, DROP CONSTRAINT invoices_order_id_key;
         ALTER TABLE reports DROP CONSTRAINT reports_pkey",
    )
    .await;

    let is_open = Cell::new(true);
    let customers = (0..CUSTOMERS).map(|customer| shop.shop(customer, &is_open));
    let nodes = shop.nodes.as_ref().expect("its own servers");
    let faults = async {
        shop.goes_on().await;
        let (leader, node) = (shop.leader().await, &nodes[0]);
        leader.process().kill();
        node.kill();
        shop.goes_on().await;
        shop.restart(leader);
        node.restart();

        let (leader, node) = (shop.leader().await, &nodes[1]);
        leader.process().pause().expect("it runs");
        node.pause();
        shop.goes_on().await;
        leader.process().resume().expect("it is paused");
        node.resume();
        shop.goes_on().await;
        is_open.set(false);
    };
    let (orders, ()) = join(join_all(customers), faults).await;

    // Each customer has put one item into each order for which it got a response.
    for (customer, orders) in orders.into_iter().enumerate() {
        let sql = format!(
            "SELECT coalesce(array_agg(id ORDER BY id), '{{}}') FROM (SELECT id, unnest(items) AS item FROM orders) AS _
             WHERE item = '{customer}'"
        );
        let stored: Vec<i64> = shop.query(&sql).await;
        assert!(stored.iter().copied().eq(1..=orders), "{orders} orders, but {stored:?}");
    }
    let all_invoiced = "SELECT (SELECT count(*) FROM orders) = (SELECT count(*) FROM invoices)";
    until("all orders have an invoice", async || shop.query(all_invoiced).await).await;
    let sql = "SELECT count(DISTINCT order_id) = count(*) AND count(DISTINCT number) = count(*)
               AND max(number) = count(*) FROM invoices";
    assert!(shop.query::<bool>(sql).await, "an invoice was written twice, or a number is missing");

    let sql = "SELECT count(*) - count(DISTINCT scheduled) FROM reports";
    assert_eq!(shop.query::<i64>(sql).await, 0, "reports that were written twice");
    // One report can be lost when a replica is killed.
    let sql =
        "SELECT extract(epoch FROM max(scheduled) - min(scheduled)) - count(*) <= 0 FROM reports";
    until("no other report is missing", async || shop.query(sql).await).await;
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_script_of_the_readme_starts_three_replicas() {
    let mut command = Command::new(format!("{FOLDER}/start.sh"));
    command.arg(SERVICE).env("PORT", "0").stdout(Stdio::piped());
    let mut script = Process::start(command).expect("bash");
    let output = script.child().stdout.take().expect("a pipe");
    let lines = BufReader::new(output).lines().map(|line| line.expect("text"));
    let mut lines = lines.filter(|line| line.contains("listens on http://127.0.0.1:"));
    assert_eq!(lines.by_ref().take(REPLICAS).count(), REPLICAS);
    // The pipe is closed when the last of its processes has ended.
    let rest = thread::spawn(move || lines.count());
    send_signal(&mut script, Signal::TERM);
    assert_eq!(rest.join().expect("no panic"), 0);
}
