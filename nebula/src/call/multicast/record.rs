//! Records a multicast call as one unit of [work](crate::observe). Its spans and interceptors get their
//! outcome from the same record.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use macula::rpc::Headers;

use super::FanoutCall;
use super::prepared::PreparedCall;
use super::targets::Targets;
use crate::call::error::CallError;
use crate::call::plan::observe::{CallObservers, MAX_SPAN_NODES};
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::NodeRef;
use crate::call::reply::fanout_error::brief;
use crate::observe::logic::outcome::{PARTIAL, WorkOutcome};
use crate::observe::meter::WorkMeter;
use crate::observe::report::WorkKind;
use crate::observe::running::Unit;

const MAX_NAMES_IN_MESSAGE: usize = 3;

/// What the attempts of a call have returned so far.
pub(super) struct CallRecord {
    /// `None` for nebula's own calls, and for a client without a node.
    meter: Option<Arc<WorkMeter>>,
    headers: Headers,
    kind: FanoutKind,
    /// The results of the method, including its errors.
    replies: usize,
    /// The attempts that got no result.
    failed: usize,
    first_failures: Vec<(NodeRef, CallError)>,
    observed: Option<Box<Observed>>,
}

/// What only a call with a span or an interceptor records.
#[derive(Default)]
struct Observed {
    succeeded: Vec<String>,
    failed: Vec<String>,
    summary: Arc<OnceLock<Summary>>,
}

/// A decided call, for its [`ObserverSet`].
struct Summary {
    outcome: &'static str,
    reason: String,
    succeeded: Vec<String>,
    failed: Vec<String>,
}

impl CallRecord {
    pub(super) fn new(call: &OutgoingCall, kind: FanoutKind) -> Self {
        let (service, method) = call.method.names();
        let history = call.history.as_ref().filter(|history| history.statistics.is_some());
        let meter = call.local_node.as_ref().zip(history).map(|(node, history)| {
            let new = || node.work.meter(WorkKind::Multicast, &format!("{service}.{method}"));
            Arc::clone(history.multicast_meter.get_or_init(new))
        });
        if let Some(meter) = &meter {
            meter.note_source();
        }

        let headers = call.headers.clone();
        Self {
            meter,
            headers,
            kind,
            replies: 0,
            failed: 0,
            first_failures: Vec::new(),
            observed: None,
        }
    }

    #[inline]
    pub(super) fn add(&mut self, node: &NodeRef, error: Option<&CallError>) {
        let Some(error) = error else { return self.replies += 1 };
        self.failed += 1;
        if self.first_failures.len() < MAX_NAMES_IN_MESSAGE {
            self.first_failures.push((node.clone(), error.clone()));
        }
    }

    /// If every node has replied, a call can fail only by its data, which may be routine.
    fn outcome(&self, is_success: bool, has_missing: bool) -> WorkOutcome {
        let is_cancelled = |(_, error): &(_, CallError)| matches!(error, CallError::Cancelled(_));
        let is_complete = self.failed == 0 && !has_missing;
        match self.kind {
            FanoutKind::First | FanoutKind::Quorum(_) if is_success => WorkOutcome::Succeeded,
            _ if self.first_failures.first().is_some_and(is_cancelled) => WorkOutcome::Cancelled,
            FanoutKind::Quorum(_) if self.failed == 0 => WorkOutcome::Error,
            FanoutKind::Quorum(_) => WorkOutcome::Failed("no_quorum"),
            FanoutKind::First if is_complete => WorkOutcome::NotFound,
            _ if self.replies == 0 => WorkOutcome::Failed("no_success"),
            _ if !is_complete => WorkOutcome::Failed(PARTIAL),
            _ if is_success => WorkOutcome::Succeeded,
            _ => WorkOutcome::Error,
        }
    }
}

impl FanoutCall {
    /// Notes for the observers whether the result of a target is a success.
    #[inline]
    pub(super) fn record_verdict(&mut self, index: usize, is_success: bool) {
        let observed = self.record.as_mut().and_then(|record| record.observed.as_mut());
        let Some((observed, node)) = observed.zip(self.targets.nodes.get(index)) else { return };
        let names = if is_success { &mut observed.succeeded } else { &mut observed.failed };
        if names.len() < MAX_SPAN_NODES {
            names.push(node.name.to_string());
        }
    }

