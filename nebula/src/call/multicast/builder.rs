//! The terminal methods of a multicast call (`all`, `first`, `quorum` and so on), independent of
//! where its targets and arguments come from.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::Stream;

use super::absent::absent_entry;
use super::agreed::Agreed;
use super::all::stream_all;
use super::prepared::PreparedCall;
use super::record::ObserverSet;
use super::request::NewPayload;
use super::rolling::Rolling;
use super::stragglers::StragglerResults;
use super::{FanoutCall, ReplyClassifier, ReplyDecoder, SuccessPredicate};
use crate::call::error::candidate_report::NoTarget;
use crate::call::plan::calling_node::{CallingNode, in_runtime};
use crate::call::plan::observe::in_span;
use crate::call::plan::spec::{CallSpec, UnsentCall};
use crate::call::quorum::fanout::{FanoutKind, FanoutMachine, QuorumRule};
use crate::call::quorum::threshold::{Configured, Threshold};
use crate::call::reply::fanout_error::{FirstError, QuorumError};
use crate::call::reply::{Entry, Replies, Reply, Votes};
use crate::contract::payload::method::{Error, Method, Value};
use crate::contract::payload::values::{CallPayload, CallValues};

/// Where the targets and the arguments of a call come from.
enum Source<'a> {
    /// The call of a generated client.
    Typed { spec: CallSpec<'a>, payload: Box<dyn CallPayload>, new_reply_payload: NewPayload },
    /// A scatter, or a call by name.
    Other(Box<dyn FnOnce(FanoutKind) -> BoxFuture<'a, PreparedCall> + Send + 'a>),
}

impl Source<'_> {
    #[expect(clippy::manual_async_fn, reason = "an async function would hold `self` twice")]
    fn prepare(mut self, kind: FanoutKind) -> impl Future<Output = PreparedCall> {
        async move {
            match self {
                Self::Typed { ref mut spec, payload, new_reply_payload } => {
                    PreparedCall::new(spec, payload, new_reply_payload, kind).await
                }
                Self::Other(prepare) => prepare(kind).await,
            }
        }
    }
}

/// An unsent call to many nodes, from [`scatter`](crate::call::scatter) or from a call by name. `T`
/// is the value of a reply, and `E` the method's error.
///
/// Its methods work like those of [`Call`](crate::Call) with the same names.
#[must_use = "a call does nothing until it is awaited; add `.all()`, `.first()`, `.quorum(..)`, \
 `.agreed(..)` or `.rolling(..)`"]
pub struct Multicast<'a, T, E> {
    local_node: Option<Arc<CallingNode>>,
    source: Source<'a>,
    classifier: ReplyClassifier<'a, T, E>,
}

impl<'a, T: Send + 'a, E: Send + 'a> Multicast<'a, T, E> {
    pub(crate) fn new(
        local_node: Option<Arc<CallingNode>>,
        decode: ReplyDecoder<T, E>,
        prepare: impl FnOnce(FanoutKind) -> BoxFuture<'a, PreparedCall> + Send + 'a,
    ) -> Self {
        Self {
            local_node,
            source: Source::Other(Box::new(prepare)),
            classifier: ReplyClassifier { decode, success: None },
        }
    }

    /// Counts only values for which `success` returns true. Failures never count, and neither does
    /// a value on which `success` panics. [`all`](Self::all) ignores the predicate.
    pub fn success(self, success: impl Fn(&T) -> bool + Send + 'a) -> Self {
        self.with_success(Some(Box::new(success)))
    }

    pub(super) fn with_success(mut self, success: Option<SuccessPredicate<'a, T>>) -> Self {
        self.classifier.success = success;
        self
    }

