//! Leader election: a candidate stops on permanent failures and retries after all others.

use core::time::Duration;

use super::Failure;

/// How long a candidate waits in the queues of the nodes before it joins them again.
pub const CAMPAIGN: Duration = Duration::from_hours(1);
/// The pause after a term as leader, or after a campaign (one try to be elected) that has found the
/// lock held. With some options, a term or a campaign ends immediately, so `lead` would spin
/// without this pause.
pub const SHORT_PAUSE: Duration = Duration::from_millis(250);
const LONG_BACKOFF: Duration = Duration::from_secs(1);
/// How many times a candidate may be denied access before `lead` fails. A denial can be transient:
/// a server that has just started may not have its users yet, and a client that fetches its
/// password may get a new one.
const MAX_DENIALS: u32 = 6;

/// Tracks a candidate's failed campaigns, to decide when it retries and when `lead` fails.
#[derive(Clone, Copy, Debug, Default)]
pub struct Candidacy {
    /// How often the candidate was denied access since it last found the lock held by another
    /// client.
    pub denials: u32,
}

impl Candidacy {
    /// Returns the pause before the next campaign, or `None` if `lead` ends with this failure.
    pub const fn handle_failure(&mut self, failure: Failure) -> Option<Duration> {
        match failure {
            Failure::Contended => {
                self.denials = 0;
                return Some(SHORT_PAUSE);
            }
            Failure::Outage | Failure::Suspended => {}
            Failure::Denied => self.denials = self.denials.saturating_add(1),
            Failure::Invalid => return None,
        }
        if self.denials < MAX_DENIALS { Some(LONG_BACKOFF) } else { None }
    }
}
