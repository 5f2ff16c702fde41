//! Deadline extensions and reply header collection.
//!
//! Guarantee: a deadline only moves later, within the number of extensions and the total time that
//! the caller allows. Both sides of a call keep a [`DeadlineBudget`] and compute the same deadline,
//! so neither has to trust the other. Extensions are whole microseconds, as on the wire, so that
//! both sides get the same sum.
//!
//! Reply headers set by the method body are tracked separately from other reply headers.
//!
//! If the body is abandoned and another answer replaces it, the body's headers are removed and the
//! others are kept.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{MAX_EXTENSIONS, MAX_TIME_LEFT};
use crate::wire::headers::fields::Field;
use crate::wire::headers::{HeaderError, Headers};

/// Longer than any process runs: about 30 years.
const UNLIMITED: Duration = Duration::from_secs(1_000_000_000);

/// The deadline of a call, and how far it may be extended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct DeadlineBudget {
    deadline: Instant,
    /// The remaining extension time. Stored as microseconds to keep the struct small, because it is
    /// copied with every call.
    extension_budget_micros: u64,
    extensions_left: u32,
}

/// The reason why a deadline was not extended.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum NotExtended {
    /// The call has finished or was cancelled.
    #[error("call has finished or was cancelled")]
    Over,
    /// The requested extension is less than a microsecond.
    #[error("extension must be at least one microsecond")]
    Nothing,
    /// The caller's limit on the number of extensions is reached.
    #[error("call has used all of its deadline extensions")]
    Spent,
    /// The deadline is already the latest that the caller allows.
    #[error("deadline is already the latest that the caller allows")]
    Latest,
}

impl DeadlineBudget {
    /// Creates a budget whose `deadline` may be extended by `extension_budget` in total, in up to `extensions`
    /// steps.
    ///
    /// `extension_budget` is capped at 24 hours and truncated to whole microseconds. `extensions` is capped at
    /// 1000.
    #[inline]
    pub fn new(deadline: Instant, extension_budget: Duration, extensions: u32) -> Self {
        let extension_budget_micros = micros(extension_budget.min(MAX_TIME_LEFT));
        Self { deadline, extension_budget_micros, extensions_left: extensions.min(MAX_EXTENSIONS) }
    }

    /// Creates a budget whose deadline cannot be extended.
    pub fn fixed(deadline: Instant) -> Self {
        Self::new(deadline, Duration::ZERO, 0)
    }

    /// Removes the deadline, so that the call may run indefinitely.
    pub fn lift(&mut self) {
        *self = Self::fixed(self.deadline + UNLIMITED);
    }

    /// The current deadline.
    #[inline]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// The remaining time by which the deadline can be extended.
    pub fn room(&self) -> Duration {
        Duration::from_micros(self.extension_budget_micros)
    }

    /// The number of extensions that are left.
    pub fn extensions(&self) -> u32 {
        self.extensions_left
    }

    /// Extends the deadline by as much of `by` as the budget allows, and returns the granted
    /// duration. Uses one extension.
    ///
    /// # Errors
    ///
    /// Returns why the deadline cannot be extended. No extension is used in that case.
    pub fn extend(&mut self, by: Duration, now: Instant) -> Result<Duration, NotExtended> {
        let requested = micros(by.min(MAX_TIME_LEFT));
        if now >= self.deadline {
            return Err(NotExtended::Over);
        }
        if requested == 0 {
            return Err(NotExtended::Nothing);
        }
        if self.extensions_left == 0 {
            return Err(NotExtended::Spent);
        }
        let granted = requested.min(self.extension_budget_micros);
        if granted == 0 {
            return Err(NotExtended::Latest);
        }
        self.extensions_left -= 1;
        self.extension_budget_micros -= granted;
        let granted = Duration::from_micros(granted);
        self.deadline += granted;
        Ok(granted)
    }
}

#[inline]
fn micros(duration: Duration) -> u64 {
    duration.as_secs() * 1_000_000 + u64::from(duration.subsec_micros())
}

#[derive(Default)]
pub(crate) struct ReplyHeaderCollector {
    all: Headers,
    /// The headers to restore if the body is abandoned. `None` until the body sets its first
    /// header.
    without_body: Option<Headers>,
    is_body_abandoned: bool,
}

impl ReplyHeaderCollector {
    /// All headers of the reply.
    pub(crate) fn all(&self) -> &Headers {
        &self.all
    }

