//! The client for edge workers. With a runtime and a transport of its own, it needs no JavaScript.

use std::io::{self, Read};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use redlatch_wasm::{Error, Node, NodeError, Options, Redlatch, Runtime, Task, Upstash, Value};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::{LocalSet, spawn_local};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("REDLATCH_NODES")?.replace("redis://", "");
    Ok(LocalSet::new().run_until(report(nodes.split(',').collect())).await?)
}

async fn report(nodes: Vec<&str>) -> Result<(), Error> {
    let builder = || Redlatch::builder().runtime(Tokio(Instant::now()));
    let all = nodes.iter().fold(builder(), |builder, node| builder.node(Tcp(node.to_string())));
    let redlatch = all.wait_until(|work| drop(spawn_local(work))).build()?;
    let ttl = Duration::from_secs(30);

    let report = redlatch.using("nightly-report", ttl, async |lock| {
        format!("written with fence {:?}", lock.fence())
    });
    match report.await {
        Ok(report) => println!("{report}"),
        Err(error) if error.is_contended() => println!("another request writes it"),
        Err(Error::OtherNodes { nodes, .. }) => panic!("another client has {nodes} nodes"),
        Err(error) => return Err(error),
    }

    let shared = Options::new(ttl).shared();
    let backup = redlatch.acquire("database", shared.clone()).await?;
    let report = redlatch.acquire("database", shared).await?;
    assert!(backup.check().await? > Duration::ZERO);
    backup.release().await?;
    report.release().await?;

    let single = builder().node(Tcp(nodes[0].to_owned())).accept_other_nodes().build()?;
    single.acquire("cache", ttl).await?.release().await
}

#[expect(dead_code, reason = "it needs the `fetch` of a JavaScript engine, so it is only compiled")]
fn over_http(url: String, token: String) -> Result<Redlatch, Error> {
    Redlatch::builder().node(Upstash::new(url, token)).build()
}

struct Tokio(Instant);

impl Runtime for Tokio {
    fn wall(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn steady(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep(&self, duration: Duration) -> Task {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: Task) {
        spawn_local(task);
    }

    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        let read = std::fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(bytes));
        read.map_err(|error| error.to_string())
    }
}

struct Tcp(String);

impl Node for Tcp {
    fn send(
        &self,
        command: Vec<Vec<u8>>,
        _timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        let address = self.0.clone();
        async move { ask(&address, &command).await.map_err(|it| NodeError::new(it.to_string())) }
    }

    fn name(&self) -> Option<String> {
        Some(self.0.clone())
    }
}

async fn ask(address: &str, command: &[Vec<u8>]) -> io::Result<Value> {
    let mut request = format!("*{}\r\n", command.len()).into_bytes();
    for arg in command {
        request.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    let mut stream = BufReader::new(TcpStream::connect(address).await?);
    stream.write_all(&request).await?;
    read(&mut stream).await
}

async fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Value> {
    let kind = stream.read_u8().await?;
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let line = line.trim_end();
    match (kind, line.parse()) {
        (b'+', _) => Ok(Value::Text(line.into())),
        (b':', Ok(number)) => Ok(Value::Int(number)),
        (b'$' | b'*', Ok(-1)) => Ok(Value::Nil),
        (b'$', Ok(length)) => {
            let mut text = vec![0; length as usize + 2];
            stream.read_exact(&mut text).await?;
            text.truncate(length as usize);
            Ok(Value::Text(text))
        }
        (b'*', Ok(length)) => {
            let mut items = Vec::new();
            for _ in 0..length {
                items.push(Box::pin(read(stream)).await?);
            }
            Ok(Value::Array(items))
        }
        _ => Err(io::Error::other(line)),
    }
}
