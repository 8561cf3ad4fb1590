//! Tracks in-flight requests, and infers each node's health from them.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use super::ids::{ConnectionId, LockId, RequestId};
use crate::load::MAX_BACKLOG;
use crate::recipes::job::QueryKind;
use crate::wire::ScriptCall;
use crate::{Command, CommandId, Instant, NodeId, NodeSet, Op, Quorum};

/// A request that is overdue for this long is forgotten.
pub(super) const MAX_LATE: Duration = Duration::from_secs(30);
/// A node with too many overdue requests is *behind*, and gets few new ones. The threshold is
/// `MAX_OVERDUE_IF_NEEDED` if a majority is possible only with this node, or else `MAX_OVERDUE`.
const MAX_OVERDUE: usize = 64;
const MAX_OVERDUE_IF_NEEDED: usize = 1_024;

/// One Redis command for one node.
#[non_exhaustive]
pub struct Request {
    /// Pass it back with the reply or the error.
    pub id: RequestId,
    /// The node's index in the list, from 0.
    pub node: usize,
    /// The name of the command, and its arguments. Do not log them: they contain the lock's token.
    pub args: Vec<Vec<u8>>,
    /// How long the lock waits for this node. The endpoint enforces this, so do not time the
    /// request out then: a later reply helps to clean up.
    pub timeout: Duration,
    /// When to stop waiting even for a late reply. Time the request out by then, with an error.
    pub deadline: Instant,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("node", &self.node).finish_non_exhaustive()
    }
}

pub(super) struct Pending {
    pub(super) lock: LockId,
    pub(super) key: String,
    pub(super) command: Command,
    pub(super) call: ScriptCall,
    pub(super) timeout: Duration,
    /// How long a reply is still useful after the request has become overdue.
    pub(super) late: Duration,
    pub(super) is_reminder: bool,
    /// A second, identical release that was merged into this request instead of being sent. This
    /// request's reply completes both.
    pub(super) merged: Option<CommandId>,
    pub(super) is_replayed: bool,
    /// `None` until the request is written, and for a transport of requests.
    pub(super) connection: Option<ConnectionId>,
    /// Set if the request is a job's read or mark, and no command of its session.
    pub(super) query: Option<QueryKind>,
}

impl Pending {
    pub(super) fn new(
        lock: LockId,
        key: &str,
        command: Command,
        call: ScriptCall,
        timeout: Duration,
        late: Duration,
    ) -> Self {
        Self {
            lock,
            key: key.into(),
            command,
            call,
            timeout,
            late,
            is_reminder: false,
            merged: None,
            is_replayed: false,
            connection: None,
            query: None,
        }
    }

    pub(super) const fn is_release(&self) -> bool {
        matches!(self.command.op, Op::Release { .. }) && self.query.is_none()
    }

    pub(super) const fn request(&self, id: RequestId, args: Vec<Vec<u8>>) -> Request {
        let deadline = self.due().saturating_add(self.late);
        Request { id, node: self.command.id.node().index(), args, timeout: self.timeout, deadline }
    }

    /// Returns when the request becomes late: one node timeout after it was sent.
    ///
    /// The command's own deadline can be earlier, because it is cut short when the caller's wait
    /// ends. Missing that deadline does not mean that the node is unhealthy.
    const fn due(&self) -> Instant {
        self.command.id.sent().saturating_add(self.timeout)
    }
}

pub(super) struct Requests {
    quorum: Quorum,
    nodes: Vec<NodeRequests>,
    unsent: VecDeque<RequestId>,
}

/// The requests to one node, keyed by their increasing ids.
#[derive(Default)]
struct NodeRequests {
    pending: BTreeMap<u64, Pending>,
    newest_replied: u64,
    /// Whether a request newer than `newest_replied` has failed.
    has_failed: bool,
    /// How many of the pending requests are releases.
    releases: usize,
    /// The node counts as healthy until this time, one node timeout after its latest reply. `None`
    /// if it has never replied.
    healthy_until: Option<Instant>,
    /// As `healthy_until`, but only a reply on a byte stream counts, because it shows that the
    /// other requests are queued, and not lost (R9).
    busy_until: Instant,
    /// Maps a script's SHA to the latest request that carried the script's source.
    sources: BTreeMap<Vec<u8>, RequestId>,
}

impl Requests {
    pub(super) fn new(quorum: Quorum) -> Self {
        let nodes = quorum.nodes().iter().map(|_| NodeRequests::default()).collect();
        Self { quorum, nodes, unsent: VecDeque::new() }
    }

