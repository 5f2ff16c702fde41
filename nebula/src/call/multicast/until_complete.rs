//! A call to all that retries what is outstanding: [`All::until_complete`].
//!
//! The members that it must reach change meanwhile: a lost one stops counting, and a new one begins
//! to. So it finds its targets again periodically, also while attempts are in flight.
//!
//! [`All::until_complete`]: crate::call::All::until_complete

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::future::ready;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use macula::identity::NodeId;
use tokio::time::{Instant, sleep_until};

use super::absent::{absent_entry, no_target_entry};
use super::builder::Multicast;
use super::targets::{Search, Targets};
use super::{AttemptReply, FanoutCall, ReplyClassifier, split_headers};
use crate::call::error::CallError;
use crate::call::error::attempt::{Executed, Outcome};
use crate::call::plan::outgoing::{Choice, OutgoingCall};
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::fanout_error::{without_values, write_outcome};
use crate::call::reply::{Entry, NodeRef, Replies, ReplyHeadersByNode};

/// The deadline of a call without a timeout of its own. It covers the loss of all providers.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A call to all nodes has not become complete: see [`All::until_complete`](crate::call::All::until_complete).
/// It holds the last result of each member, of which at least one is an error.
#[derive(Clone)]
pub struct Incomplete<T, E = Infallible>(pub Replies<T, E>);

impl<T, E: fmt::Display> fmt::Display for Incomplete<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the call to all nodes is incomplete: ")?;
        match self.0.failures().next() {
            Some((_, why @ CallError::NoProvider(_))) if self.0.len() == 1 => why.fmt(f),
            _ => write_outcome(&self.0, f),
        }
    }
}

impl<T, E: fmt::Debug> fmt::Debug for Incomplete<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Incomplete").field(&without_values(&self.0)).finish()
    }
}

impl<T, E: fmt::Debug + fmt::Display> std::error::Error for Incomplete<T, E> {}

/// `has_timeout` is whether the caller has set the timeout, as opposed to an attribute or a default.
pub(super) fn until_complete<'a, T: Send + 'a, E: Send + 'a>(
    call: Multicast<'a, T, E>,
    has_timeout: bool,
) -> BoxFuture<'a, Result<Replies<T, E>, Incomplete<T, E>>> {
    call.run(FanoutKind::All, move |call, classifier| async move {
        let deadline = call.overall_deadline(has_timeout);
        let mut retries = Retries {
            uses_lease: call.targets.needs_lease(),
            call,
            classifier,
            results: BTreeMap::new(),
            headers: ReplyHeadersByNode::default(),
            in_flight: FuturesUnordered::new(),
        };
        retries.run(deadline).await;

        let replies = retries.take_replies();
        retries.call.record_result(replies.is_complete());
        if replies.is_complete() { Ok(replies) } else { Err(Incomplete(replies)) }
    })
}

impl Targets {
    fn has_fatal_error(&self) -> bool {
        self.why.as_ref().is_some_and(|why| why.has_fatal_error())
    }
}

impl FanoutCall {
    fn overall_deadline(&self, has_timeout: bool) -> Instant {
        let Some(request) = self.in_flight.requests.shared() else { return self.started };
        let deadline = request.call.time_budget.deadline();
        if has_timeout {
            return deadline;
        }
        let timeout = DEFAULT_TIMEOUT.max(deadline - request.call.started);
        request.renewed_call(timeout).time_budget.deadline()
    }

    /// The call with which to find the targets again, unless they are fixed. Labels and filters do not
    /// judge a target again that `may_have_run` it.
    fn search(&self, may_have_run: impl Fn(&NodeId) -> bool) -> Option<OutgoingCall> {
        let request = self.in_flight.requests.shared()?;
        let mut call = request.renewed_call(request.timeout());
        if call.has_picker() {
            return None;
        }
        if call.is_narrowed() {
            call.choice = Choice::Kept(
                self.targets.nodes.iter().map(|node| node.id).filter(may_have_run).collect(),
            );
        }
        Some(call)
    }
}

struct Retries<'a, T, E> {
    call: Box<FanoutCall>,
    classifier: ReplyClassifier<'a, T, E>,
    /// Stays set even if the providers that resynchronize leave this node's view.
    uses_lease: bool,
    /// The last result of each node that was called. `None` while its attempt is in flight.
    results: BTreeMap<NodeId, Option<Entry<T, E>>>,
    headers: ReplyHeadersByNode,
    in_flight: FuturesUnordered<BoxFuture<'static, (NodeRef, AttemptReply)>>,
}

