use std::fmt;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, Stream, StreamExt};

use super::{FanoutCall, Machine};
use crate::client::call_spec::{CallSpec, UnsentCall};
use crate::client::error::attempt::Outcome;
use crate::client::error::candidate_report::NoTarget;
use crate::client::outside::in_runtime;
use crate::client::reply::Entry;
use crate::client::reply::replies::Replies;
use crate::client::span::{CallObservers, observed, span_of, success};
use crate::client::strategy::fanout::FanoutMachine;
use crate::service::method::{Error, Method, Value};
use crate::service::payload::CallValues;

/// A call to every target, which has not been made yet.
///
/// Awaiting it returns one entry per node, in a stable order; nodes that had not replied by their
/// deadline are `Deadline`. [`stream`](Self::stream) returns the entries as they arrive.
#[must_use = "a call does nothing until it is awaited"]
pub struct All<'a, M: Method>(UnsentCall<'a, M>);

impl<'a, M: Method> All<'a, M> {
    pub(crate) fn new(call: UnsentCall<'a, M>) -> Self {
        Self(call)
    }

    /// Returns the entries in the order of their arrival, and at their deadline those of the silent
    /// nodes. Nothing is sent before the first poll; without any target the stream ends at once.
    pub fn stream(
        self,
    ) -> impl Stream<Item = Entry<Value<M>, Error<M>>> + Send + Unpin + use<'a, M> {
        let UnsentCall { mut spec, args, input } = self.0;
        let node = spec.node();
        let started = async move {
            let mut values = CallValues::<M>::new(args, input);
            let mut span = span_of(&mut spec, &mut values, "all");
            let started = within(span.as_mut(), start(spec, values)).await;
            if let (Err(_), Some(span)) = (&started, &mut span) {
                span.ends(success(&started));
            }
            Some((started.ok()?, span.map(|span| (span, SuccessAndFailureFlags::default()))))
        };
        stream::once(in_runtime(node, started))
            .flat_map(|started| match started {
                Some(running) => stream::unfold(Some(running), step::<M>).flatten().boxed(),
                None => stream::empty().boxed(),
            })
            .boxed()
    }
}

impl<'a, M: Method> IntoFuture for All<'a, M> {
    type Output = Result<Replies<Value<M>, Error<M>>, NoTarget>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let UnsentCall { mut spec, args, input } = self.0;
        let node = spec.node();
        let made = async move {
            let mut values = CallValues::<M>::new(args, input);
            let span = span_of(&mut spec, &mut values, "all");
            observed(span, make(spec, values), outcome).await
        };
        in_runtime(node, made).boxed()
    }
}

async fn make<M: Method>(
    spec: CallSpec<'_>,
    values: CallValues<M>,
) -> Result<Replies<Value<M>, Error<M>>, NoTarget> {
    let (machine, call) = start(spec, values).await?;
    Ok(call.run::<M, _>(machine, None, |all, elapsed, log| all.into_replies(elapsed, log)).await)
}

impl<M: Method> fmt::Debug for All<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("All").field(&self.0).finish()
    }
}

fn outcome<T, E>(replies: &Result<Replies<T, E>, NoTarget>) -> &'static str {
    let Ok(replies) = replies else { return "failed" };
    let mut summary = SuccessAndFailureFlags::default();
    summary.take(replies.iter());
    summary.outcome()
}

/// Whether nodes succeeded, and whether nodes failed.
#[derive(Clone, Copy, Default)]
struct SuccessAndFailureFlags {
    some_ok: bool,
    some_failed: bool,
}

impl SuccessAndFailureFlags {
    fn take<'e, T: 'e, E: 'e>(&mut self, entries: impl IntoIterator<Item = &'e Entry<T, E>>) {
        for entry in entries {
            match entry.result {
                Ok(_) => self.some_ok = true,
                Err(_) => self.some_failed = true,
            }
        }
    }

    /// Returns the outcome of the whole call for its span.
    fn outcome(self) -> &'static str {
        match (self.some_ok, self.some_failed) {
            (true, true) => "partial",
            (true, false) => "ok",
            (false, _) => "failed",
        }
    }
}

type RunningAllCall<M> = (Machine<M>, FanoutCall);
/// A running call with its span.
type AllCallWithSpan<M> = (RunningAllCall<M>, Option<(CallObservers, SuccessAndFailureFlags)>);
type ReplyEntryStream<M> = stream::Iter<std::vec::IntoIter<Entry<Value<M>, Error<M>>>>;

async fn start<M: Method>(
    spec: CallSpec<'_>,
    values: CallValues<M>,
) -> Result<RunningAllCall<M>, NoTarget> {
    let call = FanoutCall::begin(spec, Box::new(values), false).await;
    Ok((FanoutMachine::all(call.targets.clone(), || call.why.clone())?, call))
}

/// Waits for the next results, and returns the entries that are known then.
async fn step<M: Method>(
    running: Option<AllCallWithSpan<M>>,
) -> Option<(ReplyEntryStream<M>, Option<AllCallWithSpan<M>>)> {
    let ((mut machine, mut call), mut span) = running?;
    let (node, mut any) = (call.runtime.clone(), None);
    let next = in_runtime(node, call.step::<M>(&mut machine, &mut any));
    let goes_on = within(span.as_mut().map(|(span, _)| span), next).await;
    let mut entries: Vec<_> = machine.drain().collect();
    if let Some((_, summary)) = &mut span {
        summary.take(&entries);
    }
    if goes_on {
        return Some((stream::iter(entries), Some(((machine, call), span))));
    }
    let elapsed = call.started.elapsed();
    let rest = machine.into_replies(elapsed, |_, node| call.silent(node, Outcome::Cancelled));
    if let Some((span, summary)) = &mut span {
        summary.take(&rest);
        span.ends(summary.outcome());
    }
    entries.extend(rest);
    Some((stream::iter(entries), None))
}

async fn within<T>(span: Option<&mut CallObservers>, made: impl Future<Output = T>) -> T {
    match span {
        None => made.await,
        Some(span) => span.enter(made).await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::client::error::CallError;
    use crate::client::error::attempt_log::AttemptLog;
    use crate::client::reply::tests::node;

    #[test]
    fn outcome_is_partial_when_only_some_nodes_succeed() {
        let entry = |ok: bool| Entry::<u8> {
            node: node(1),
            result: if ok { Ok(1) } else { Err(CallError::Deadline(AttemptLog::default())) },
            elapsed: Duration::ZERO,
        };
        let of = |came: &[bool]| {
            let mut summary = SuccessAndFailureFlags::default();
            came.iter().for_each(|ok| summary.take(&[entry(*ok)]));
            summary.outcome()
        };
        assert_eq!((of(&[true, true]), of(&[false, false])), ("ok", "failed"));
        assert_eq!(of(&[]), "failed");
        assert_eq!((of(&[true, false]), of(&[false, true])), ("partial", "partial"));
    }
}
