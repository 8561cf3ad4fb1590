//! Rules, by which the proxy injects faults into individual commands.
//!
//! A rule pairs a `Match`, which selects commands, with a `Fault`, such as a delay. It *fires* each
//! time that it applies its fault, until the test *releases* it through its `Rule` handle. The
//! commands that it has fired on are its *hits*.
//!
//! The proxy keeps the matchers in `Rules`. It reports to the handles through `RuleShared`.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::live::PATIENCE;

/// A command as a client sent it.
#[derive(Clone, PartialEq, Eq)]
pub struct Command {
    connection: usize,
    args: Vec<Vec<u8>>,
}

impl Command {
    pub(in crate::live) fn new(connection: usize, args: Vec<Vec<u8>>) -> Self {
        Self { connection, args }
    }

    /// Returns the number of the command's connection, counted from 1 in order of acceptance.
    #[must_use]
    pub fn connection(&self) -> usize {
        self.connection
    }

    /// Returns the command's name in upper case, such as `SET`.
    #[must_use]
    pub fn name(&self) -> String {
        self.arg(0).to_ascii_uppercase()
    }

    /// Returns all arguments, starting with the command's name.
    #[must_use]
    pub fn args(&self) -> &[Vec<u8>] {
        &self.args
    }

    /// Returns the argument at `index` as text, or an empty string if it is missing. Index 0 is the
    /// command's name.
    #[must_use]
    pub fn arg(&self, index: usize) -> Cow<'_, str> {
        self.args.get(index).map(|arg| String::from_utf8_lossy(arg)).unwrap_or_default()
    }

    /// Returns whether the command has this name, ignoring case.
    #[must_use]
    pub fn is(&self, name: &str) -> bool {
        self.args[0].eq_ignore_ascii_case(name.as_bytes())
    }
}

/// Omits the arguments, which may be tokens or passwords.
impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} {} ({} arguments)", self.connection, self.name(), self.args.len() - 1)
    }
}

type Predicate = Box<dyn Fn(&Command) -> bool + Send>;

/// Selects the commands that a fault applies to.
pub struct Match {
    name: Option<String>,
    nth: Option<usize>,
    predicate: Option<Predicate>,
}

impl Match {
    /// Matches every command, including those of a client's handshake.
    #[must_use]
    pub fn any() -> Self {
        Self { name: None, nth: None, predicate: None }
    }

    /// Matches every command with this name, ignoring case.
    #[must_use]
    pub fn command(name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..Self::any() }
    }

    /// Restricts the match to commands for which `predicate` returns `true`.
    ///
    /// The predicate runs on the proxy's thread, so it must not block or call the proxy.
    #[must_use]
    pub fn when(self, predicate: impl Fn(&Command) -> bool + Send + 'static) -> Self {
        Self { predicate: Some(Box::new(predicate)), ..self }
    }

    /// Restricts the match to the `n`th matching command after the injection, counted from 1.
    ///
    /// # Panics
    ///
    /// If `n` is 0.
    #[must_use]
    pub fn nth(self, n: usize) -> Self {
        assert!(n > 0, "the first match is number 1");
        Self { nth: Some(n), ..self }
    }

    /// Checks the name and the predicate. `Rules::fire` checks `nth`, because it keeps the count.
    fn matches(&self, command: &Command) -> bool {
        let has_name = self.name.as_ref().is_none_or(|name| command.is(name));
        has_name && self.predicate.as_ref().is_none_or(|predicate| predicate(command))
    }
}

impl fmt::Debug for Match {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.as_deref().unwrap_or("any command");
        let predicate = self.predicate.as_ref().map_or("", |_| " when a predicate holds");
        let nth = self.nth.map(|n| format!(", number {n}")).unwrap_or_default();
        write!(f, "{name}{predicate}{nth}")
    }
}

/// The fault for a command that a rule matches.
///
/// A network, or a client that retries, can cause each of these faults. A TCP connection may lose
/// its tail but never its middle, and keeps its order: a delayed or held frame blocks the later
/// frames on its connection, and no frame follows a lost frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// The server gets the command this much later, even if the client is gone by then.
    DelayRequest(Duration),
    /// The client gets the reply this much later.
    DelayReply(Duration),
    /// The server gets the command when the rule is released, even if the client is gone by then.
    HoldRequest,
    /// The server runs the command, but the client gets the reply only when the rule is released.
    HoldReply,
    /// The server gets neither the command nor any later one on this connection.
    DropRequest(Then),
    /// The server runs the command, and the client gets neither its reply nor any later reply on
    /// this connection. With [`Then::Hang`] later commands still reach the server.
    DropReply(Then),
    /// The server gets the command twice in a row, and the client gets the first reply.
    Duplicate,
}

/// The behavior of a connection after it has lost a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Then {
    /// The connection stays open, but becomes unresponsive.
    Hang,
    /// The connection is reset.
    Reset,
}

