//! The leader's record of the last renewal of each lock session: [`SessionTimes`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::extend::locks::SessionId;

use super::table::LeaderId;

/// The time of each session's last renewal, by the leader's local clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionTimes {
    leader: Option<LeaderId>,
    renewed_at: BTreeMap<SessionId, Duration>,
}

impl SessionTimes {
    /// Records that this voter is the leader. Call this before any other method.
    ///
    /// Times from another term are discarded, because another leader may have received renewals in
    /// between.
    pub(crate) fn set_leader(&mut self, leader: LeaderId) {
        if self.leader != Some(leader) {
            *self = Self { leader: Some(leader), renewed_at: BTreeMap::new() };
        }
    }

    /// Records a renewal.
    pub(crate) fn record_renewal(&mut self, session: SessionId, now: Duration) {
        self.renewed_at.insert(session, now);
    }

    /// Returns the `open_sessions`, which must be sorted, that this leader has not heard from
    /// for `timeout`. A session seen for the first time counts as renewed now.
    pub(crate) fn expired(
        &mut self,
        open_sessions: &[SessionId],
        now: Duration,
        timeout: Duration,
    ) -> Vec<SessionId> {
        self.renewed_at.retain(|session, _| open_sessions.binary_search(session).is_ok());
        let mut is_expired =
            |session: &SessionId| now >= *self.renewed_at.entry(*session).or_insert(now) + timeout;
        open_sessions.iter().filter(|session| is_expired(session)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn expired(times: &mut SessionTimes, term: u64, seconds: u32) -> Vec<SessionId> {
        times.set_leader(LeaderId { term, voter: 1 });
        times.expired(&[1, 2], seconds * SECOND, 10 * SECOND)
    }

    #[test]
    fn session_expires_one_timeout_after_its_last_renewal() {
        let mut times = SessionTimes::default();
        assert!(expired(&mut times, 1, 100).is_empty());
        times.record_renewal(2, 105 * SECOND);
        assert!(expired(&mut times, 1, 109).is_empty());
        assert_eq!(expired(&mut times, 1, 110), [1]);
        assert_eq!(expired(&mut times, 1, 115), [1, 2]);
    }

    #[test]
    fn new_term_restarts_all_timeouts() {
        let mut times = SessionTimes::default();
        assert!(expired(&mut times, 1, 100).is_empty());
        assert!(expired(&mut times, 2, 110).is_empty());
        assert_eq!(expired(&mut times, 2, 120), [1, 2]);
    }
}
