//! When the voter that leads has last heard of each session: [`SessionTimes`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::lock::contract::SessionId;

use crate::table::LeaderId;

/// When a leader has last heard of each session, by its own clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionTimes {
    leader: Option<LeaderId>,
    heard: BTreeMap<SessionId, Duration>,
}

impl SessionTimes {
    /// This voter leads. Times from another term are forgotten, since another leader may have heard of the sessions
    /// in between. Call it before anything else.
    pub(crate) fn begin(&mut self, leader: LeaderId) {
        if self.leader != Some(leader) {
            *self = Self { leader: Some(leader), heard: BTreeMap::new() };
        }
    }

    /// A renewal has arrived.
    pub(crate) fn heard(&mut self, session: SessionId, now: Duration) {
        self.heard.insert(session, now);
    }

    /// Those of the open sessions, which are in order, of which this leader has heard nothing for `limit`. A session that it sees for the
    /// first time counts as heard now.
    pub(crate) fn expired(
        &mut self,
        open: &[SessionId],
        now: Duration,
        limit: Duration,
    ) -> Vec<SessionId> {
        self.heard.retain(|session, _| open.binary_search(session).is_ok());
        let first = if cfg!(mutant = "new_leader_ends_sessions") { Duration::ZERO } else { now };
        let mut is_expired =
            |session: &SessionId| now >= *self.heard.entry(*session).or_insert(first) + limit;
        open.iter().filter(|session| is_expired(session)).copied().collect()
    }
}
