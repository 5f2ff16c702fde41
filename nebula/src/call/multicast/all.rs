//! Multicast calls that wait for every target.

use std::fmt;
use std::future::poll_fn;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};

use super::builder::Multicast;
use super::record::ObserverSet;
use super::rolling::Rolling;
use super::{FanoutCall, ReplyClassifier};
use crate::call::error::attempt::Outcome;
use crate::call::error::candidate_report::NoTarget;
use crate::call::options::not_a_future::not_a_future;
use crate::call::plan::calling_node::in_runtime;
use crate::call::plan::observe::in_span;
use crate::call::plan::spec::UnsentCall;
use crate::call::quorum::fanout::{FanoutKind, FanoutMachine};
use crate::call::reply::{Entry, Replies};
use crate::contract::payload::method::{Error, Method, Value};

/// An unsent multicast call that waits for every target.
///
/// Awaiting it returns one entry per node, in a stable order; nodes that had not replied by their
/// deadline have a `Deadline` error. [`stream`](Self::stream) returns the entries as they arrive.
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight. The
/// method may have started on some nodes, where it keeps running unless it is `idempotent`.
#[must_use = "a call does nothing until it is awaited"]
pub struct All<'a, M: Method>(pub(crate) UnsentCall<'a, M>);

impl<'a, M: Method> All<'a, M> {
    /// Returns the entries in arrival order. Entries for unresponsive nodes are yielded at their
    /// deadline. Nothing is sent before the first poll; without any target the stream ends
    /// immediately.
    ///
    /// # Cancel safety
    ///
    /// A dropped `next()` loses no reply. Dropping the stream cancels the calls in flight.
    pub fn stream(
        self,
    ) -> impl Stream<Item = Entry<Value<M>, Error<M>>> + Send + Unpin + use<'a, M> {
        self.0.multicast().stream()
    }

    /// Calls the targets in the order of their names, at most `batch` at a time, and stops at the
    /// first failure. Calls in flight then finish, and no further node is called.
    ///
    /// The next node is called as soon as one finishes. The call's timeout applies to each node,
    /// from when that node is called. A node that timed out may still be running the method.
    ///
    /// The names are fixed when the call starts, so a node that joins later is not called. A node
    /// that restarts before its turn is called, even with a new key. If it is gone or drained at
    /// its turn, the call waits for it for one timeout (at most 10 s without `wait_for_provider`),
    /// and then counts it as a failure. If a hub on the way is lost, it waits up to 45 s.
    ///
    /// A leaf that has moved is called at its new hub. If its old hub was lost, an idempotent
    /// method is retried at the new one.
    ///
    /// A node that is already lost or drained is [missing](Replies::missing), and gets no entry.
    /// Names are sorted as strings, so `db-10` comes before `db-2`; [`among`](crate::Call::among)
    /// sets another order. Nothing else is retried, and nothing is rolled back.
    ///
    /// A declared replica that never joined has no name, so it is not listed as missing. Before a
    /// rollout, compare [`available_nodes`](crate::Call::available_nodes) with the replica count.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Admin { #[api] async fn reload(&self) -> Result<(), String>; }
    /// # async fn run(admin: AdminClient) -> nebula::Result<()> {
    /// let replies = admin.reload().all().rolling(2).max_failures(1).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn rolling(self, batch: usize) -> Rolling<'a, Value<M>, Error<M>> {
        self.0.multicast().rolling(batch)
    }
}

/// Returns the entries of `call` as they arrive. The first poll finds the targets, and if there are
/// none, the stream ends.
pub(super) fn stream_all<'a, T: Send + 'a, E: Send + 'a>(
    call: Multicast<'a, T, E>,
) -> BoxStream<'a, Entry<T, E>> {
    let started = async move {
        let (mut prepared, classifier) = call.prepare(FanoutKind::All).await;
        let mut spans = ObserverSet::take(&mut prepared);
        prepared.spawn_local_handler();

        let call = prepared.call;
        let machine = FanoutMachine::all(call.targets.nodes.clone(), || call.reject());
        let machine = machine.inspect_err(|_| spans.end()).ok()?;
        Some(StreamedAll { machine, call, classifier, spans, has_error: false })
    };
    let steps = stream::once(started).flat_map(|all| stream::unfold(all, step));
    steps.flat_map(stream::iter).boxed()
}

not_a_future!([M: Method] All<'a, M>);

impl<'a, M: Method> IntoFuture for All<'a, M> {
    type Output = Result<Replies<Value<M>, Error<M>>, NoTarget>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.0.multicast().all()
    }
}

impl<M: Method> fmt::Debug for All<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("All").field(&self.0).finish()
    }
}

/// A call to every target whose entries are read as they arrive.
struct StreamedAll<'a, T, E> {
    machine: FanoutMachine<T, E>,
    call: Box<FanoutCall>,
    classifier: ReplyClassifier<'a, T, E>,
    spans: ObserverSet,
    /// Whether an entry that was already yielded is an error.
    has_error: bool,
}

/// Waits for the next results, as the step function of `stream::unfold`. Returns the new entries
/// and the next state. That state is `None` once the call has finished, which ends the stream.
async fn step<T, E>(
    all: Option<StreamedAll<'_, T, E>>,
) -> Option<(Vec<Entry<T, E>>, Option<StreamedAll<'_, T, E>>)> {
    let mut all = all?;
    let StreamedAll { machine, call, classifier, spans, .. } = &mut all;
    let next = in_runtime(call.local_node.clone(), async move {
        // The first step sends all requests. Otherwise an immediate result would leave some
        // unsent, while their timeout runs and the reader is busy with that result.
        let is_first = !call.has_started;
        call.launch(machine.needed());
        if is_first {
            call.in_flight.send_attempts();
        }
        poll_fn(move |cx| call.poll_step(machine, &*classifier, 1, cx)).await
    });
    let has_more = in_span(spans.only(), next).await;

    let mut entries: Vec<_> = all.machine.drain().collect();
    if has_more {
        all.has_error |= entries.iter().any(|entry| entry.result.is_err());
        return Some((entries, Some(all)));
    }

    // The call has finished. Each target without a result still gets an entry.
    let StreamedAll { machine, call, mut spans, has_error, .. } = all;
    let unanswered = |_, node: &_| call.in_flight.unanswered_log(node, Outcome::Cancelled);
    entries.extend(machine.into_replies(call.started.elapsed(), unanswered));
    call.record_result(!has_error && entries.iter().all(|entry| entry.result.is_ok()));
    spans.end();
    Some((entries, None))
}
