//! A circuit breaker, which ejects a node after consecutive failures.
//!
//! Guarantee: two failures in a row eject the node for two seconds. Each further ejection lasts
//! twice as long, up to a minute, ± 10 %. One call then probes the node. If the probe succeeds, the
//! failures are forgotten; if it fails, the node is ejected again. Failures are also forgotten when
//! the last one is three minutes old.

use std::time::Duration;

use nebula_util::backoff::Backoff;
use rand::{Rng, RngExt};
use tokio::time::Instant;

const MIN_EJECTION: Duration = Duration::from_secs(2);
const MAX_EJECTION: Duration = Duration::from_secs(60);
/// Exceeds the longest ejection with its probe.
const FAILURE_TTL: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Cause {
    /// The node was lost, or panicked.
    Failures,
    Timeouts,
    /// The node returns far more errors than its peers. One more error ejects it.
    ErrorRate,
}

#[derive(Debug, Default)]
pub(super) struct Breaker {
    /// The time of the last failure, unless a call has succeeded since.
    last_failure: Option<Instant>,
    pub(super) ejection: Option<Box<Ejection>>,
}

#[derive(Debug)]
pub(super) struct Ejection {
    pub(super) cause: Cause,
    /// The number of ejections in a row before this one.
    pub(super) prior_ejections: u32,
    since: Instant,
    pub(super) until: Instant,
    /// The start time of the probe in flight.
    probe: Option<Instant>,
}

impl Ejection {
    pub(super) fn is_active(&self, now: Instant) -> bool {
        // A probe may be a long poll or a stream. Only a node that hangs is worth a long wait.
        let probe_timeout =
            if self.cause == Cause::Timeouts { MAX_EJECTION } else { self.until - self.since };
        now < self.until || self.probe.is_some_and(|began| now < began + probe_timeout)
    }
}

impl Breaker {
    pub(super) fn has_failed(&self) -> bool {
        self.last_failure.is_some()
    }

    /// Records the start of a call, and returns whether it is the probe.
    pub(super) fn begin(&mut self, now: Instant) -> bool {
        let due = self.ejection.as_mut().filter(|ejection| !ejection.is_active(now));
        due.map(|ejection| ejection.probe = Some(now)).is_some()
    }

    /// Records the end of the probe that started at `began`, whatever its result.
    pub(super) fn end_probe(&mut self, began: Instant) {
        if let Some(ejection) = &mut self.ejection {
            ejection.probe.take_if(|probe| *probe == began);
        }
    }

    /// Records a success, and returns whether that ends an ejection.
    pub(super) fn record_success(&mut self, began: Instant) -> bool {
        // A node with a high error rate also has successes, so only a probe counts there.
        let is_ignored =
            |ejection: &Ejection| ejection.cause == Cause::ErrorRate && began < ejection.until;
        self.has_failed()
            && !self.ejection.as_deref().is_some_and(is_ignored)
            && std::mem::take(self).ejection.is_some()
    }

    /// Records a failure, and returns the ejection time if that ejects the node. Ignores calls that
    /// were in flight when the node was ejected.
    pub(super) fn record_failure(
        &mut self,
        cause: Cause,
        began: Instant,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Option<Duration> {
        let is_first = self.last_failure.replace(now).is_none() && cause != Cause::ErrorRate;
        if is_first
            || self
                .ejection
                .as_ref()
                .is_some_and(|ejection| began < ejection.since || now < ejection.until)
        {
            return None;
        }
        let prior_ejections =
            self.ejection.as_ref().map_or(0, |last| last.prior_ejections.saturating_add(1));
        let duration = Backoff::new(MIN_EJECTION, MAX_EJECTION).delay(prior_ejections);
        // Jitter keeps callers from returning simultaneously.
        let duration = duration * rng.random_range(900..=1100) / 1000;
        let ejection =
            Ejection { cause, prior_ejections, since: now, until: now + duration, probe: None };
        self.ejection = Some(Box::new(ejection));
        Some(duration)
    }

    /// Forgets old failures, and returns whether any remain.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        if self.last_failure.is_some_and(|since| now >= since + FAILURE_TTL) {
            *self = Self::default();
        }
        self.has_failed()
    }
}
