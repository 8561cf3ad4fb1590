//! The nodes of a run: their faults and their statistics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use redis::Connection;
use redlatch_harness::live::node::{Backend, Keep, Node, Processes};

use crate::delay;
use crate::record::NodeStats;
use crate::scenario::{FAR, NODES, Scenario};

/// The timeout for connecting to a node.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long in-flight commands may take to arrive once all nodes are healthy again.
const SETTLED_WITHIN: Duration = Duration::from_secs(3);
/// The interval at which a node's call count is sampled.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// The prefixes of the lock keys that a client may leave behind.
const LOCKS: [&str; 2] = ["bench:", "redlock:bench:"];

/// Five servers.
pub struct Arena {
    nodes: Vec<Arc<dyn Node>>,
    /// The URLs of the proxies that add latency to each node.
    far: Vec<String>,
}

impl Arena {
    /// Starts the servers.
    pub fn start() -> Result<Self, String> {
        let nodes = Processes::new().without_clocks().start(NODES);
        let nodes = nodes.map_err(|error| error.to_string())?;
        let far = nodes
            .iter()
            .map(|node| delay::start(node.addr(), FAR).map(|at| format!("redis://{at}")));
        let far = far.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        Ok(Self { nodes, far })
    }

    /// Returns the node URLs for this scenario.
    pub fn urls(&self, scenario: &Scenario) -> Vec<String> {
        if scenario.is_far {
            self.far[..scenario.nodes].to_vec()
        } else {
            self.nodes[..scenario.nodes].iter().map(|node| node.url()).collect()
        }
    }

    /// Returns the `redis_version` of the first server.
    pub fn server(&self) -> String {
        let info = query::<String>(&self.nodes[0], &["INFO", "server"]).unwrap_or_default();
        field(&info, "redis_version").map_or_else(|| "unknown".to_owned(), str::to_owned)
    }

