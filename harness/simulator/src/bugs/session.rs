//! The shipped session with a planted bug.

use redlatch_core::wire::KeyState;
use redlatch_core::{Agreement, Config, Instant, Lease, Quorum, Tally};

use super::registry::{PlantedBug, SYNCHRONOUS, unique};
use super::{LockBug, Planted, PlantedLock, SessionBug};
use crate::check::Invariant;
use crate::session::SessionClient;
use crate::system::{Client, CoreRequest, Explorable, Input, Outbox};

/// What finds each of them.
#[rustfmt::skip]
pub(super) const BUGS: &[PlantedBug] = {
    use Invariant::*;
    use SessionBug as S;
    &[
        unique("S1", "a session does not wait for late replies",
            session(S::EndsWhenIdle), NoGhost, SYNCHRONOUS),
        unique("S2", "answers to an earlier question explain an event",
            session(S::EarlierAnswers), Explanation, SYNCHRONOUS),
        unique("S3", "an extension revives a lease whose end was seen",
            session(S::Revived), Api, SYNCHRONOUS),
        unique("S4", "a plurality says who holds a lock",
            session(S::Plurality), Explanation, SYNCHRONOUS),
        unique("S5", "an acquire is given up when one node denies access",
            session(S::OneDenial), Explanation, SYNCHRONOUS),
        unique("S6", "an acquire goes on when most nodes deny access",
            session(S::NoDenial), Termination, SYNCHRONOUS),
        unique("S7", "releases are repeated whatever they cost",
            session(S::CostlyReleases), Cost, SYNCHRONOUS),
        unique("S8", "a release that fails is not repeated",
            session(S::OneRelease), NoGhost, SYNCHRONOUS),
    ]
};

const fn session(bug: SessionBug) -> Planted {
    Planted::session(bug)
}

/// A client whose lock has a bug, or whose sessions may have one.
#[derive(Debug)]
pub enum PlantedClient {
    /// A lock without a session.
    Lock(Box<PlantedLock>),
    /// A driver of sessions.
    Session(SessionClient),
}

impl PlantedClient {
    pub(super) fn new(planted: &Planted, config: &Config) -> Self {
        if planted.lock == LockBug::None {
            Self::Session(SessionClient::with_bug(config, planted.session))
        } else {
            Self::Lock(Box::new(PlantedLock::new(planted.lock, config)))
        }
    }

    fn get(&self) -> &dyn Client<Request = CoreRequest> {
        match self {
            Self::Lock(lock) => &**lock,
            Self::Session(session) => session,
        }
    }

    fn get_mut(&mut self) -> &mut dyn Client<Request = CoreRequest> {
        match self {
            Self::Lock(lock) => &mut **lock,
            Self::Session(session) => session,
        }
    }
}

impl Client for PlantedClient {
    type Request = CoreRequest;

    fn input(&mut self, now: Instant, input: Input<CoreRequest>, out: &mut Outbox<CoreRequest>) {
        self.get_mut().input(now, input, out);
    }

    fn handle_denial(
        &mut self,
        now: Instant,
        node: usize,
        request: CoreRequest,
        out: &mut Outbox<CoreRequest>,
    ) -> bool {
        self.get_mut().handle_denial(now, node, request, out)
    }

    fn lose(&mut self, now: Instant, out: &mut Outbox<CoreRequest>) -> bool {
        self.get_mut().lose(now, out)
    }

    fn set_max_commands(&mut self, max_commands: u32) -> bool {
        self.get_mut().set_max_commands(max_commands)
    }

    fn votes(&self) -> Option<Tally> {
        self.get().votes()
    }

    fn wake_at(&self) -> Option<Instant> {
        self.get().wake_at()
    }

    fn lease(&self) -> Option<Lease> {
        self.get().lease()
    }

    fn is_idle(&self) -> bool {
        self.get().is_idle()
    }

    fn is_quiet(&self) -> bool {
        self.get().is_quiet()
    }

    fn got_reply(&self) -> bool {
        self.get().got_reply()
    }
}

impl Explorable for PlantedClient {
    type Model = PlantedLock;

    fn into_model(self) -> PlantedLock {
        match self {
            Self::Lock(lock) => *lock,
            Self::Session(session) => PlantedLock::new(LockBug::None, &session.config),
        }
    }
}

/// Who holds a lock, with the bug if it is there.
pub(super) fn agreement(
    bug: SessionBug,
    quorum: Quorum,
    answers: &[Option<KeyState>],
) -> Agreement {
    if bug != SessionBug::Plurality {
        return Agreement::of(quorum, answers);
    }
    // As many of the nodes as possible, but fewer than a majority will do.
    let quorums = (1..=answers.len()).rev().filter_map(|nodes| Quorum::of(nodes).ok());
    let mut verdicts = quorums.map(|quorum| Agreement::of(quorum, answers));
    verdicts.find(|verdict| *verdict != Agreement::Undecided).unwrap_or(Agreement::Undecided)
}
