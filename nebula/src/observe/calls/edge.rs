//! The statistics of the calls from one caller to one method on one node.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::Arc;
use std::time::Duration;

use macula::rpc::CallCounts;
use tokio::time::Instant;

use super::report::{FailureCause, OutgoingCalls, Symptom};
use crate::observe::logic::outcome::WorkOutcome;
use crate::observe::truncated;

/// A failure this long after the previous one, with a success in between, starts a new episode.
const EPISODE_GAP: Duration = Duration::from_secs(10);
/// How long an episode outlives its last failure. It covers the longest ejection.
const EPISODE_RETENTION: Duration = Duration::from_secs(70);
/// Formatting an error takes microseconds, so its message is refreshed at most this often.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_MESSAGE_BYTES: usize = 512;

/// Returns the cause and the message of a call that did not succeed.
pub(crate) type Describe<'a> = &'a mut dyn FnMut() -> (FailureCause, String);

/// One or more calls that ended alike.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinishedCalls {
    pub(crate) outcome: WorkOutcome,
    pub(crate) count: u64,
    pub(crate) elapsed: Duration,
    pub(crate) at: Instant,
}

impl FinishedCalls {
    /// Adds the calls to `counts`. An unanswered attempt counts as failed.
    #[inline]
    pub(super) fn add_to(&self, counts: &mut CallCounts) {
        counts.record(self.elapsed, self.count);
        match self.outcome {
            WorkOutcome::Succeeded => {}
            WorkOutcome::Error => counts.errors += self.count,
            _ => counts.failed += self.count,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct CallEdge {
    node_name: Option<Arc<str>>,
    current: EdgeWindow,
    previous: EdgeWindow,
    failures: Option<Box<Episode>>,
    errors: Option<Box<Episode>>,
}

#[derive(Debug, Default)]
struct EdgeWindow {
    counts: CallCounts,
    unanswered: u64,
}

/// A series of failures or of method errors.
#[derive(Debug)]
struct Episode {
    consecutive: u64,
    /// The starts of the earliest and the latest call. The calls of a burst end over a whole
    /// timeout, but start together.
    first_start: Instant,
    last_start: Instant,
    last_end: Instant,
    cause: FailureCause,
    message: String,
    message_at: Instant,
}

impl CallEdge {
    pub(super) fn new(node_name: Option<Arc<str>>) -> Self {
        Self { node_name, ..Self::default() }
    }

    #[inline]
    pub(super) fn record(&mut self, calls: FinishedCalls, describe: Describe<'_>) {
        let reset_consecutive = |episode: &mut Option<Box<Episode>>| {
            episode.iter_mut().for_each(|episode| episode.consecutive = 0);
        };
        match calls.outcome {
            WorkOutcome::Unanswered | WorkOutcome::Cancelled => {
                self.current.unanswered += calls.count
            }
            _ => calls.add_to(&mut self.current.counts),
        }
        match calls.outcome {
            WorkOutcome::Succeeded => {
                reset_consecutive(&mut self.failures);
                reset_consecutive(&mut self.errors);
            }
            WorkOutcome::Error => {
                reset_consecutive(&mut self.failures);
                record_in_episode(&mut self.errors, calls, describe);
            }
            _ => record_in_episode(&mut self.failures, calls, describe),
        }
    }

    /// Starts a new window. Returns whether the edge still has anything to report.
    pub(super) fn rotate(&mut self, now: Instant) -> bool {
        self.previous = std::mem::take(&mut self.current);
        for episode in [&mut self.failures, &mut self.errors] {
            episode.take_if(|episode| {
                now.saturating_duration_since(episode.last_end) > EPISODE_RETENTION
            });
        }
        self.previous.counts.ended + self.previous.unanswered > 0
            || self.failures.is_some()
            || self.errors.is_some()
    }

    /// The rank in a report: edges with failures come first, then the busiest.
    pub(super) fn report_rank(&self) -> (bool, bool, u64) {
        let calls = self.current.counts.ended + self.previous.counts.ended;
        (self.failures.is_some(), self.errors.is_some(), calls)
    }

    /// Returns the statistics of both windows, without the names of the caller and the method.
    pub(super) fn report(&self, now: Instant) -> OutgoingCalls {
        let mut counts = self.previous.counts.clone();
        counts.add(&self.current.counts);
        OutgoingCalls {
            node: self.node_name.as_deref().map(str::to_owned),
            calls: counts.ended,
            errors: counts.errors,
            failed: counts.failed,
            unanswered: self.previous.unanswered + self.current.unanswered,
            p99: counts.percentile(99),
            last_failure: self.failures.as_ref().map(|episode| episode.symptom(now)),
            last_error: self.errors.as_ref().map(|episode| episode.symptom(now)),
            ..OutgoingCalls::default()
        }
    }
}

#[cold]
fn record_in_episode(
    episode: &mut Option<Box<Episode>>,
    calls: FinishedCalls,
    describe: Describe<'_>,
) {
    let now = calls.at;
    let start = calls.at.checked_sub(calls.elapsed).unwrap_or(calls.at);
    let mut describe = || {
        let (cause, message) = describe();
        (cause, truncated(&message, MAX_MESSAGE_BYTES).to_owned())
    };
    episode.take_if(|episode| episode.consecutive == 0 && now > episode.last_end + EPISODE_GAP);
    let episode = episode.get_or_insert_with(|| {
        let (cause, message) = describe();
        Box::new(Episode {
            consecutive: 0,
            first_start: start,
            last_start: start,
            last_end: now,
            cause,
            message,
            message_at: now,
        })
    });
    episode.consecutive += calls.count;
    episode.first_start = episode.first_start.min(start);
    episode.last_start = episode.last_start.max(start);
    episode.last_end = now;
    if now >= episode.message_at + MESSAGE_INTERVAL {
        (episode.cause, episode.message) = describe();
        episode.message_at = now;
    }
}

impl Episode {
    fn symptom(&self, now: Instant) -> Symptom {
        Symptom {
            age: now.saturating_duration_since(self.last_end),
            span: self.last_start.saturating_duration_since(self.first_start),
            consecutive: self.consecutive,
            cause: self.cause,
            message: self.message.clone(),
        }
    }
}
