//! A node's bounded store of samples.
//!
//! Guarantee: a full store evicts the oldest sample of its largest group, so frequent errors do not
//! displace the samples of other work, nor the failures of the same work.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::outcome::WorkOutcome;
use crate::contract::context::trace::TraceContext;
use crate::observe::WorkName;
use crate::observe::report::{WorkSample, WorkSamples};

pub(super) const MAX_SAMPLES: usize = 2048;
/// Each group keeps its first samples in a window, and then fewer and fewer.
const UNCONDITIONAL_PER_WINDOW: u64 = 8;
const MAX_PER_WINDOW: u32 = 32;

/// Why a unit is sampled.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(in crate::observe) enum SampleClass {
    Failed,
    Error,
    /// An error that is routine, or a rejection.
    Expected,
    Slow,
    /// Only because its trace is recorded.
    Recorded,
}

impl SampleClass {
    pub(in crate::observe) fn new(outcome: WorkOutcome, is_slow: bool) -> Self {
        match outcome {
            WorkOutcome::Failed(_) => Self::Failed,
            WorkOutcome::Error => Self::Error,
            _ if is_slow => Self::Slow,
            WorkOutcome::Succeeded | WorkOutcome::Cancelled => Self::Recorded,
            _ => Self::Expected,
        }
    }
}

/// Consistent probability sampling within one window: the decision depends on the trace id, so busy
/// nodes keep the same traces.
#[derive(Debug, Default)]
pub(in crate::observe) struct Sampler {
    offered: u64,
    admitted: u32,
}

impl Sampler {
    pub(in crate::observe) fn admit(&mut self, trace_id: u128) -> bool {
        self.offered += 1;
        let is_admitted = self.offered <= UNCONDITIONAL_PER_WINDOW
            || trace_id.trailing_zeros() >= self.offered.ilog2() && self.admitted < MAX_PER_WINDOW;
        self.admitted += u32::from(is_admitted);
        is_admitted
    }
}

#[derive(Debug, Default)]
pub(in crate::observe) struct SampleStore {
    groups: BTreeMap<(WorkName, SampleClass), VecDeque<(Instant, WorkSample)>>,
    len: usize,
    /// Spans with their parents.
    links: VecDeque<(TraceContext, TraceContext)>,
}

impl SampleStore {
    pub(in crate::observe) fn insert(
        &mut self,
        name: &WorkName,
        class: SampleClass,
        sample: WorkSample,
        now: Instant,
    ) {
        self.groups.entry((name.clone(), class)).or_default().push_back((now, sample));
        self.len += 1;
        if self.len > MAX_SAMPLES {
            let age = |group: &VecDeque<(Instant, _)>| {
                group.front().map(|(at, _)| now.saturating_duration_since(*at))
            };
            if let Some(group) =
                self.groups.values_mut().max_by_key(|group| (group.len(), age(group)))
            {
                group.pop_front();
                if group.len() < group.capacity() / 4 {
                    group.shrink_to_fit();
                }
                self.len -= 1;
            }
            self.groups.retain(|_, group| !group.is_empty());
        }
    }

    pub(in crate::observe) fn link(&mut self, span: TraceContext, parent: TraceContext) {
        if self.links.len() == MAX_SAMPLES {
            self.links.pop_front();
        }
        self.links.push_back((span, parent));
    }

    /// The samples of a group that are at most `max_age` old, newest first.
    pub(in crate::observe) fn latest(
        &self,
        name: &WorkName,
        class: SampleClass,
        max_age: Duration,
        now: Instant,
    ) -> impl Iterator<Item = &WorkSample> {
        let group = self.groups.get(&(name.clone(), class)).into_iter().flatten().rev();
        group
            .take_while(move |(at, _)| now.saturating_duration_since(*at) <= max_age)
            .map(|(_, sample)| sample)
    }

    pub(in crate::observe) fn find(
        &self,
        name: Option<&str>,
        trace_id: Option<&str>,
    ) -> WorkSamples {
        let samples = self.groups.values().flatten().map(|(_, sample)| sample).filter(|sample| {
            name.is_none_or(|name| name == sample.name)
                && trace_id.is_none_or(|id| id == sample.trace_id)
        });
        let trace_id = trace_id.and_then(|id| u128::from_str_radix(id, 16).ok());
        let links = self.links.iter().filter(|(span, _)| Some(span.trace_number()) == trace_id);
        WorkSamples {
            samples: samples.cloned().collect(),
            is_truncated: false,
            links: links.map(|(span, parent)| (span.span_number(), parent.span_number())).collect(),
        }
    }
}