    /// Waits for every target, and returns one entry per member.
    ///
    /// # Errors
    ///
    /// Fails if there is no target.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight. The
    /// method may have started on some nodes, where it keeps running unless it is `idempotent`.
    pub fn all(self) -> BoxFuture<'a, Result<Replies<T, E>, NoTarget>> {
        self.run(FanoutKind::All, |mut call, mut classifier| async move {
            let mut machine =
                FanoutMachine::all(Arc::clone(&call.targets.nodes), || call.reject())?;
            call.decide(&mut machine, &mut classifier).await;
            let mut replies = machine.into_replies(call.unanswered());

            call.record_result(replies.failures().next().is_none());
            for node in call.targets.absent() {
                replies.push(absent_entry(node, &call.method));
            }
            Ok(replies)
        })
    }

    /// Like [`all`](Self::all), but returns the entries as they arrive. Without any target, it
    /// yields an error.
    ///
    /// # Cancel safety
    ///
    /// A dropped `next()` loses no reply. Dropping the stream cancels the calls in flight.
    pub fn stream(self) -> impl Stream<Item = Entry<T, E>> + Send + Unpin + use<'a, T, E> {
        stream_all(self)
    }

    /// Returns the first success.
    ///
    /// # Errors
    ///
    /// Fails if there is no target, or if no node succeeds.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight. The
    /// method may have started on some nodes, where it keeps running unless it is `idempotent`.
    pub fn first(self) -> BoxFuture<'a, Result<Reply<T>, FirstError<T, E>>> {
        self.run(FanoutKind::First, |mut call, mut classifier| async move {
            let mut machine =
                FanoutMachine::first(Arc::clone(&call.targets.nodes), || call.reject())?;
            call.decide(&mut machine, &mut classifier).await;
            let first = machine.into_first(call.unanswered());

            call.record_result(first.is_ok());
            call.finish_stragglers(StragglerResults::Discard);
            first
        })
    }

    /// Returns as soon as enough nodes have succeeded. For a scatter, `majority` and
    /// `available_majority` are both computed over the listed nodes.
    ///
    /// # Errors
    ///
    /// Fails as soon as the quorum cannot be reached.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight. The
    /// method may have started on some nodes, where it keeps running unless it is `idempotent`.
    pub fn quorum(
        self,
        successes: impl Threshold<Configured>,
    ) -> BoxFuture<'a, QuorumResult<T, E>> {
        self.quorum_with(successes.rule())
    }

    pub(super) fn quorum_with(self, threshold: QuorumRule) -> BoxFuture<'a, QuorumResult<T, E>> {
        self.run(FanoutKind::Quorum(threshold), move |mut call, mut classifier| async move {
            let mut machine = call.quorum_machine(threshold)?;
            call.decide(&mut machine, &mut classifier).await;
            let votes = machine.into_votes(call.unanswered());

            call.record_result(votes.is_ok());
            // Only `Votes` gives access to the results of the stragglers.
            let results =
                if votes.is_ok() { StragglerResults::Keep } else { StragglerResults::Discard };
            let late = call.finish_stragglers(results).map(|late| (late, classifier.decode));
            Ok(Votes { late, ..votes? })
        })
    }

    /// Needs a quorum of equal values: see [`Call::agreed`](crate::Call::agreed).
    pub fn agreed(self, equal: impl Threshold<Configured>) -> Agreed<'a, T, E>
    where
        T: PartialEq,
    {
        Agreed::new(self, equal)
    }

    /// Calls at most `batch` nodes at a time: see [`All::rolling`](crate::call::All::rolling).
    pub fn rolling(self, batch: usize) -> Rolling<'a, T, E> {
        Rolling::new(self, batch)
    }

    /// Finds the targets, without sending anything.
    pub(super) fn prepare(
        self,
        kind: FanoutKind,
    ) -> BoxFuture<'a, (PreparedCall, ReplyClassifier<'a, T, E>)> {
        let Self { local_node, source, classifier } = self;
        in_runtime(local_node, async move { (source.prepare(kind).await, classifier) }).boxed()
    }

    /// Makes a call inside its span: finds the targets, and lets `run` call them.
    pub(super) fn run<R: 'a, F: Future<Output = R> + Send + 'a>(
        self,
        kind: FanoutKind,
        run: impl FnOnce(Box<FanoutCall>, ReplyClassifier<'a, T, E>) -> F + Send + 'a,
    ) -> BoxFuture<'a, R> {
        let Self { local_node, source, classifier } = self;
        let future = async move {
            let mut prepared = source.prepare(kind).await;
            let mut spans = ObserverSet::take(&mut prepared);
            let result = in_span(spans.only(), pin!(run(prepared.call, classifier))).await;
            spans.end();
            result
        };
        in_runtime(local_node, future).boxed()
    }
}

type QuorumResult<T, E> = Result<Votes<T, E>, QuorumError<T, E>>;

impl<'a, M: Method> UnsentCall<'a, M> {
    /// Sends the same arguments to every target.
    pub(crate) fn multicast(self) -> Multicast<'a, Value<M>, Error<M>> {
        let Self { spec, args, input } = self;
        let payload = Box::new(CallValues::<M>::new(args, input));
        Multicast {
            local_node: spec.node(),
            source: Source::Typed { spec, payload, new_reply_payload: || CallValues::<M>::boxed() },
            classifier: ReplyClassifier { decode: super::decode_typed::<M>, success: None },
        }
    }
}

impl<T, E> fmt::Debug for Multicast<'_, T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Multicast").finish_non_exhaustive()
    }
}
