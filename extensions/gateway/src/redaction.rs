//! Decides whether clients see an application error that has no status.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use nebula::call::Executed;
use nebula::{CallError, Status};
use serde_json::value::RawValue;

use crate::response::CallFailure;

/// How much of a redacted error is logged.
const MAX_LOGGED_BYTES: usize = 4096;

/// Converts the errors of one exposed method, including those in its streams.
pub(crate) struct Redactor {
    method: String,
    is_enabled: bool,
    /// Set until the first warning, unless the application has chosen a setting.
    should_warn: AtomicBool,
}

impl Redactor {
    pub(crate) fn new(service: &str, method: &str, setting: Option<bool>) -> Self {
        Self {
            method: format!("{service}.{method}"),
            is_enabled: setting.unwrap_or(false),
            should_warn: AtomicBool::new(setting.is_none()),
        }
    }

    pub(crate) fn apply(&self, error: CallError<Box<RawValue>>) -> CallFailure {
        let failure = CallFailure::from(error);
        let CallFailure::Application(error) = &failure else { return failure };
        if self.is_enabled {
            let json = error.get();
            let message = json[..json.floor_char_boundary(MAX_LOGGED_BYTES)].to_owned();
            let status = Status::new("error", 500, message).with("method", &self.method);
            return CallFailure::Failed(status.internal(), Executed::Yes);
        }
        if self.should_warn.swap(false, Relaxed) {
            tracing::warn!(
                target: "nebula_gateway::response",
                method = self.method,
                "clients see the whole error of this method; implement `IntoStatus` for its type, \
                 or set `Gateway::redact_errors`"
            );
        }
        failure
    }
}