    /// Inserts a header that does not come from the body, replacing any with the same key.
    pub(crate) fn insert(&mut self, key: &str, value: &str) -> Result<(), HeaderError> {
        let mut all = self.all.clone();
        all.insert(key, value)?;
        if let Some(without_body) = &mut self.without_body {
            // The header must also fit if the body's headers are removed, which may restore a
            // longer previous value.
            without_body.insert(key, value)?;
        }
        self.all = all;
        Ok(())
    }

    /// Inserts a header of the body. Returns false if the body was abandoned.
    pub(crate) fn insert_from_body(&mut self, key: &str, value: &str) -> Result<bool, HeaderError> {
        if self.is_body_abandoned {
            return Ok(false);
        }
        let before = self.all.clone();
        self.all.insert(key, value)?;
        self.without_body.get_or_insert(before);
        Ok(true)
    }

    /// Sets a field that does not come from the body. Returns false if it does not fit.
    pub(crate) fn set_field(&mut self, field: &impl Field) -> bool {
        self.without_body.iter_mut().chain([&mut self.all]).all(|headers| headers.set_field(field))
    }

    /// Sets a field of the body. Returns false if it does not fit, or the body was abandoned.
    pub(crate) fn set_field_from_body(&mut self, field: &impl Field) -> bool {
        if self.is_body_abandoned {
            return false;
        }
        self.without_body.get_or_insert_with(|| self.all.clone());
        self.all.set_field(field)
    }

    pub(crate) fn replace(&mut self, headers: Headers) {
        (self.all, self.without_body) = (headers, None);
    }

