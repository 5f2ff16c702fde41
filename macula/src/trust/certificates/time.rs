//! The times of certificates: whole seconds since the Unix epoch.

use std::fmt;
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

/// Displays a time in the format of RFC 3339, such as `2027-01-31T09:30:00Z`.
#[derive(Clone, Copy, Debug)]
pub struct Utc(pub SystemTime);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = unix_seconds(self.0);
        let leap_day = |year: u64| {
            let is_leap =
                year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
            u64::from(is_leap)
        };

        let mut days = seconds / 86_400;
        let mut year = 1970;
        while days >= 365 + leap_day(year) {
            days -= 365 + leap_day(year);
            year += 1;
        }

        // December is not listed, because it takes the remaining days.
        let mut month = 1;
        for length in [31, 28 + leap_day(year), 31, 30, 31, 30, 31, 31, 30, 31, 30] {
            if days < length {
                break;
            }
            days -= length;
            month += 1;
        }

        write!(f, "{year}-{month:02}-{:02}T", days + 1)?;
        write!(f, "{:02}:{:02}:{:02}Z", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_displayed_in_utc() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_798_761_599, "2026-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
            (u64::MAX, "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!(Utc(system_time(seconds)).to_string(), text);
        }
    }
}
