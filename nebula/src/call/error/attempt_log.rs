//! The attempts of a failed call.

use std::fmt;
use std::sync::{Arc, LazyLock};

use super::attempt::{Attempt, Executed};
use crate::call::method::CalledMethod;
use crate::call::routing::failover::RetryLimit;

/// The capacity of a log: the maximum number of attempts per call, plus an equal number of hedges.
/// For later attempts, only their count and whether they ran the method are recorded.
pub(crate) const MAX_LOGGED_ATTEMPTS: usize = 64;

/// The attempts behind a failed call, oldest first; empty when nothing was sent.
///
/// One pointer wide, no allocation while empty, at most 64 attempts. `Display` writes one line per
/// attempt, each preceded by a line break and an indent. Attempts that differ only in their
/// duration are collapsed into the first such line.
///
/// Two logs are equal if their attempts are equal.
#[derive(Clone, Default)]
pub struct AttemptLog(Option<Box<LogDetails>>);

#[derive(Clone, Default)]
pub(super) struct LogDetails {
    attempts: Vec<Attempt>,
    /// The number of attempts beyond `MAX_LOGGED_ATTEMPTS`.
    omitted: usize,
    executed: Executed,
    /// The requests cannot run the method, however they end.
    runs_nothing: bool,
    /// Why the call was not retried, although its method allows that.
    pub(super) retry_limit: Option<RetryLimit>,
    /// The call went to an actor, as far as the caller knows.
    pub(super) is_keyed: bool,
    pub(super) is_idempotent: bool,
    /// How the signature of an incompatible node differs.
    pub(super) signature_change: Option<Arc<str>>,
    /// The call went through a hub, which may have failed it in place of the target.
    pub(super) is_proxied: bool,
    /// Whether the method was waiting for an item of the caller's stream, if the call is an upload.
    pub(super) is_input_awaited: Option<bool>,
    /// The service and method that were called: `Users.find`.
    pub(super) method: Option<Box<str>>,
    /// The message of an error that was deserialized, and so has lost its attempts.
    pub(super) deserialized_message: Option<Box<str>>,
}

impl PartialEq for AttemptLog {
    fn eq(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.details(), other.details());
        ours.attempts == theirs.attempts
            && ours.omitted == theirs.omitted
            && ours.executed == theirs.executed
            && ours.retry_limit == theirs.retry_limit
            && ours.deserialized_message == theirs.deserialized_message
    }
}

impl Eq for AttemptLog {}

impl AttemptLog {
    /// The attempts kept, oldest first.
    pub fn attempts(&self) -> &[Attempt] {
        self.0.as_ref().map_or(&[], |inner| &inner.attempts)
    }

    /// Whether the method ran: `Yes` if it ran in any attempt, otherwise `Unknown` if it may have
    /// run, otherwise `No`. An empty log returns `No`.
    pub fn executed(&self) -> Executed {
        self.0.as_ref().map_or(Executed::No, |inner| inner.executed)
    }

    /// The contents of the log, or their defaults if nothing was recorded.
    pub(super) fn details(&self) -> &LogDetails {
        static EMPTY: LazyLock<LogDetails> = LazyLock::new(LogDetails::default);
        self.0.as_deref().unwrap_or_else(|| &EMPTY)
    }

    /// Creates the log of an error that was deserialized.
    pub(super) fn from_deserialized_message(message: &str, executed: Executed) -> Self {
        let deserialized_message = Some(message.into());
        Self(Some(Box::new(LogDetails { deserialized_message, executed, ..LogDetails::default() })))
    }

    /// Creates the log of requests that cannot run the method.
    pub(crate) fn running_nothing() -> Self {
        Self(Some(Box::new(LogDetails { runs_nothing: true, ..LogDetails::default() })))
    }

    /// Adds an attempt after the existing ones.
    pub(crate) fn push(&mut self, mut attempt: Attempt) {
        let inner = self.0.get_or_insert_default();
        if inner.runs_nothing {
            attempt.executed = Executed::No;
        }
        inner.executed = inner.executed.or(attempt.executed);
        if inner.attempts.len() < MAX_LOGGED_ATTEMPTS {
            inner.attempts.push(attempt);
        } else {
            inner.omitted = inner.omitted.saturating_add(1);
        }
    }

    /// Records why the call is not retried.
    pub(crate) fn with_retry_limit(mut self, limit: Option<RetryLimit>) -> Self {
        self.0.get_or_insert_default().retry_limit = limit;
        self
    }

    /// Takes the log, and labels it with the method name for error messages.
    #[cold]
    pub(crate) fn take(&mut self, method: &CalledMethod) -> Self {
        let (service, name) = method.names();
        let mut log = std::mem::take(self);
        let inner = log.0.get_or_insert_default();
        inner.method = Some(format!("{service}.{name}").into());
        inner.is_keyed = method.contract().is_some_and(|(service, _)| service.is_keyed());
        log.with_idempotence(method.is_idempotent())
    }

