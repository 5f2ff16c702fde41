//! Replaces an internal status by a reference and logs the details.

use std::cell::Cell;

use super::value::{Reference, Status};
use crate::context::current_service;

thread_local! {
    /// The service whose reply is being made public on this thread.
    static REPLYING: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Runs code outside of a handler, so that what it withholds is logged with this service.
#[cfg(feature = "json")]
pub(crate) fn for_service<T>(service: &'static str, run: impl FnOnce() -> T) -> T {
    struct OuterServiceGuard(Option<&'static str>);
    impl Drop for OuterServiceGuard {
        fn drop(&mut self) {
            REPLYING.set(self.0);
        }
    }
    let _outer = OuterServiceGuard(REPLYING.replace(Some(service)));
    run()
}

/// Logs the status and returns the one for clients outside the cluster.
pub(super) fn withhold(status: &Status, error: &str) -> Status {
    let reference = Reference::from_bits(rand::random());
    tracing::warn!(
        %reference,
        service = REPLYING.get().or_else(current_service),
        error,
        code = status.code(),
        http = status.http(),
        data = ?status.0.data,
        "withheld from the caller: {status}",
    );
    Status::withheld(reference)
}
