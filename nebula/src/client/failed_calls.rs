//! The last calls of a node that failed.

use std::collections::VecDeque;
use std::time::Duration;

use macula::sync::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::client::error::CallError;
use crate::client::span::outcome_of_error;

/// The number of calls that are kept.
const KEPT: usize = 64;
/// The longest error that is kept, in bytes.
const MAX_ERROR: usize = 1024;
/// Writing an error takes some microseconds, so that of several calls in this time only one is kept.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// The last calls that failed.
#[derive(Debug, Default)]
pub(crate) struct FailedCallLog(Mutex<VecDeque<(Instant, FailedCall)>>);

impl FailedCallLog {
    /// Stores the error of a call of this method.
    #[cold]
    pub(crate) fn note(&self, (service, method): (&str, &str), error: &CallError) {
        let now = Instant::now();
        let is_recent = |(last, _): &(Instant, _)| now.duration_since(*last) < MIN_PAUSE;
        if self.0.lock().back().is_some_and(is_recent) {
            return;
        }
        let mut text = error.to_string();
        text.truncate(text.floor_char_boundary(MAX_ERROR));
        let (service, method) = (service.to_owned(), method.to_owned());
        let cause = outcome_of_error(error).to_owned();
        let failed = FailedCall { age: Duration::ZERO, service, method, error: text, cause };
        let mut failures = self.0.lock();
        if failures.len() == KEPT {
            failures.pop_front();
        }
        failures.push_back((now, failed));
    }

    /// The calls, the newest first.
    pub(crate) fn read(&self) -> Vec<FailedCall> {
        let failures = self.0.lock();
        let aged = |(at, failed): &(Instant, FailedCall)| FailedCall {
            age: at.elapsed(),
            ..failed.clone()
        };
        failures.iter().rev().map(aged).collect()
    }
}

/// A call that a node has made to one other node, and that failed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct FailedCall {
    /// The time since it failed.
    pub age: Duration,
    /// The name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The error: why it failed, where, and whether the method has run.
    pub error: String,
    /// The kind of the error, such as `overloaded` or `no_provider`: the `outcome` of its span. Empty from older releases.
    #[serde(default)]
    pub cause: String,
}
