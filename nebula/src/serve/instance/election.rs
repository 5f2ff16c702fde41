//! The election state of a singleton: a service that runs on only one node at a time.
//!
//! Each flag is a marker type, which is set by inserting it into the service's extensions.

use super::ServiceHandle;

/// Present if the service is a singleton.
struct Singleton;
/// Present while this node waits to take over the singleton.
struct Standby;
/// Present while this node runs the singleton.
pub(crate) struct Elected;

impl ServiceHandle {
    /// Whether this is a singleton on standby: another node runs it, or is about to.
    ///
    /// A standby is healthy but accepts no calls. Returns `false` while the service is
    /// [deactivated](Self::deactivate) on this node.
    pub fn stands_by(&self) -> bool {
        self.extensions().get::<Standby>().is_some() && self.is_live()
    }

    /// Whether the service is a singleton, in any state.
    pub(crate) fn is_singleton(&self) -> bool {
        self.extensions().get::<Singleton>().is_some()
    }

    pub(crate) fn is_elected(&self) -> bool {
        self.extensions().get::<Elected>().is_some()
    }

    /// The timeout of each start hook. An elected singleton must also become ready in this time.
    pub(crate) fn start_timeout(&self) -> std::time::Duration {
        self.instance.start_timeout
    }

    pub(crate) fn mark_singleton(&self) {
        self.extensions().insert(Singleton);
    }

    pub(crate) fn set_standby(&self, stands_by: bool) {
        if stands_by {
            self.extensions().insert(Standby);
        } else {
            self.extensions().remove::<Standby>();
        }
    }
}
