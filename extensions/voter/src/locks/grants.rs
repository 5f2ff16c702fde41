//! Puts the locks of singletons under the `serve` grant of their service.
//!
//! A node without the grant cannot acquire such a lock. If it keeps one, because its own policy is
//! missing or outdated, its session is no longer renewed, so the lock moves when the lease has
//! expired. Nothing here is replicated: a new Raft leader learns it again from the requests.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::extend::locks::{MAX_COUNT, MAX_NAME_BYTES, MAX_WAIT, SessionId};

/// How long a holder has to reload its own policy and release the lock, which spares its other locks.
const RELEASE_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long an entry is kept. A standby repeats its request twice in that time.
const RETENTION: Duration = MAX_WAIT.saturating_mul(2);

/// Times are measured from any fixed instant.
#[derive(Default)]
pub(crate) struct ServiceLocks {
    /// When a node with the grant last requested each singleton's lock. The name alone does not
    /// identify one, since an application may give its own locks any name.
    singletons: BTreeMap<String, Duration>,
    /// Since when each session has held a lock without its grant.
    denied_holders: BTreeMap<SessionId, Duration>,
}

impl ServiceLocks {
    pub(crate) fn record_singleton(&mut self, lock: &str, now: Duration) {
        self.singletons.retain(|name, at| name != lock && now < *at + RETENTION);
        if self.singletons.len() < MAX_COUNT && lock.len() <= MAX_NAME_BYTES {
            self.singletons.insert(lock.to_owned(), now);
        }
    }

    pub(crate) fn is_singleton(&self, lock: &str, now: Duration) -> bool {
        self.singletons.get(lock).is_some_and(|at| now < *at + RETENTION)
    }

    /// Records whether an open session holds a lock without its grant.
    pub(crate) fn record_holder(&mut self, session: SessionId, is_denied: bool, now: Duration) {
        if is_denied {
            self.denied_holders.retain(|_, since| now < *since + RETENTION);
            self.denied_holders.entry(session).or_insert(now);
        } else {
            self.denied_holders.remove(&session);
        }
    }

    pub(crate) fn must_expire(&self, session: SessionId, now: Duration) -> bool {
        let denied_for = self.denied_holders.get(&session).map(|since| now.saturating_sub(*since));
        denied_for.is_some_and(|time| (RELEASE_GRACE_PERIOD..RETENTION).contains(&time))
    }
}
