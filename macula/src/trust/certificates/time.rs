//! The times of certificates: whole seconds since the Unix epoch.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The end of the year 9999, the last time that X.509 can express.
pub(crate) const MAX_TIME: u64 = 253_402_300_799;

pub(crate) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs().min(MAX_TIME))
}

pub(crate) fn system_time(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.min(MAX_TIME))
}

/// Whether `now` is in the last quarter of a validity, or later.
pub(crate) fn is_due_for_renewal(issued: u64, expires: u64, now: u64) -> bool {
    now > expires - expires.saturating_sub(issued) / 4
}

/// Whether the expiry of a CA with this validity is worth a warning.
///
/// Its last quarter can be years, during which an alert would only be silenced. And a short-lived
/// CA is rotated automatically, as by SPIRE, which routinely signs in its last quarter.
pub(crate) fn is_ca_expiry_near(issued: u64, expires: u64, now: u64) -> bool {
    const NOTICE_SECONDS: u64 = 180 * 24 * 3600;
    const MIN_MANUAL_VALIDITY_SECONDS: u64 = 14 * 24 * 3600;

    is_due_for_renewal(issued, expires, now)
        && expires.saturating_sub(now) <= NOTICE_SECONDS
        && expires.saturating_sub(issued) >= MIN_MANUAL_VALIDITY_SECONDS
}
