//! The versions of the systems under test.

use harness::versions::locked;

use crate::candidates::nats;

/// The version of a system under test, including the version of its broker.
pub fn of(candidate: &str) -> String {
    if candidate != "nats" {
        return locked(candidate);
    }
    let broker = nats::broker_version();
    format!(
        "{} with nats-server {}",
        locked("async-nats"),
        broker.as_deref().unwrap_or("(missing)")
    )
}
