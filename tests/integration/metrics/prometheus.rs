//! A real Prometheus scrapes a client, and returns data for every query of the dashboard.

use std::error::Error;
use std::fs;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::Response;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use redlatch_harness::live::process::Process;
use redlatch_harness::port::Port;
use redlatch_tests::{Cluster, client_builder, eventually, unique_resource};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::Recorder;
use crate::dashboard::queries;
use crate::native::{endless, ends};

/// A Prometheus server with a temporary folder. It scrapes from the moment it starts.
struct Prometheus {
    port: Port,
    _process: Process,
    _folder: TempDir,
}

impl Prometheus {
    fn start(exporter: SocketAddr) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let config = folder.path().join("prometheus.yml");
        let text = format!(
            "scrape_configs:\n- job_name: redlatch\n  scrape_interval: 100ms\n  scrape_timeout: 100ms\n  \
             static_configs:\n  - targets: ['{exporter}']\n"
        );
        fs::write(&config, text).expect("it can be written");
        let port = Port::reserve().expect("a free port");
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", folder.path().join("data").display()))
            .arg(format!("--web.listen-address={}", port.addr()))
            .args(["--log.level=error"])
            .stdin(Stdio::null());
        let process = Process::start(command).unwrap_or_else(|error| {
            panic!("Prometheus does not start; `just setup` installs it: {error}")
        });
        Self { port, _process: process, _folder: folder }
    }

    /// Runs an instant query. Returns an error while the server is not ready yet.
    async fn query(&self, query: &str) -> Result<Value, Box<dyn Error>> {
        let query = utf8_percent_encode(query, NON_ALPHANUMERIC);
        let url = format!("http://{}/api/v1/query?query={query}", self.port.addr());
        let client = Client::builder(TokioExecutor::new()).build_http::<String>();
        let body = client.get(url.parse()?).await?.collect().await?.to_bytes();
        Ok(serde_json::from_slice(&body)?)
    }
}

/// Serves the current metrics of `recorder` in response to every request.
async fn export(recorder: Recorder, listener: TcpListener) -> io::Result<()> {
    let metrics = service_fn(|_| {
        let response = Response::builder().header(CONTENT_TYPE, "text/plain; version=0.0.4");
        ready(response.body(recorder.scrape().0))
    });
    loop {
        let stream = TokioIo::new(listener.accept().await?.0);
        // Ignore an error: Prometheus abandons a scrape that takes too long.
        let _ = http1::Builder::new().keep_alive(false).serve_connection(stream, metrics).await;
    }
}

/// Returns the values that a panel would show, or `None` if there are none or one is not a number.
fn values(answer: &Value) -> Option<Vec<f64>> {
    let results = answer["data"]["result"].as_array()?;
    let value = |result: &Value| result["value"][1].as_str()?.parse::<f64>().ok();
    let values: Vec<f64> = results.iter().map(value).collect::<Option<_>>()?;
    (!values.is_empty() && values.iter().all(|value| !value.is_nan())).then_some(values)
}

#[tokio::test]
#[ignore = "needs Prometheus"]
async fn prometheus_answers_all_that_the_dashboard_asks() {
    let servers = Cluster::start(3);
    let recorder = Recorder::new();
    let builder = servers.urls().into_iter().fold(client_builder(), |b, url| b.node(url));
    let redlatch = recorder.build(builder).expect("a client");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let prometheus = Prometheus::start(listener.local_addr().expect("an address"));
    let exporter = tokio::spawn(export(recorder, listener));

    // Generate continuous load.
    let work = tokio::spawn({
        let redlatch = redlatch.clone();
        async move {
            loop {
                let guard = redlatch.acquire(unique_resource("scraped"), endless()).await;
                drop(guard.expect("three nodes").release().await);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    });
    for (title, query) in queries() {
        let query = query.replace("$__rate_interval", "10s").replace("$__range", "1h");
        let query = query.replace("$job", "redlatch");
        let what = format!("{title}: Prometheus has an answer to {query}");
        eventually(&what, async || {
            let Ok(answer) = prometheus.query(&query).await else { return false };
            assert_eq!(answer["status"], "success", "{title}: {query}: {answer}");
            values(&answer).is_some()
        })
        .await;
    }

    // The panel reflects the real state of the nodes.
    let not_up = queries().into_iter().find(|(title, _)| title == "Nodes not up");
    let (_, not_up) = not_up.expect("there is such a panel");
    let not_up = not_up.replace("$job", "redlatch");
    let shows = async |count: f64| {
        eventually(&format!("{count} nodes are not up"), async || {
            let answer = prometheus.query(&not_up).await;
            answer.is_ok_and(|answer| values(&answer) == Some(vec![count]))
        })
        .await;
    };
    shows(0.0).await;
    let held = servers.granted(redlatch.acquire("held", endless())).await;
    let (_, alerts) =
        include_str!("../../../docs/metrics.md").split_once("```text\n").expect("the alerts");
    let alerts_fire = async |counts: [usize; 4]| {
        for (alert, count) in alerts.lines().zip(counts) {
            eventually(alert, async || {
                let answer = prometheus.query(&alert.replace("5m", "10s")).await;
                answer.is_ok_and(|answer| {
                    answer["data"]["result"].as_array().map(Vec::len) == Some(count)
                })
            })
            .await;
        }
    };
    alerts_fire([0; 4]).await;

    servers[0].kill();
    shows(1.0).await;

    // Of the alerts in docs/metrics.md, only those for a failing node and a degraded lock fire.
    ends(held.extend()).await.expect("two nodes");
    alerts_fire([0, 0, 1, 1]).await;

    drop(held);
    work.abort();
    exporter.abort();
    ends(redlatch.shutdown()).await;
}
