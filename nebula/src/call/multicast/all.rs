//! Multicast calls that wait for every target.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};

use super::absent::{absent_entry, no_target_entry};
use super::builder::Multicast;
use super::record::ObserverSet;
use super::rolling::Rolling;
use super::until_complete::{Incomplete, until_complete};
use super::{FanoutCall, ReplyClassifier};
use crate::call::error::candidate_report::NoTarget;
use crate::call::options::not_a_future::not_a_future;
use crate::call::plan::calling_node::in_runtime;
use crate::call::plan::observe::in_span;
use crate::call::plan::spec::{CallSpec, UnsentCall};
use crate::call::quorum::fanout::{FanoutKind, TargetResult};
use crate::call::reply::{Entry, Replies};
use crate::contract::payload::method::{Error, Method, Value};

/// An unsent multicast call that waits for every target.
///
/// Awaiting it returns one entry per member, in a stable order. A node that had not replied by its
/// deadline has a `Deadline` error, and a [missing](Replies::missing) one has `NoProvider`.
/// [`stream`](Self::stream) returns the entries as they arrive.
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight. The
/// method may have started on some nodes, where it keeps running unless it is `idempotent`.
#[must_use = "a call does nothing until it is awaited"]
pub struct All<'a, M: Method>(pub(crate) UnsentCall<'a, M>);

impl<'a, M: Method> All<'a, M> {
    /// Returns the entries in arrival order. Those of unresponsive nodes come at their deadline,
    /// and those of [missing](Replies::missing) members last. If no member is known, there is one
    /// entry, with the reason. Nothing is sent before the first poll.
    ///
    /// # Cancel safety
    ///
    /// A dropped `next()` loses no reply. Dropping the stream cancels the calls in flight.
    pub fn stream(
        self,
    ) -> impl Stream<Item = Entry<Value<M>, Error<M>>> + Send + Unpin + use<'a, M> {
        self.0.multicast().stream()
    }

    /// Retries until the result [is complete](Replies::is_complete). A node that has succeeded is not
    /// called again, and one that joins meanwhile is called too.
    ///
    /// The deadline is the timeout that the call or its client sets, and otherwise 30 s, or the
    /// method's timeout if that is longer. A node that may have run the method is retried only if the
    /// method is `idempotent`. The entries are sorted by name.
    ///
    /// A lost member counts for as long as the [roster](crate::guide::multicast#the-roster) lists it.
    /// If the service [resynchronizes](crate::plugin::Plugin::resync), it counts only until its lease
    /// has expired, and the result is empty if no node holds that lease.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Flags { #[api(idempotent)] async fn set(&self, name: &str, is_on: bool); }
    /// # async fn run(flags: FlagsClient) -> nebula::Result<()> {
    /// flags.set("beta", true).all().until_complete().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The deadline has passed, or a node has failed in a way that no retry can fix, such as an error
    /// of the method. Nothing is rolled back.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight, and
    /// retries no further.
    #[expect(clippy::type_complexity, reason = "an alias would be another public item")]
    pub fn until_complete(
        self,
    ) -> BoxFuture<'a, Result<Replies<Value<M>, Error<M>>, Incomplete<Value<M>, Error<M>>>> {
        let CallSpec { options, client_state, .. } = &self.0.spec;
        let has_timeout = options.timeout.or(client_state.options.timeout).is_some();
        until_complete(self.0.multicast(), has_timeout)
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
    /// If a member is [missing](Replies::missing), the call fails before it starts, because that
    /// member would keep the old state. To continue without it, exclude it with a selector.
    ///
    /// Names are sorted as strings, so `db-10` comes before `db-2`; [`among`](crate::Call::among)
    /// sets another order. Nothing else is retried, and nothing is rolled back.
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

/// Returns the entries of `call` as they arrive. The first poll finds the targets.
pub(super) fn stream_all<'a, T: Send + 'a, E: Send + 'a>(
    call: Multicast<'a, T, E>,
) -> BoxStream<'a, Entry<T, E>> {
    let started = async move {
        let (mut prepared, classifier) = call.prepare(FanoutKind::All).await;
        let mut spans = ObserverSet::take(&mut prepared);
        prepared.spawn_local_handler();

        let call = prepared.call;
        let absent = call.targets.absent().into_iter();
        let mut absent = Vec::from_iter(absent.map(|node| absent_entry(node, &call.method)));
        if !call.targets.nodes.is_empty() {
            return (Some(StreamedAll { call, classifier, spans, has_error: false }), absent);
        }

        let why = call.reject();
        spans.end();
        if absent.is_empty() {
            absent.push(no_target_entry(why));
        }
        (None, absent)
    };
    let steps = |(all, absent)| stream::unfold(all, step).chain(stream::iter([absent]));
    stream::once(started).flat_map(steps).flat_map(stream::iter).boxed()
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
    let StreamedAll { call, classifier, spans, has_error } = &mut all;
    let nodes = Arc::clone(&call.targets.nodes);
    let local_node = call.local_node.clone();

    let (fanout, classifier) = (&mut **call, &mut *classifier);
    let next = async move {
        // The first step sends all requests. Otherwise an immediate result would leave some
        // unsent, while their timeout runs and the reader is busy with that result.
        if !fanout.has_started {
            fanout.launch(nodes.len());
            fanout.in_flight.send_attempts();
        }

        poll_fn(|cx| fanout.poll_receive(cx, 1)).await;
        let entry = |(TargetResult { index, result, elapsed, .. }, _)| Entry {
            node: nodes[index].clone(),
            result,
            elapsed,
        };
        Vec::from_iter(fanout.take_results(classifier).map(entry))
    };
    let entries = in_span(spans.only(), in_runtime(local_node, next)).await;
    *has_error |= entries.iter().any(|entry| entry.result.is_err());
    if call.in_flight.len() > 0 {
        return Some((entries, Some(all)));
    }

    call.record_result(!*has_error);
    spans.end();
    Some((entries, None))
}
