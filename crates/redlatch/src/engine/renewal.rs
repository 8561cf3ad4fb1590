//! Spreads the renewals of many locks over time.

use std::time::Duration;

use redlatch_core::{Config, Instant, Lease};

/// The engine spreads renewals over time once it has this many active locks. Without spreading,
/// locks that were acquired together would always be renewed together.
pub(crate) const MIN_LOCKS_TO_SPREAD: usize = 16;
/// The renewal interval is divided into this many time slots. Locks in the same slot are renewed
/// together, and share one write per node.
const SLOTS: u64 = 64;

/// Returns when to renew a lease for the first time: in a random time slot, before the session
/// would renew it. Later renewals follow at the normal interval, so the lease keeps its slot.
///
/// Returns `None` if the lock is not renewed, or if the slot would not come before the session's
/// own renewal.
pub(crate) fn first_renewal(config: &Config, now: Instant, lease: &Lease) -> Option<Instant> {
    config.renewal()?;

    // The renewal interval is a third of the validity, because that is when the core renews.
    let interval = u64::try_from(config.validity().as_nanos() / 3).ok()?;
    let slot = (interval / SLOTS).max(1);

    // Use the nonce's last byte as the random number. The first half of the nonce would not do: it
    // is the client's id, which is the same for all its locks.
    let [.., random] = lease.token.nonce();
    // Never pick the last slot. The time is rounded up to a slot boundary below, which adds up to
    // one more slot, and the result must still lie within the renewal interval.
    let number = u64::from(random) % (SLOTS - 1);

    let at = now.as_nanos().checked_add(number * slot)?.checked_next_multiple_of(slot)?;
    (at < now.as_nanos() + interval).then(|| Instant::ZERO.saturating_add(Duration::from_nanos(at)))
}

#[cfg(test)]
mod tests {
    use redlatch_core::{Quorum, Renewal, Token, Ttl};

    use super::*;

    fn config() -> Config {
        let ttl = Ttl::new(Duration::from_secs(10)).unwrap();
        Config::new(Quorum::of(5).unwrap(), ttl).unwrap()
    }

    fn with_renewal() -> Config {
        config().with_renewal(Renewal::up_to(Duration::from_mins(1)))
    }

    fn lease(number: u8) -> Lease {
        let valid_until = Instant::ZERO.saturating_add(Duration::from_secs(10));
        Lease { token: Token::new(u128::from(number).to_be_bytes(), 1), fence: None, valid_until }
    }

    #[test]
    fn a_lock_without_renewal_is_not_renewed() {
        assert_eq!(first_renewal(&config(), Instant::ZERO, &lease(1)), None);
    }

    #[test]
    fn renewals_of_one_instant_are_spread_over_a_third_of_the_validity() {
        let config = with_renewal();
        let now = Instant::ZERO.saturating_add(Duration::from_millis(1234));
        let mut times: Vec<_> = (0..=u8::MAX)
            .filter_map(|number| first_renewal(&config, now, &lease(number)))
            .map(|at| at.saturating_duration_since(now))
            .collect();
        times.sort_unstable();
        let third = config.validity() / 3;
        assert!(times.first() < Some(&(third / 32)) && times.last() > Some(&(third * 30 / 32)));
        assert!(times.iter().all(|time| *time < third), "before the core renews");
        times.dedup();
        assert!((60..=64).contains(&times.len()), "{} instants", times.len());
    }

    #[test]
    fn locks_of_different_instants_share_their_slots() {
        let config = with_renewal();
        let slot = config.validity().as_nanos() as u64 / 3 / SLOTS;
        for micros in [0, 400, 50_000] {
            let now = Instant::ZERO.saturating_add(Duration::from_micros(micros));
            let at = first_renewal(&config, now, &lease(7)).unwrap();
            assert_eq!(at.as_nanos() % slot, 0);
        }
    }
}