    /// Records whether the method is idempotent, for the advice on retrying.
    pub(crate) fn with_idempotence(mut self, is_idempotent: bool) -> Self {
        self.0.get_or_insert_default().is_idempotent = is_idempotent;
        self
    }

    pub(crate) fn set_signature_change(&mut self, change: Option<Arc<str>>) {
        self.0.get_or_insert_default().signature_change = change;
    }

    pub(crate) fn proxied(mut self, is_proxied: bool) -> Self {
        self.0.get_or_insert_default().is_proxied = is_proxied;
        self
    }

    pub(crate) fn set_input_awaited(&mut self, is_awaited: bool) {
        self.0.get_or_insert_default().is_input_awaited = Some(is_awaited);
    }

    /// The name of the last node tried.
    pub(crate) fn last_node_name(&self) -> Option<&str> {
        self.attempts().last().map(|attempt| &*attempt.name)
    }
}

impl From<Attempt> for AttemptLog {
    fn from(attempt: Attempt) -> Self {
        let mut log = Self::default();
        log.push(attempt);
        log
    }
}

impl fmt::Display for AttemptLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(inner) = &self.0 else { return Ok(()) };
        for (index, attempt) in inner.attempts.iter().enumerate() {
            let is_duplicate =
                |other: &&Attempt| **other == Attempt { elapsed: other.elapsed, ..attempt.clone() };
            if inner.attempts.iter().take(index).any(|earlier| is_duplicate(&earlier)) {
                continue;
            }
            write!(f, "\n  {}. {attempt}", index + 1)?;
            if let times @ 2.. = inner.attempts.iter().filter(is_duplicate).count() {
                write!(f, " ({times} times)")?;
            }
        }
        match inner.omitted {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}

impl fmt::Debug for AttemptLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = self.details().deserialized_message.as_deref();
        f.debug_list().entries(message).entries(self.attempts()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::call::error::attempt::tests::attempt;

    #[test]
    fn log_is_one_pointer_wide() {
        assert_eq!(size_of::<AttemptLog>(), size_of::<usize>());
    }

    #[test]
    fn log_combines_the_execution_of_all_attempts() {
        use Executed::{No, Unknown, Yes};
        let table: [(&[Executed], Executed); 7] = [
            (&[], No),
            (&[No, No], No),
            (&[No, Unknown], Unknown),
            (&[Unknown, No], Unknown),
            (&[Unknown, Yes, No], Yes),
            (&[Yes, Unknown], Yes),
            (&[Unknown, Unknown], Unknown),
        ];
        for (attempts, expected) in table {
            let mut log = AttemptLog::default();
            for executed in attempts {
                log.push(attempt("a", *executed));
            }
            assert_eq!(log.executed(), expected, "{attempts:?}");
        }
    }

    #[test]
    fn log_counts_attempts_over_its_bound() {
        let mut log = AttemptLog::default();
        for _ in 0..MAX_LOGGED_ATTEMPTS {
            log.push(attempt("a", Executed::No));
        }
        log.push(attempt("late", Executed::Unknown));
        assert_eq!(log.attempts().len(), MAX_LOGGED_ATTEMPTS);
        assert_eq!(log.executed(), Executed::Unknown);
        assert!(log.to_string().ends_with("\n  and 1 more"), "{log}");

        log.push(attempt("b", Executed::Yes));
        assert_eq!(log.executed(), Executed::Yes);
        assert!(log.to_string().ends_with("\n  and 2 more"), "{log}");
    }

    #[test]
    fn earlier_attempts_come_first() {
        let mut log = AttemptLog::from(attempt("first", Executed::Unknown));
        log.push(attempt("second", Executed::No));
        assert_eq!(
            log.to_string(),
            "\n  1. first (direct), run phase, after 12.0ms: timed out; may have run\
             \n  2. second (direct), dial phase, after 12.0ms: unreachable: no route to host; \
             did not run"
        );
    }

    #[test]
    fn log_prints_attempts_once_when_they_differ_only_in_duration() {
        let mut log = AttemptLog::default();
        for (millis, name) in (1..).zip(["a", "b", "a", "a", "b"]) {
            let elapsed = Duration::from_millis(millis);
            log.push(Attempt { elapsed, ..attempt(name, Executed::No) });
        }
        log.push(attempt("a", Executed::Unknown));
        assert_eq!(
            log.to_string(),
            "\n  1. a (direct), dial phase, after 1.0ms: unreachable: no route to host; did not run \
             (3 times)\
             \n  2. b (direct), dial phase, after 2.0ms: unreachable: no route to host; did not run \
             (2 times)\
             \n  6. a (direct), run phase, after 12.0ms: timed out; may have run"
        );
        assert_eq!(log.attempts().len(), 6);
    }
}
