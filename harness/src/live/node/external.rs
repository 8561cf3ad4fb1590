//! The backend for a user's own Redis servers, which the harness knows only by their URLs.
//!
//! The harness does not own their processes, so it cannot kill or pause them, or set their clocks.

use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use redis::{ConnectionAddr, IntoConnectionInfo};

use super::launch::ping;
use super::{Ability, Backend, Keep, Node, NodeError, in_parallel};

/// The reason why a node cannot be started, stopped or paused.
const NOT_OURS: &str = "the harness did not start this server, so it can only disturb its network; use \
                        `--backend processes` for this fault";

/// Uses servers that are already running as nodes.
///
/// All network faults work. No other faults are injected, unless the servers are declared
/// [disposable](Self::disposable).
#[derive(Clone)]
pub struct External {
    urls: Vec<String>,
    is_disposable: bool,
}

impl External {
    /// Creates a backend for the servers at these `redis://` URLs.
    #[must_use]
    pub fn new(urls: Vec<String>) -> Self {
        Self { urls, is_disposable: false }
    }

    /// Allows the harness to flush and reconfigure these servers, and to shift their keys'
    /// expiries.
    #[must_use]
    pub fn disposable(mut self) -> Self {
        self.is_disposable = true;
        self
    }
}

/// Omits the URLs, which may contain credentials.
impl fmt::Debug for External {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "External({} servers)", self.urls.len())
    }
}

impl Backend for External {
    fn name(&self) -> &'static str {
        "external"
    }

    fn start(&self, count: usize) -> Result<Vec<Arc<dyn Node>>, NodeError> {
        if self.urls.len() < count {
            let why = format!("{count} are needed, and the URLs are of {}", self.urls.len());
            return Err(NodeError::failed("external servers", "take them", why));
        }

        in_parallel(count, |index| {
            let node = ExternalNode::new(index, &self.urls[index], self.is_disposable)?;
            let pong = ping(&node.url);
            pong.map_err(|error| NodeError::failed(&node.name, "answer", error))?;
            Ok(Arc::new(node) as Arc<dyn Node>)
        })
    }
}

struct ExternalNode {
    name: String,
    url: String,
    addr: SocketAddr,
    is_disposable: bool,
}

impl fmt::Debug for ExternalNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (external, at {})", self.name, self.addr)
    }
}

impl ExternalNode {
    fn new(index: usize, url: &str, is_disposable: bool) -> Result<Self, NodeError> {
        let name = format!("n{index}");
        let url_error = |why: &str| NodeError::failed(&name, "read its URL", why);

        // Discard the error of redis-rs, which may quote the URL with its password.
        let info = url.into_connection_info().map_err(|_| url_error("it is no redis:// URL"))?;
        let addr = match info.addr() {
            ConnectionAddr::Tcp(host, port) => (host.as_str(), *port).to_socket_addrs(),
            ConnectionAddr::TcpTls { .. } => {
                let why = "TLS hides the commands from the network's faults; give a plain port";
                return Err(url_error(why));
            }
            ConnectionAddr::Unix(_) | _ => {
                return Err(url_error("only TCP can be disturbed; give host and port"));
            }
        };

        let addr = addr.ok().and_then(|mut found| found.next());
        let addr = addr.ok_or_else(|| url_error("its host is not known"))?;
        Ok(Self { name, url: url.to_owned(), addr, is_disposable })
    }

    fn unable(&self, ability: Ability) -> NodeError {
        NodeError::unable(&self.name, ability, NOT_OURS)
    }
}

impl Node for ExternalNode {
    fn name(&self) -> &str {
        &self.name
    }

    fn addr(&self) -> SocketAddr {
        self.addr
    }

    fn url(&self) -> String {
        self.url.clone()
    }

    fn can(&self, ability: Ability) -> bool {
        match ability {
            Ability::Command => self.is_disposable,
            Ability::Process
            | Ability::Pause
            | Ability::Wipe
            | Ability::PowerLoss
            | Ability::ClockShift
            | Ability::ClockRate => false,
        }
    }

    fn kill(&self) -> Result<(), NodeError> {
        Err(self.unable(Ability::Process))
    }

    fn stop(&self) -> Result<(), NodeError> {
        Err(self.unable(Ability::Process))
    }

    fn start(&self, keep: Keep) -> Result<(), NodeError> {
        Err(self.unable(match keep {
            Keep::All => Ability::Process,
            Keep::Synced => Ability::PowerLoss,
            Keep::Nothing => Ability::Wipe,
        }))
    }

    fn pause(&self) -> Result<(), NodeError> {
        Err(self.unable(Ability::Pause))
    }

    fn resume(&self) -> Result<(), NodeError> {
        Err(self.unable(Ability::Pause))
    }

    fn set_clock(&self, _ahead_ms: i64, _rate_ppm: i32) -> Result<(), NodeError> {
        Err(self.unable(Ability::ClockShift))
    }
}