/// A handle to an injected fault, which counts how often it has fired and can end it.
///
/// Dropping the handle does not release the rule.
#[derive(Clone, Debug)]
pub struct Rule {
    shared: Arc<RuleShared>,
}

/// The part of a rule that its handles share with the proxy's connections.
#[derive(Debug)]
pub(super) struct RuleShared {
    /// A description of the rule, for errors.
    what: String,
    pub(super) fault: Fault,
    progress: watch::Sender<Progress>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// How many commands the rule has fired on.
    hits: usize,
    /// How many of those commands the server has replied to.
    replied: usize,
    is_released: bool,
}

impl Rule {
    /// Returns how many commands the rule has fired on, including those that it still holds.
    #[must_use]
    pub fn hits(&self) -> usize {
        self.shared.progress.borrow().hits
    }

    /// Returns how many affected commands the server has replied to, even if the reply was dropped.
    #[must_use]
    pub fn replied(&self) -> usize {
        self.shared.progress.borrow().replied
    }

    /// Waits until the rule has fired on `n` commands in total.
    ///
    /// # Errors
    ///
    /// If that takes longer than 10 s.
    pub async fn wait_hits(&self, n: usize) -> Result<(), NoEffect> {
        self.wait(&format!("to strike {n}"), |progress| progress.hits >= n).await
    }

    /// Waits until the server has replied to `n` of the commands that the rule fired on. A
    /// duplicated command counts once both copies have a reply.
    ///
    /// # Errors
    ///
    /// If that takes longer than 10 s.
    pub async fn wait_replied(&self, n: usize) -> Result<(), NoEffect> {
        self.wait(&format!("to see {n} answered"), |progress| progress.replied >= n).await
    }

    /// Disables the rule, and forwards the requests and replies that it holds.
    ///
    /// Held requests reach the server soon after this call returns; see
    /// [`wait_replied`](Self::wait_replied). Dropped frames stay lost.
    pub fn release(&self) {
        self.shared.release();
    }

    /// Waits until the rule's progress satisfies `is_reached`. `goal` describes that in the error.
    async fn wait(
        &self,
        goal: &str,
        mut is_reached: impl FnMut(&Progress) -> bool,
    ) -> Result<(), NoEffect> {
        let mut progress = self.shared.progress.subscribe();
        let waiting = progress.wait_for(|now| is_reached(now));
        if tokio::time::timeout(PATIENCE, waiting).await.is_ok() {
            return Ok(());
        }

        let state = *self.shared.progress.borrow();
        Err(NoEffect(format!("the rule for {} was {goal}, but: {state:?}", self.shared.what)))
    }
}

/// A rule did not have the expected effect within 10 s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoEffect(String);

impl fmt::Display for NoEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for NoEffect {}

impl RuleShared {
    fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_modify(change);
    }

    fn release(&self) {
        self.update(|progress| progress.is_released = true);
    }

    pub(super) fn note_fired(&self) {
        self.update(|progress| progress.hits += 1);
    }

    pub(super) fn count_reply(&self) {
        self.update(|progress| progress.replied += 1);
    }

    pub(super) async fn wait_released(&self) {
        let mut progress = self.progress.subscribe();
        // Ignore the result. Waiting fails only if the sender is dropped, and `self` owns the
        // sender.
        let _ = progress.wait_for(|now| now.is_released).await;
    }

    fn is_released(&self) -> bool {
        self.progress.borrow().is_released
    }
}

/// The active rules. If several match a command, the first injected rule fires.
#[derive(Debug, Default)]
pub(super) struct Rules {
    active: Vec<ActiveRule>,
}

#[derive(Debug)]
struct ActiveRule {
    matcher: Match,
    /// How many commands have matched so far, to find the one that `Match::nth` selects.
    match_count: usize,
    shared: Arc<RuleShared>,
}

impl Rules {
    pub(super) fn add(&mut self, matcher: Match, fault: Fault) -> Rule {
        let what = format!("{matcher:?}: {fault:?}");
        let shared = Arc::new(RuleShared { what, fault, progress: watch::Sender::default() });
        self.active.push(ActiveRule { matcher, match_count: 0, shared: Arc::clone(&shared) });
        Rule { shared }
    }

    pub(super) fn release_all(&mut self) {
        for active in self.active.drain(..) {
            active.shared.release();
        }
    }

    /// Returns the first rule that fires on this command. Later rules do not see the command.
    ///
    /// The caller applies the fault, and reports that with `note_fired`.
    pub(super) fn fire(&mut self, command: &Command) -> Option<Arc<RuleShared>> {
        self.active.retain(|active| !active.shared.is_released());

        for active in &mut self.active {
            if !active.matcher.matches(command) {
                continue;
            }

            active.match_count += 1;
            if active.matcher.nth.is_none_or(|n| n == active.match_count) {
                return Some(Arc::clone(&active.shared));
            }
        }
        None
    }
}
