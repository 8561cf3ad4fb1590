//! Redis over TCP, with the sockets of Cloudflare Workers. The folder `worker` of the npm package
//! does the same.

mod advice;
mod history;
mod link;
mod socket;

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use redlatch_core::ServerStart;
use redlatch_core::internal::Server;
use redlatch_core::internal::address;
use redlatch_types::{Error, InvalidInput};
use wasm_bindgen::JsValue;

use self::history::History;
use self::link::Link;
use super::http::get;
use super::{Node, NodeError, Progress, Purpose, ReplyFuture, Value};
use crate::invocation::{Hint, Invocation};

/// An ordinary Redis server, reached over TCP from a Cloudflare Worker.
///
/// Each invocation opens one connection to the server, at its first command. All clients with the
/// same address and binding share that connection. With TLS, the server needs a certificate from a
/// public CA.
///
/// A program that uses this type imports `cloudflare:sockets`, so it runs only in Workers.
#[derive(Clone)]
pub struct Tcp {
    server: Rc<Server>,
    binding: Option<JsValue>,
    previous: Rc<Hint>,
    history: Rc<History>,
}

impl fmt::Debug for Tcp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tcp").field(&self.server.node).finish()
    }
}

impl Tcp {
    /// Creates a node from `redis://USER:PASSWORD@HOST:PORT/DATABASE`, or from `rediss://…` for
    /// TLS.
    ///
    /// ```
    /// use redlatch_wasm::{Redlatch, Tcp};
    ///
    /// let node = Tcp::new("redis://localhost")?;
    /// let redlatch = Redlatch::builder().node(node).key_prefix("lock:").build()?;
    /// # Ok::<_, redlatch_wasm::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] unless this is the address of one server on TCP.
    pub fn new(url: impl AsRef<str>) -> Result<Self, Error> {
        let server = Server::parse(url.as_ref()).map_err(|error| match error {
            address::Error::Invalid(reason) => InvalidInput::Options(reason),
            address::Error::TwoDatabases(error) => InvalidInput::TwoDatabases { keep: error.used },
        })?;
        let history =
            History::of(&format!("{}@{}", server.user().escape_ascii(), server.node.address));
        Ok(Self { server: Rc::new(server), binding: None, previous: Rc::default(), history })
    }

    /// Connects through a VPC or service binding, such as `env.service("VPC")?`, to reach a private
    /// server.
    ///
    /// Building the client fails if the binding has no method `connect`, or if the address asks for
    /// TLS, which bindings lack.
    #[must_use]
    pub fn binding(self, binding: impl AsRef<JsValue>) -> Self {
        Self { binding: Some(binding.as_ref().clone()), ..self }
    }

    async fn exchange(
        self,
        purpose: Purpose,
        command: Vec<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        crate::engine::check().map_err(|why| NodeError::new(why).denied())?;

        let invocation = Invocation::current(&self.previous);
        let link = self.link(&invocation, purpose, timeout)?;
        let reply = link.send(purpose, &command, timeout).await;

        // Copy a release to the stalled links only after the original has completed or failed. If
        // the copy ran first, the original would find no key, and report a lost lock.
        let lacks_script = reply.as_ref().is_err_and(|it| it.text.starts_with("NOSCRIPT"));
        if purpose == Purpose::Release && !lacks_script {
            link.copy_release(&command);
        }

        invocation.recall();
        reply.map_err(|error| NodeError { is_disconnection: link.is_broken(), ..error })
    }

    /// Returns the invocation's link to this server, with its index.
    fn known_link(&self, invocation: &Invocation) -> Option<(usize, Rc<Link>)> {
        invocation.links.borrow().iter().enumerate().find_map(|(index, link)| {
            let link = link.clone().downcast::<Link>().ok()?;
            link.leads_to(&self.server, self.binding.as_ref()).then_some((index, link))
        })
    }

    /// Returns the invocation's link to this server, replacing it if it cannot take the command.
    fn link(
        &self,
        invocation: &Invocation,
        purpose: Purpose,
        timeout: Duration,
    ) -> Result<Rc<Link>, NodeError> {
        let known = self.known_link(invocation);
        let mut links = invocation.links.borrow_mut();

        let mut old = None;
        if let Some((index, link)) = known {
            if link.takes(purpose, timeout) {
                return Ok(link);
            }
            old = Some(link);
            links.swap_remove(index);
        }

        let (server, binding) = (self.server.clone(), self.binding.clone());
        let link = Rc::new(Link::open(server, binding, self.history.clone(), old.as_ref())?);
        links.push(link.clone());
        Ok(link)
    }
}

impl Node for Tcp {
    fn send(
        &self,
        command: Vec<Vec<u8>>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        self.clone().exchange(Purpose::Other, command, timeout)
    }

    fn send_for(&self, purpose: Purpose, command: Vec<Vec<u8>>, timeout: Duration) -> ReplyFuture {
        Box::pin(self.clone().exchange(purpose, command, timeout))
    }

    fn explain_wait(&self, timeout: Duration) -> Option<String> {
        let (_, link) = self.known_link(&Invocation::current(&self.previous))?;
        link.explain_wait(timeout)
    }

    fn is_ordered(&self) -> bool {
        true
    }

    fn progress(&self) -> Option<Progress> {
        self.known_link(&Invocation::current(&self.previous))?.1.progress()
    }

    fn watch_server(&self) -> Option<ServerStart> {
        self.history.watch()
    }

    fn name(&self) -> Option<String> {
        Some(self.server.node.address.clone())
    }

    fn address(&self) -> Option<String> {
        Some(self.server.node.name())
    }

    /// Returns `true` although this is not HTTP. HTTP nodes get a longer default node timeout,
    /// which this node needs for its handshakes.
    fn is_http(&self) -> bool {
        true
    }

    fn keeps_connection(&self) -> bool {
        true
    }

    fn shares_requests(&self) -> bool {
        true
    }

    fn prefers_hashes(&self) -> bool {
        true
    }

    fn check_settings(&self) -> Result<Option<String>, &'static str> {
        let Server { node, is_insecure, has_unused_parts, .. } = &*self.server;
        if self.binding.as_ref().is_some_and(|it| !get(it, "connect").is_function()) {
            return Err("the binding has no method `connect`; pass a VPC or service binding");
        }
        // Reject TLS with a binding: a binding that ignored the request for TLS would send the
        // password in the clear.
        if self.binding.is_some() && node.needs_tls {
            return Err("a binding carries only plain TCP; use redis:// and a port without TLS");
        }
        if *is_insecure {
            return Err("leave out `#insecure`: a Worker always checks certificates");
        }

        Ok(has_unused_parts.then(|| {
            format!(
                "parts of the address of {} have no effect; only `db` and `tls` have",
                node.address
            )
        }))
    }
}