    pub(super) fn add(&mut self, now: Instant, id: RequestId, request: Pending) {
        let node = &mut self.nodes[request.command.id.node().index()];
        // Forget old requests: a transport may lose one without reporting an error.
        while let Some((&oldest, pending)) = node.pending.first_key_value()
            && pending.due().saturating_add(MAX_LATE) < now
        {
            node.take(oldest);
        }

        node.releases += usize::from(request.is_release());
        node.pending.insert(id.0, request);
        self.unsent.push_back(id);
    }

    /// Sends a request again, which may already have run.
    pub(super) fn replay(&mut self, id: RequestId) {
        if let Some(request) = self.nodes.iter_mut().find_map(|node| node.pending.get_mut(&id.0)) {
            request.is_replayed = true;
            self.unsent.push_back(id);
        }
    }

    pub(super) fn pop_unsent(&mut self) -> Option<RequestId> {
        self.unsent.pop_front()
    }

    pub(super) fn get(&self, id: RequestId) -> Option<&Pending> {
        self.nodes.iter().find_map(|node| node.pending.get(&id.0))
    }

    pub(super) fn note_written(&mut self, id: RequestId, connection: ConnectionId) {
        if let Some(request) = self.nodes[connection.node].pending.get_mut(&id.0) {
            request.connection = Some(connection);
        }
    }

    pub(super) fn take(&mut self, id: RequestId) -> Option<Pending> {
        self.nodes.iter_mut().find_map(|node| node.take(id.0))
    }

    pub(super) fn take_replied(&mut self, now: Instant, id: RequestId) -> Option<Pending> {
        let request = self.take(id)?;
        let node = &mut self.nodes[request.command.id.node().index()];
        if id.0 > node.newest_replied {
            node.newest_replied = id.0;
            node.has_failed = false;
        }
        node.healthy_until = Some(now.saturating_add(request.timeout));
        if request.connection.is_some() {
            node.busy_until = now.saturating_add(request.timeout);
        }
        Some(request)
    }

    pub(super) fn take_failed(&mut self, id: RequestId) -> Option<Pending> {
        let request = self.take(id)?;
        let node = &mut self.nodes[request.command.id.node().index()];
        node.has_failed |= id.0 > node.newest_replied;
        Some(request)
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.iter().map(|node| node.pending.len()).sum()
    }

    /// Returns the unresponsive nodes: those with an overdue request.
    pub(super) fn unresponsive(&self, now: Instant) -> NodeSet {
        let is_unresponsive = |node: &NodeId| self.nodes[node.index()].has_overdue(now, 1);
        self.quorum.nodes().iter().filter(is_unresponsive).collect()
    }

    /// Returns until when to wait for in-flight releases, or `None` if no healthy node has
    /// any.
    ///
    /// A node with a backlog misses the deadlines of its releases. It is still worth waiting for,
    /// as long as it keeps replying.
    pub(super) fn releases_awaited_until(&self, now: Instant) -> Option<Instant> {
        let releasing = self.nodes.iter().filter(|node| node.releases > 0);
        releasing.filter_map(|node| node.healthy_until).filter(|until| now < *until).max()
    }

    /// Merges `command` into the in-flight request `id`, so that one reply completes both. They
    /// must be the same release, and the request must not be overdue. Returns `false` if `command`
    /// has to be sent separately.
    ///
    /// The session repeats a release if a node accepts the acquire after the release was sent (R6).
    /// Without merging, the slowest node would get three commands per lock instead of two, and fall
    /// further behind.
    pub(super) fn merge(&mut self, now: Instant, id: RequestId, command: &Command) -> bool {
        let node = &mut self.nodes[command.id.node().index()];
        let Some(first) = node.pending.get_mut(&id.0) else { return false };

        // Merge only the first attempt's release. A merged release counts as done if the reply
        // reports a deletion, which shows that request `id` ran after the acquire. But a release
        // also deletes the keys of earlier attempts, so after several attempts a deletion proves
        // nothing.
        let is_first_release =
            matches!(command.op, Op::Release { token, position: None } if token.is_first_attempt());
        let is_overdue = now >= first.due().max(node.busy_until);
        let can_share = first.command.op == command.op && first.merged.is_none() && !is_overdue;
        if is_first_release && can_share {
            first.merged = Some(command.id);
        }
        is_first_release && can_share
    }

