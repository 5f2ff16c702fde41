//! Bounds on names and times.

use std::time::{Duration, SystemTime};

use crate::error::JobsError;

/// Maximum length of a key or a recurring job's name, in bytes.
const MAX_NAME_BYTES: usize = 256;
/// Cap on delays, periods and times since the Unix epoch: 1000 years.
const MAX_DURATION: Duration = Duration::from_secs(1000 * 365 * 86_400);
/// Retry delay after a database error.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Caps a duration, and rounds it down to whole milliseconds.
pub(crate) fn clamp_to_millis(time: Duration) -> Duration {
    Duration::from_millis(time.min(MAX_DURATION).as_millis() as u64)
}

/// The time since the Unix epoch, capped and in whole milliseconds.
pub(crate) fn since_epoch(time: SystemTime) -> Duration {
    clamp_to_millis(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn check_name(subject: &str, name: &str) -> Result<(), JobsError> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains('\0') {
        let message =
            format!("{subject} must be 1 to {MAX_NAME_BYTES} bytes long and contain no NUL byte");
        return Err(JobsError::Invalid(message));
    }
    Ok(())
}

pub(crate) fn check_method(method: &str) -> Result<(), JobsError> {
    check_name("method name", method)?;
    match method.rsplit_once('.') {
        Some((service, name)) if !service.is_empty() && !name.is_empty() => Ok(()),
        _ => Err(JobsError::Invalid(format!(
            "invalid method {method:?}: expected `Service.method`, such as `Mail.send`"
        ))),
    }
}
