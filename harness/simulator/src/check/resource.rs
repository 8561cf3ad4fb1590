//! Checks that fences protect the resource behind a simulated lock (invariant I7).
//!
//! A *fence* is a number that grows with each grant. A holder sends it with each read and write, so
//! that the resource can reject a former holder. A client *loses an update* if it overwrites a
//! value that it has not read.

use redlatch_core::Token;

use crate::check::{Checker, Invariant, Situation};
use crate::clock::TrueTime;
use crate::history::TokenName;
use crate::judge;
use crate::plan::ResourceMode;

/// A worker's read or write, and whether the resource accepted it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accessed {
    pub(crate) client: usize,
    pub(crate) resource: usize,
    pub(crate) token: Token,
    pub(crate) fence: u64,
    pub(crate) accepted: bool,
    pub(crate) is_write: bool,
    /// Whether this is a write that overwrote a value that the client had not read.
    pub(crate) lost_update: bool,
}

/// A fence that a resource has accepted, and the token of the lease that it came from.
#[derive(Clone, Copy, Debug)]
pub(super) struct AcceptedFence {
    fence: u64,
    token: Token,
}

impl Checker {
    /// Checks the resource's decision on an access (I7).
    pub(crate) fn check_access(&mut self, now: TrueTime, access: &Accessed) {
        let Accessed { client, resource, token, fence, accepted, is_write, lost_update } = *access;
        if !accepted {
            self.cover(Situation::OldFenceRejected);
            return;
        }

        // A resource that checks fewer fences is expected to lose updates.
        if lost_update && self.resource_mode == ResourceMode::FencedReadsAndWrites {
            self.report(now, client, [judge::lost_update(resource, client, Some(fence))]);
        } else if lost_update {
            self.cover(Situation::LostUpdate);
        }

        // Readers, whose tokens are shared, may have the same fence, so only writers are checked.
        let is_fenced = self.resource_mode.checks_fence(is_write);
        if is_fenced && !token.is_shared() {
            self.check_accepted_fence(now, access);
        }
    }

    /// Checks that the fences that a resource accepts never decrease, and have one writer each.
    fn check_accepted_fence(&mut self, now: TrueTime, access: &Accessed) {
        let Accessed { client, resource, token, fence, .. } = *access;

        match self.highest_accepted[resource] {
            Some(highest) if fence < highest.fence => {
                self.violate(Invariant::Resource, now, Some(client), || {
                    let highest = highest.fence;
                    format!("the resource accepted fence {fence} of c{client} after {highest}")
                });
            }
            Some(highest) if fence == highest.fence && token != highest.token => {
                self.violate(Invariant::Resource, now, Some(client), || {
                    let owner = TokenName::of(&highest.token);
                    let token = TokenName::of(&token);
                    format!("the resource accepted fence {fence} of {owner} and of {token}")
                });
            }
            Some(_) | None => {
                self.highest_accepted[resource] = Some(AcceptedFence { fence, token })
            }
        }
    }
}