    /// Returns `true` if the request `failed`, which got `NOSCRIPT`, must be retried with the
    /// script's source. In that case, records that the retry `next` carries the source.
    ///
    /// Returns `false` if a request after `failed` has already carried the source, so that the
    /// retry can use the SHA.
    ///
    /// After a restart, all requests in flight get `NOSCRIPT`. If each retry carried the source,
    /// they would fill a low-bandwidth link for seconds.
    pub(super) fn claim_source(
        &mut self,
        node: NodeId,
        sha: &[u8],
        failed: RequestId,
        next: RequestId,
    ) -> bool {
        let latest = self.nodes[node.index()].sources.entry(sha.into()).or_insert(failed);
        let is_needed = latest.0 <= failed.0;
        if is_needed {
            *latest = next;
        }
        is_needed
    }

    /// Returns `true` if `command` need not be resent. That is the case if request `id` has the
    /// same operation, and is only late because the node is working through a backlog.
    pub(super) fn is_in_flight(&self, now: Instant, id: RequestId, command: &Command) -> bool {
        let node = &self.nodes[command.id.node().index()];
        let is_same = node.pending.get(&id.0).is_some_and(|it| it.command.op == command.op);
        // If a later request already has its reply, request `id` may have been lost, so it does not
        // count as in flight.
        is_same && id.0 > node.newest_replied && node.has_backlog(now)
    }

    /// Returns `true` if no request to `node` has failed or become overdue since its latest reply.
    pub(super) fn works(&self, now: Instant, node: NodeId) -> bool {
        self.nodes[node.index()].works(now)
    }

    /// Returns until when the requests to `node` count as queued, and not as lost (R9).
    pub(super) fn busy_until(&self, node: NodeId) -> Instant {
        self.nodes[node.index()].busy_until
    }

    pub(super) fn has_majority(&self, now: Instant) -> bool {
        let working = self.quorum.nodes().iter().filter(|node| self.works(now, *node));
        working.count() >= self.quorum.majority()
    }

    /// Returns `true` if `node` has so many overdue requests that further ones would only pile up.
    pub(super) fn is_behind(&self, now: Instant, node: NodeId) -> bool {
        let is_usable = |node: &NodeRequests| !node.has_overdue(now, MAX_OVERDUE_IF_NEEDED);
        // If too few nodes are usable, each attempt fails immediately. It frees its slot for the
        // next one, so the window would not keep these attempts from flooding the usable nodes.
        let can_succeed =
            || self.nodes.iter().filter(|it| is_usable(it)).count() >= self.quorum.majority();

        let node = &self.nodes[node.index()];
        let is_needed = || !self.has_majority(now) && is_usable(node) && can_succeed();
        (node.has_overdue(now, MAX_OVERDUE) && !is_needed()) || self.lags(now, node)
    }

    /// Returns `true` if `node` keeps replying, but is far behind a majority of the nodes.
    fn lags(&self, now: Instant, node: &NodeRequests) -> bool {
        let keeps_up = |it: &&NodeRequests| it.works(now) && !it.has_late(now, MAX_BACKLOG);
        node.has_late(now, MAX_BACKLOG)
            && self.nodes.iter().filter(keeps_up).count() >= self.quorum.majority()
    }

    /// Returns `true` if `node` has no pending request, or even its newest one is overdue. Only a
    /// new request can then show that the node has recovered.
    pub(super) fn needs_probe(&self, now: Instant, node: NodeId) -> bool {
        self.nodes[node.index()].pending.last_key_value().is_none_or(|(_, it)| it.due() <= now)
    }
}

impl NodeRequests {
    fn take(&mut self, id: u64) -> Option<Pending> {
        let request = self.pending.remove(&id)?;
        self.releases -= usize::from(request.is_release());
        Some(request)
    }

    fn works(&self, now: Instant) -> bool {
        !self.has_failed && !self.has_overdue(now, 1)
    }

    fn has_backlog(&self, now: Instant) -> bool {
        Some(now) < self.healthy_until && self.has_late(now, 1)
    }

    /// Returns `true` if at least `count` requests are overdue: late, and not just queued (R9).
    fn has_overdue(&self, now: Instant, count: usize) -> bool {
        now >= self.busy_until && self.has_late(now, count)
    }

    /// Returns `true` if at least `count` requests were sent a node timeout ago.
    ///
    /// Requests older than `newest_replied` do not count. The node has replied to a newer request,
    /// so the fault lies with the older requests' connection, and not with the node.
    fn has_late(&self, now: Instant, count: usize) -> bool {
        if self.pending.len() < count {
            return false;
        }

        let open = self.pending.range(self.newest_replied..);
        open.take_while(|(_, it)| it.due() <= now).nth(count - 1).is_some()
    }
}