    /// Pauses or kills the last nodes, as the scenario specifies.
    pub fn inject_faults(&self, scenario: &Scenario) -> Result<(), String> {
        let last = self.nodes.iter().rev();
        for node in last.clone().take(scenario.hung) {
            node.pause().map_err(|error| error.to_string())?;
        }
        for node in last.take(scenario.down) {
            node.kill().map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Resumes or restarts the nodes that the scenario has paused or killed.
    pub fn heal(&self, scenario: &Scenario) -> Result<(), String> {
        let last = self.nodes.iter().rev();
        for node in last.clone().take(scenario.hung) {
            node.resume().map_err(|error| error.to_string())?;
        }
        for node in last.take(scenario.down) {
            node.start(Keep::Nothing).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Counts the locks that are left, and empties all nodes.
    pub fn clear(&self) -> Result<u64, String> {
        let deadline = Instant::now() + SETTLED_WITHIN;
        let mut left = self.locks()?;
        while left > 0 && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(20));
            left = self.locks()?;
        }
        for node in &self.nodes {
            query::<()>(node, &["FLUSHALL"])?;
        }
        Ok(left)
    }

    fn locks(&self) -> Result<u64, String> {
        let mut left = 0;
        for node in &self.nodes {
            let keys: Vec<String> = query(node, &["KEYS", "*"])?;
            left +=
                keys.iter().filter(|key| LOCKS.iter().any(|lock| key.starts_with(lock))).count();
        }
        Ok(left as u64)
    }

    /// Starts to collect statistics from the nodes that `scenario` leaves healthy.
    pub fn start_stats(&self, scenario: &Scenario) -> Result<StatsCollector, String> {
        let well = scenario.nodes - scenario.hung - scenario.down;
        let nodes = self.nodes[..well].to_vec();
        for node in &nodes {
            query::<()>(node, &["CONFIG", "RESETSTAT"])?;
        }
        let before = nodes.iter().map(cpu_us).sum::<Result<f64, String>>()?;
        Ok(StatsCollector { sampler: Sampler::start(&nodes[0])?, nodes, before })
    }
}

/// Statistics of the nodes during one phase.
pub struct StatsCollector {
    nodes: Vec<Arc<dyn Node>>,
    before: f64,
    sampler: Sampler,
}

impl StatsCollector {
    /// Returns the nodes' statistics since the start of the phase.
    pub fn end(self) -> Result<NodeStats, String> {
        let peak = self.sampler.end();
        let count = self.nodes.len() as f64;
        let mut seen = NodeStats { peak, ..NodeStats::default() };
        for node in &self.nodes {
            let info = query::<String>(node, &["INFO", "commandstats"])?;
            for (command, calls) in calls(&info) {
                *seen.calls.entry(command).or_default() += calls / count;
            }
            let info = query::<String>(node, &["INFO", "stats"])?;
            seen.reads += number(&info, "total_reads_processed") / count;
        }
        let after = self.nodes.iter().map(cpu_us).sum::<Result<f64, String>>()?;
        seen.cpu_us = (after - self.before) / count;
        // Exclude the benchmark's own commands.
        for ours in ["info", "config|resetstat", "client|setinfo"] {
            seen.calls.remove(ours);
        }
        Ok(seen)
    }
}

/// Samples a node's count of script calls every 100 ms.
struct Sampler {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Vec<f64>>,
}

impl Sampler {
    fn start(node: &Arc<dyn Node>) -> Result<Self, String> {
        let mut connection = connect(node)?;
        let is_over = Arc::new(AtomicBool::new(false));
        let over = is_over.clone();
        let thread = thread::spawn(move || {
            let mut samples = Vec::new();
            while !over.load(Ordering::Relaxed) {
                let info = redis::cmd("INFO").arg("commandstats").query::<String>(&mut connection);
                samples.push(calls(&info.unwrap_or_default()).remove("evalsha").unwrap_or(0.0));
                thread::sleep(SAMPLE_EVERY);
            }
            samples
        });
        Ok(Self { is_over, thread })
    }

    /// Stops sampling. Returns the busiest interval's calls, as a multiple of the average.
    fn end(self) -> Option<f64> {
        self.is_over.store(true, Ordering::Relaxed);
        peak(&self.thread.join().unwrap_or_default())
    }
}

/// Returns the largest increment of a counter, as a multiple of the average increment.
fn peak(samples: &[f64]) -> Option<f64> {
    let steps: Vec<_> = samples.windows(2).map(|pair| pair[1] - pair[0]).collect();
    let mean = steps.iter().sum::<f64>() / steps.len() as f64;
    let most = steps.iter().copied().fold(0.0, f64::max);
    (mean > 0.0).then(|| most / mean)
}

fn connect(node: &Arc<dyn Node>) -> Result<Connection, String> {
    let client = redis::Client::open(node.url()).map_err(|error| error.to_string())?;
    client.get_connection_with_timeout(PATIENCE).map_err(|error| error.to_string())
}

pub(crate) fn query<T: redis::FromRedisValue>(
    node: &Arc<dyn Node>,
    words: &[&str],
) -> Result<T, String> {
    let mut connection = connect(node)?;
    let mut command = redis::Cmd::new();
    command.arg(words);
    command.query(&mut connection).map_err(|error| format!("{}: {error}", node.name()))
}

fn cpu_us(node: &Arc<dyn Node>) -> Result<f64, String> {
    let info = query::<String>(node, &["INFO", "cpu"])?;
    Ok((number(&info, "used_cpu_user") + number(&info, "used_cpu_sys")) * 1e6)
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

pub(crate) fn number(info: &str, name: &str) -> f64 {
    field(info, name).and_then(|text| text.trim().parse().ok()).unwrap_or_default()
}

/// Parses the call count of each command from lines such as `cmdstat_set:calls=3,usec=…`.
fn calls(info: &str) -> BTreeMap<String, f64> {
    let stats = info.lines().filter_map(|line| {
        let (command, stats) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some((command.to_owned(), stats.split(',').next()?.parse().ok()?))
    });
    stats.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_read_from_what_a_server_tells() {
        let info = "# Commandstats\r\ncmdstat_set:calls=3,usec=9,usec_per_call=3.00\r\ncmdstat_config|resetstat:calls=1,usec=2\r\n";
        let calls = calls(info);
        assert_eq!(calls["set"], 3.0);
        assert_eq!(calls["config|resetstat"], 1.0);
        assert_eq!(number("a:1\r\nused_cpu_sys:0.25\r\n", "used_cpu_sys"), 0.25);
    }

    #[test]
    fn a_counter_that_stands_still_has_no_peak() {
        assert_eq!(peak(&[0.0, 10.0, 10.0, 20.0, 20.0]), Some(2.0));
        assert_eq!(peak(&[5.0, 5.0]), None);
        assert_eq!(peak(&[]), None);
    }
}