    fn record_outcome(&self, record: &CallRecord, outcome: WorkOutcome, why: &dyn fmt::Display) {
        if let Some(meter) = &record.meter {
            meter.finish(Unit::outgoing(self.started, &record.headers), outcome, why);
        }
        let Some(Observed { succeeded, failed, summary }) = record.observed.as_deref() else {
            return;
        };

        // Interceptors and metric labels have coarser outcomes than the work log.
        let outcome = match record.kind {
            _ if outcome == WorkOutcome::Succeeded => "ok",
            FanoutKind::All | FanoutKind::Rolling if !succeeded.is_empty() => PARTIAL,
            _ => "failed",
        };
        let failed = failed.iter().chain(self.uncalled_members()).take(MAX_SPAN_NODES);
        summary.get_or_init(|| Summary {
            outcome,
            reason: why.to_string(),
            succeeded: succeeded.clone(),
            failed: failed.cloned().collect(),
        });
    }

    /// The missing members that are no targets. A target has a result, even if it was missing.
    fn uncalled_members(&self) -> impl Iterator<Item = &String> {
        // With `among`, thousands of members may be missing, and all of them are targets.
        let Targets { nodes, coverage, .. } = &self.targets;
        let targets = LazyCell::new(|| BTreeSet::from_iter(nodes.iter().map(|node| &*node.name)));
        coverage.missing.iter().filter(move |name| !targets.contains(name.as_str()))
    }

    /// Records a call that was rejected before anything was sent.
    pub(super) fn record_rejection(&self, why: &dyn fmt::Display) {
        if let Some(record) = &self.record {
            let is_quorum = matches!(record.kind, FanoutKind::Quorum(_));
            let cause = if is_quorum { "no_quorum" } else { "no_target" };
            self.record_outcome(record, WorkOutcome::Failed(cause), why);
        }
    }

    /// Records a call that is decided. An `all` is a success if no entry is an error.
    pub(super) fn record_result(&self, is_success: bool) {
        let Some(record) = &self.record else { return };
        let coverage = &self.targets.coverage;
        let has_missing =
            self.uncalled_members().next().is_some() || coverage.total > self.targets.nodes.len();
        let outcome = record.outcome(is_success, has_missing);

        let message = fmt::from_fn(|f| {
            if outcome == WorkOutcome::Succeeded {
                return Ok(());
            }
            write!(f, "{} of {} nodes replied", record.replies, coverage.total)?;
            for (node, error) in &record.first_failures {
                write!(f, "; {node} ({})", brief(error))?;
            }
            match self.targets.roster.as_ref().filter(|roster| !roster.absences.is_empty()) {
                Some(roster) => write!(f, "; {}", roster.absences),
                None => (coverage.missing.iter().take(MAX_NAMES_IN_MESSAGE)).try_for_each(|name| {
                    write!(f, "; {} is missing", nebula_util::text::Safe(name))
                }),
            }
        });
        self.record_outcome(record, outcome, &message);
    }
}

/// The spans and interceptors of a call: none, one, or one per target of a scatter.
pub(super) struct ObserverSet {
    observers: Vec<CallObservers>,
    summary: Option<Arc<OnceLock<Summary>>>,
}

impl ObserverSet {
    /// Takes the observers of a call, and subscribes them to its record.
    pub(super) fn take(prepared: &mut PreparedCall) -> Self {
        let observers = std::mem::take(&mut prepared.spans);
        let record = prepared.call.record.as_mut().filter(|_| !observers.is_empty());
        let observed = record.map(|record| record.observed.get_or_insert_default());
        let summary = observed.map(|observed| Arc::clone(&observed.summary));
        Self { observers, summary }
    }

    /// The span in which the attempts run, if the call has exactly one.
    pub(super) fn only(&mut self) -> Option<&mut CallObservers> {
        match &mut self.observers[..] {
            [only] => Some(only),
            _ => None,
        }
    }

    /// Closes the spans and runs the `after` hooks, once the result or the rejection is recorded.
    pub(super) fn end(&mut self) {
        let summary = self.summary.take();
        for mut observers in self.observers.drain(..) {
            match summary.as_deref().and_then(OnceLock::get) {
                Some(Summary { outcome, reason, succeeded, failed }) => {
                    observers.record_nodes(succeeded, failed);
                    observers.fail(outcome, reason);
                }
                None => observers.fail("failed", "invalid quorum"),
            }
        }
    }
}
