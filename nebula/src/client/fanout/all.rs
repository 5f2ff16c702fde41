use std::fmt;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, Stream, StreamExt};

use super::{FanoutCall, MachineOf, fan_out};
use crate::client::call_spec::UnsentCall;
use crate::client::calling_node::in_runtime;
use crate::client::error::attempt::Outcome;
use crate::client::error::candidate_report::NoTarget;
use crate::client::not_a_future::not_a_future;
use crate::client::observe::{CallObservers, span_of, within};
use crate::client::reply::{Entry, Replies};
use crate::client::strategy::fanout::FanoutMachine;
use crate::payload::method::{Error, Method, Value};
use crate::payload::values::CallValues;

/// An unsent multicast call that waits for every target.
///
/// Awaiting it returns one entry per node, in a stable order; nodes that had not replied by their
/// deadline have a `Deadline` error. [`stream`](Self::stream) returns the entries as they arrive.
#[must_use = "a call does nothing until it is awaited"]
pub struct All<'a, M: Method>(pub(crate) UnsentCall<'a, M>);

impl<'a, M: Method> All<'a, M> {
    /// Returns the entries in arrival order. Entries for unresponsive nodes are yielded at their
    /// deadline. Nothing is sent before the first poll; without any target the stream ends
    /// immediately.
    pub fn stream(
        self,
    ) -> impl Stream<Item = Entry<Value<M>, Error<M>>> + Send + Unpin + use<'a, M> {
        let UnsentCall { mut spec, args, input } = self.0;
        let node = spec.node();
        let started = async move {
            let mut values = CallValues::<M>::new(args, input);
            let mut span = span_of(&mut spec, &mut values, "all");
            let call =
                within(span.as_mut(), FanoutCall::begin(spec, Box::new(values), false)).await;
            let machine = FanoutMachine::all(call.targets.clone(), || call.why.clone());
            if let (Err(_), Some(span)) = (&machine, &mut span) {
                span.ends("failed");
            }
            Some(StreamedAll::<M> {
                machine: machine.ok()?,
                call,
                span,
                tally: OutcomeTally::default(),
            })
        };
        let steps =
            stream::once(in_runtime(node, started)).flat_map(|all| stream::unfold(all, step::<M>));
        steps.flat_map(stream::iter).boxed()
    }
}

not_a_future!([M: Method] All<'a, M>);

impl<'a, M: Method> IntoFuture for All<'a, M> {
    type Output = Result<Replies<Value<M>, Error<M>>, NoTarget>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(fan_out(self.0, "all", outcome, |call| async move {
            let machine = FanoutMachine::all(call.targets.clone(), || call.why.clone())?;
            Ok(call
                .run::<M, _>(machine, None, |all, elapsed, log| all.into_replies(elapsed, log))
                .await)
        }))
    }
}

impl<M: Method> fmt::Debug for All<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("All").field(&self.0).finish()
    }
}

fn outcome<T, E>(replies: &Result<Replies<T, E>, NoTarget>) -> &'static str {
    let Ok(replies) = replies else { return "failed" };
    let mut tally = OutcomeTally::default();
    tally.take(replies.iter());
    tally.outcome()
}

/// Whether any node succeeded, and whether any node failed.
#[derive(Clone, Copy, Default)]
struct OutcomeTally {
    some_ok: bool,
    some_failed: bool,
}

impl OutcomeTally {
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

/// A call to every target whose entries are read as they arrive.
struct StreamedAll<M: Method> {
    machine: MachineOf<M>,
    call: FanoutCall,
    span: Option<CallObservers>,
    tally: OutcomeTally,
}

/// Waits for the next results. Returns the new entries, and the call if it is not finished.
async fn step<M: Method>(
    all: Option<StreamedAll<M>>,
) -> Option<(Vec<Entry<Value<M>, Error<M>>>, Option<StreamedAll<M>>)> {
    let (mut all, mut any) = (all?, None);
    let next =
        in_runtime(all.call.own_node.clone(), all.call.step::<M>(&mut all.machine, &mut any));
    let goes_on = within(all.span.as_mut(), next).await;
    let mut entries: Vec<_> = all.machine.drain().collect();
    if goes_on {
        all.tally.take(&entries);
        return Some((entries, Some(all)));
    }
    let StreamedAll { machine, call, span, mut tally } = all;
    let silent = |_, node: &_| call.unanswered_log(node, Outcome::Cancelled);
    entries.extend(machine.into_replies(call.started.elapsed(), silent));
    tally.take(&entries);
    if let Some(mut span) = span {
        span.ends(tally.outcome());
    }
    Some((entries, None))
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
            let mut tally = OutcomeTally::default();
            came.iter().for_each(|ok| tally.take(&[entry(*ok)]));
            tally.outcome()
        };
        assert_eq!((of(&[true, true]), of(&[false, false])), ("ok", "failed"));
        assert_eq!(of(&[]), "failed");
        assert_eq!((of(&[true, false]), of(&[false, true])), ("partial", "partial"));
    }
}