    /// Abandons the body: its headers are removed, and further ones are ignored.
    pub(crate) fn abandon_body(&mut self) {
        self.is_body_abandoned = true;
        if let Some(without_body) = self.without_body.take() {
            self.all = without_body;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::headers::{MAX_HEADERS, MAX_HEADERS_BYTES};

    const MS: Duration = Duration::from_millis(1);

    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn rejected_extension_returns_a_reason_and_leaves_the_deadline_budget_unchanged() {
        let now = start();
        let mut term = DeadlineBudget::new(now + 10 * MS, 15 * MS, 2);
        let before = term;
        assert_eq!(term.extend(Duration::ZERO, now), Err(NotExtended::Nothing));
        assert_eq!(term.extend(Duration::from_nanos(999), now), Err(NotExtended::Nothing));
        assert_eq!(term.extend(MS, now + 10 * MS), Err(NotExtended::Over));
        assert_eq!(term, before);
        assert_eq!(term.extend(10 * MS, now), Ok(10 * MS));
        assert_eq!(
            term.extend(10 * MS, now + 19 * MS),
            Ok(5 * MS),
            "capped at the remaining budget"
        );
        assert_eq!((term.deadline(), term.extensions()), (now + 25 * MS, 0));
        assert_eq!(term.extend(MS, now), Err(NotExtended::Spent));
        let mut cramped = DeadlineBudget::new(now + MS, Duration::from_nanos(999), 5);
        assert_eq!(cramped.extend(MS, now), Err(NotExtended::Latest));
        assert_eq!(DeadlineBudget::fixed(now + MS).extend(MS, now), Err(NotExtended::Spent));
    }

    #[test]
    fn deadline_budget_caps_total_time_and_number_of_extensions() {
        let now = start();
        let mut term = DeadlineBudget::new(now + MS, Duration::MAX, u32::MAX);
        assert_eq!((term.room(), term.extensions()), (MAX_TIME_LEFT, MAX_EXTENSIONS));
        assert_eq!(term.extend(Duration::MAX, now), Ok(MAX_TIME_LEFT));
        assert_eq!(term.extend(MS, now), Err(NotExtended::Latest));
    }

    proptest! {
        /// For any sequence of requests, the deadline moves by the sum of the grants: never beyond
        /// the budget, never more often than allowed, and never after it has passed.
        #[test]
        fn deadline_budget_never_grants_more_time_or_extensions_than_allowed(
            extension_budget in 0_u64..5_000_000_000,
            budget in 0_u32..20,
            requested in prop::collection::vec((0_u64..2_000_000_000, 0_u64..200_000_000), 0..60),
        ) {
            let first = start() + 100 * MS;
            let mut now = start();
            let mut term = DeadlineBudget::new(first, Duration::from_nanos(extension_budget), budget);
            let (mut sum, mut times) = (Duration::ZERO, 0);
            for (by, pause) in requested {
                now += Duration::from_nanos(pause);
                let (by, before) = (Duration::from_nanos(by), term);
                match term.extend(by, now) {
                    Ok(granted) => {
                        prop_assert!(!granted.is_zero() && granted <= by);
                        prop_assert_eq!(granted.subsec_nanos() % 1000, 0);
                        prop_assert!(now < before.deadline());
                        (sum, times) = (sum + granted, times + 1);
                    }
                    Err(_) => prop_assert_eq!(term, before),
                }
                prop_assert_eq!(term.deadline(), first + sum);
                prop_assert!(sum <= Duration::from_nanos(extension_budget));
                prop_assert_eq!(term.extensions(), budget - times);
            }
        }

        /// The caller grants every extension that the server grants, although the clock of the
        /// caller started a little earlier.
        #[test]
        fn deadline_budgets_of_caller_and_server_grant_the_same_extensions(
            extension_budget in 0_u64..1_000_000_000,
            budget in 0_u32..10,
            requested in prop::collection::vec(0_u64..400_000_000, 0..20),
        ) {
            let now = start();
            let mut caller = DeadlineBudget::new(now + 100 * MS, Duration::from_nanos(extension_budget), budget);
            let told = Duration::from_micros(caller.room().as_micros() as u64);
            let mut server = DeadlineBudget::new(now + 103 * MS, told, caller.extensions());
            for by in requested {
                if let Ok(granted) = server.extend(Duration::from_nanos(by), now) {
                    prop_assert_eq!(caller.extend(granted, now), Ok(granted));
                }
            }
            prop_assert_eq!(server.deadline() - 3 * MS, caller.deadline());
        }
    }

    fn entries(entries: &ReplyHeaderCollector) -> Vec<(&str, &str)> {
        entries.all().iter().collect()
    }

    #[test]
    fn reply_headers_of_a_body_are_removed_when_it_is_abandoned() {
        let mut headers = ReplyHeaderCollector::default();
        headers.insert("first", "plugin").unwrap();
        assert_eq!(headers.insert_from_body("First", "body"), Err(HeaderError::Key));
        for key in ["body", "first", "both"] {
            assert_eq!(headers.insert_from_body(key, "body"), Ok(true));
        }
        headers.insert("both", "plugin").unwrap();
        headers.insert("plugin", "plugin").unwrap();
        let all = [("body", "body"), ("both", "plugin"), ("first", "body"), ("plugin", "plugin")];
        assert_eq!(entries(&headers), all);
        headers.abandon_body();
        let without_body = [("both", "plugin"), ("first", "plugin"), ("plugin", "plugin")];
        assert_eq!(entries(&headers), without_body);
        assert_eq!(headers.insert_from_body("late", "body"), Ok(false));
        headers.insert("first", "again").unwrap();
        assert_eq!((entries(&headers).len(), headers.all().get("first")), (3, Some("again")));
    }

    #[test]
    fn reply_headers_stay_when_an_abandoned_body_has_set_none() {
        let mut headers = ReplyHeaderCollector::default();
        headers.insert("k", "plugin").unwrap();
        headers.abandon_body();
        assert_eq!(entries(&headers), [("k", "plugin")]);
    }

    #[test]
    fn reply_headers_of_others_fit_when_the_body_is_abandoned() {
        let mut headers = ReplyHeaderCollector::default();
        let long = "v".repeat(MAX_HEADERS_BYTES / 4);
        for key in ["a", "b", "c"] {
            headers.insert(key, &long).unwrap();
        }
        assert_eq!(headers.insert_from_body("a", ""), Ok(true));
        // The header would fit now, but not after the body is abandoned and its headers are
        // removed.
        assert!(headers.insert("d", &long).is_err());
        headers.insert("e", "v").unwrap();
        for n in headers.all().len()..MAX_HEADERS {
            headers.insert(&format!("k{n}"), "").unwrap();
        }
        assert_eq!(headers.insert_from_body("z", ""), Err(HeaderError::TooMany));
        let without_body = headers.all().len();
        headers.abandon_body();
        assert_eq!((headers.all().len(), headers.all().get("a")), (without_body, Some(&*long)));
        assert_eq!(headers.all().get("e"), Some("v"));
    }
}