impl<T, E> Retries<'_, T, E> {
    /// Returns once the call is complete, cannot become so, or has reached its deadline.
    async fn run(&mut self, deadline: Instant) {
        let mut search = next_targets(self.search(), self.uses_lease).boxed();
        self.call_outstanding();

        while !self.is_decided() {
            tokio::select! {
                biased;
                Some((node, reply)) = self.in_flight.next() => self.record(node, reply),
                () = sleep_until(deadline) => return,
                targets = &mut search => {
                    if let Some(targets) = targets {
                        // Such a search lists no member, but those of the last one still count.
                        if targets.has_fatal_error() {
                            return;
                        }
                        self.uses_lease |= targets.needs_lease();
                        self.call.targets = targets;
                    }
                    search = next_targets(self.search(), self.uses_lease).boxed();
                    self.call_outstanding();
                }
            }
        }
    }

    fn search(&self) -> Option<OutgoingCall> {
        self.call.search(|node| match self.results.get(node) {
            Some(Some(Entry { result: Err(error), .. })) => error.executed() != Executed::No,
            _ => true,
        })
    }

    fn call_outstanding(&mut self) {
        let requests = &self.call.in_flight.requests;
        let is_idempotent = requests.shared().is_some_and(|request| request.call.idempotent);

        for (index, node) in self.call.targets.nodes.clone().iter().enumerate() {
            let is_due = self.results.get(&node.id).is_none_or(|last| {
                let error = last.as_ref().and_then(|entry| entry.result.as_ref().err());
                error.is_some_and(|error| {
                    is_transient(error) && (is_idempotent || error.executed() == Executed::No)
                })
            });
            if is_due && !self.call.targets.is_absent(node) {
                let attempt = self.call.roll_to(index, node, None);
                let attempt = attempt.unwrap_or_else(|error| ready(Err(error)).boxed());
                self.results.insert(node.id, None);
                let node = node.clone();
                self.in_flight.push(attempt.map(|reply| (node, reply)).boxed());
            }
        }
    }

    fn record(&mut self, node: NodeRef, reply: AttemptReply) {
        let (result, headers) = split_headers(reply);
        let (result, _) = self.classifier.classify(result);
        self.headers.put(node.id, headers);
        let elapsed = self.call.started.elapsed();
        self.results.insert(node.id, Some(Entry { node, result, elapsed }));
    }

    fn finished(&self) -> impl Iterator<Item = &Entry<T, E>> {
        self.results.values().flatten()
    }

    /// The members that have not succeeded. One that has may have been lost since.
    fn outstanding(&self) -> impl Iterator<Item = NodeRef> {
        let targets = &self.call.targets;
        let has_succeeded = |member: &NodeRef| match member.known_id() {
            Some(id) => matches!(self.results.get(&id), Some(Some(Entry { result: Ok(_), .. }))),
            None => {
                self.finished().any(|entry| entry.result.is_ok() && entry.node.name == member.name)
            }
        };
        let members = targets.nodes.iter().cloned().chain(targets.absent());
        members.filter(move |member| !has_succeeded(member))
    }

    /// Whether the absence of outstanding members means something. An empty view does not.
    fn knows_members(&self) -> bool {
        if self.uses_lease {
            return self.call.targets.absent_holders.is_some();
        }
        self.finished().any(|entry| entry.result.is_ok())
    }

    fn is_decided(&self) -> bool {
        if self.outstanding().next().is_none() && self.knows_members() {
            return true;
        }
        let has_failed = self.call.targets.has_fatal_error()
            || self
                .finished()
                .any(|entry| entry.result.as_ref().is_err_and(|error| !is_transient(error)));
        has_failed && self.in_flight.is_empty()
    }

    /// The successes, and the last failure of each outstanding member.
    fn take_replies(&mut self) -> Replies<T, E> {
        let outstanding = Vec::from_iter(self.outstanding());
        let mut entries = Vec::new();
        if outstanding.is_empty() && !self.knows_members() {
            entries.push(no_target_entry(self.call.why()));
        }

        let mut missing = Vec::new();
        for node in outstanding {
            entries.push(match self.results.remove(&node.id) {
                Some(Some(failed)) => failed,
                Some(None) => self.timed_out(node),
                None => {
                    missing.push(node.name.to_string());
                    absent_entry(node, &self.call.method)
                }
            });
        }
        let others = std::mem::take(&mut self.results).into_values().flatten();
        entries.extend(others.filter(|entry| !entry.result.as_ref().is_err_and(is_transient)));
        entries.sort_by(|a, b| a.node.name.cmp(&b.node.name));

        let mut replies = Replies::new(entries, None);
        replies.reply_headers = std::mem::take(&mut self.headers);
        replies.coverage.total = replies.len();
        replies.coverage.set_missing(missing);
        replies
    }

    fn timed_out(&self, node: NodeRef) -> Entry<T, E> {
        let log = self.call.in_flight.unanswered_log(&node, Outcome::TimedOut);
        Entry { node, result: Err(CallError::Deadline(log)), elapsed: self.call.started.elapsed() }
    }
}

/// Whether the node may yet succeed, or stop counting.
fn is_transient<E>(error: &CallError<E>) -> bool {
    matches!(
        error,
        CallError::NoProvider(_)
            | CallError::Deadline(_)
            | CallError::Disconnected(_)
            | CallError::Overloaded { .. }
    )
}

async fn next_targets(search: Option<OutgoingCall>, uses_lease: bool) -> Option<Targets> {
    tokio::time::sleep(RETRY_INTERVAL).await;
    let mut call = search?;
    let mut targets = Targets::find(&mut call, FanoutKind::All, None, Search::Now).await;
    if uses_lease || targets.needs_lease() {
        targets.apply_lease(&call).await;
    }
    Some(targets)
}
