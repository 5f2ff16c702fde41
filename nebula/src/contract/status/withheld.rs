//! Replaces an internal error status with an opaque reference id, and logs the details.

use std::cell::Cell;
use std::mem::DropGuard;
use std::time::Duration;

use nebula_util::log_throttle::LogThrottle;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::value::{Reference, Status};
use crate::contract::context::current_service;

thread_local! {
    /// The service whose reply this thread is converting to its public form.
    static PUBLIC_REPLY_SERVICE: Cell<Option<&'static str>> = const { Cell::new(None) };
    /// Whether the errors on this thread are samples, which must not be logged.
    static IS_SAMPLE: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread is writing a reply for a client outside the cluster.
pub(crate) fn is_public_reply() -> bool {
    PUBLIC_REPLY_SERVICE.get().is_some()
}

/// Runs code that writes a reply of this service for a client outside the cluster. Withheld details
/// are logged with the service name.
pub(crate) fn with_public_reply<T>(service: &'static str, run: impl FnOnce() -> T) -> T {
    let _outer = DropGuard::new(PUBLIC_REPLY_SERVICE.replace(Some(service)), |outer| {
        PUBLIC_REPLY_SERVICE.set(outer)
    });
    run()
}

/// Runs code that converts sample errors to public statuses, without logging the withheld details.
#[cfg(feature = "json")]
pub(crate) fn unlogged<T>(run: impl FnOnce() -> T) -> T {
    let _outer = DropGuard::new(IS_SAMPLE.replace(true), |outer| IS_SAMPLE.set(outer));
    run()
}

/// Logs a status whose code a client gets, but not its message. An outage fails every request in this
/// way, and no reference leads to the line, so it is rate-limited.
pub(super) fn log_message(status: &Status, error: &str) {
    static THROTTLE: Mutex<LogThrottle> = Mutex::new(LogThrottle::new(10, Duration::from_secs(10)));

    if IS_SAMPLE.get() {
        return;
    }
    let Some(suppressed) = THROTTLE.lock().may_log(Instant::now()) else { return };
    tracing::warn!(
        target: "nebula::status::withheld",
        service = PUBLIC_REPLY_SERVICE.get().or_else(current_service),
        error,
        suppressed,
        "message withheld from the caller: {status}",
    );
}

/// Logs the status and returns its replacement for clients outside the cluster.
pub(super) fn withhold(status: &Status, error: &str) -> Status {
    if IS_SAMPLE.get() {
        return Status::withheld(Reference::from_bits(0));
    }
    let reference = Reference::from_bits(rand::random());
    tracing::warn!(
        target: "nebula::status::withheld",
        %reference,
        service = PUBLIC_REPLY_SERVICE.get().or_else(current_service),
        error,
        code = status.code(),
        http = status.http(),
        data = ?status.0.data,
        "withheld from the caller: {status}",
    );
    Status::withheld(reference)
}
