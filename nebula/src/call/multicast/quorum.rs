//! Multicast calls that return after enough successes: a quorum, or the first success.
//!
//! `Quorum` and `First` are the public builders. The `impl FanoutCall` between them computes how
//! many successes a quorum needs, and rejects it before anything is sent if that is impossible or
//! unsafe.
//!
//! A majority is more than half of the *total*, the number of nodes that should exist, whether they
//! are live or not. Two majorities are certain to overlap only if their callers count the same
//! nodes, so most of the checks concern the total.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::targets::Targets;
use super::{FanoutCall, SuccessPredicate};
use crate::call::error::candidate_report::CandidateReport;
use crate::call::options::not_a_future::not_a_future;
use crate::call::options::replicas::ReplicaSet;
use crate::call::plan::spec::{CallTarget, UnsentCall};
use crate::call::quorum::fanout::{FanoutMachine, QuorumRule};
use crate::call::quorum::threshold::sealed::Required;
use crate::call::reply::fanout_error::{FirstError, QuorumError};
use crate::call::reply::topology_mismatch::TopologyMismatch;
use crate::call::reply::{Reply, Votes};
use crate::cluster::logic::roster::MemberState;
use crate::contract::payload::method::{Error, Idempotent, Method, Value};

const NOT_ELIGIBLE: &str = "is not up, or not eligible for this call";

/// An unsent multicast call that needs a quorum of successes.
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight. The
/// method may have started on some nodes, where it keeps running unless it is `idempotent`.
#[must_use = "a call does nothing until it is awaited"]
pub struct Quorum<'a, M: Method> {
    call: UnsentCall<'a, M>,
    threshold: QuorumRule,
    success: Option<SuccessPredicate<'a, Value<M>>>,
}

impl<'a, M: Method> Quorum<'a, M> {
    pub(crate) fn new(call: UnsentCall<'a, M>, threshold: impl Required) -> Self {
        Self { call, threshold: threshold.rule(), success: None }
    }

    /// Counts only values for which `success` returns true. Failures never count, and neither does
    /// a value on which `success` panics.
    pub fn success(mut self, success: impl Fn(&Value<M>) -> bool + Send + 'a) -> Self {
        self.success = Some(Box::new(success));
        self
    }

    /// Calls only as many nodes as the quorum needs, in the order in which a unicast call would try
    /// them. Another node is called for each that fails, or that has not replied within the
    /// method's recent p95 latency, capped at a quarter of the timeout.
    ///
    /// Use it for reads. A write would not reach the other replicas.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Table { #[api(idempotent)] async fn version(&self, key: u64) -> u64; }
    /// # async fn run(table: TableClient) -> nebula::Result<()> {
    /// let votes = table.version(7).among(["a", "b", "c"]).quorum(majority()).hedge().await?;
    /// let newest = votes.successes().iter().map(|reply| reply.value).max();
    /// # Ok(())
    /// # }
    /// ```
    pub fn hedge(mut self) -> Self
    where
        M: Idempotent,
    {
        self.call.spec.hedge = true;
        self
    }

    /// Like [`hedge`](Self::hedge), but a target counts as slow after `delay`, which is capped at 24
    /// hours.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Table { #[api(idempotent)] async fn version(&self, key: u64) -> u64; }
    /// # async fn run(table: TableClient) -> nebula::Result<()> {
    /// let delay = std::time::Duration::from_millis(20);
    /// let votes = table.version(7).quorum(majority()).hedge_after(delay).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn hedge_after(mut self, delay: Duration) -> Self
    where
        M: Idempotent,
    {
        self.call.spec.options.set_hedge_delay(delay);
        self.hedge()
    }

    /// Makes the quorum joint: the threshold must be reached in the call's
    /// [replica set](crate::Call::among), and also in this one. Use it while data moves from one
    /// set to another. A node in several sets is called once, and counts in each.
    ///
    /// The result's `total` is the size of the union, and `required` is the largest of the quorums.
    /// Without `among`, the call fails with [`QuorumError::NoTarget`].
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Table { #[api(idempotent)] async fn delete(&self, key: u64); }
    /// # async fn run(table: TableClient) -> nebula::Result<()> {
    /// table.delete(7).among(["a", "b", "c"]).quorum(majority()).and_among(["b", "c", "d"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn and_among(mut self, names: impl IntoIterator<Item: AsRef<str>>) -> Self {
        match &mut self.call.spec.target {
            CallTarget::Among(replicas) => Arc::make_mut(replicas).add_set(names),
            // The first set is empty, which fails the call.
            target => *target = CallTarget::Among(ReplicaSet::new([""; 0])),
        }
        self
    }
}

not_a_future!([M: Method] Quorum<'a, M>);

impl<'a, M: Method> IntoFuture for Quorum<'a, M> {
    type Output = Result<Votes<Value<M>, Error<M>>, QuorumError<Value<M>, Error<M>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.call.multicast().with_success(self.success).quorum_with(self.threshold)
    }
}

/// The numbers of a set of nodes that cannot reach its quorum.
struct Shortfall {
    live: usize,
    required: usize,
}

impl FanoutCall {
    /// Creates the state machine that counts the successes, or rejects an impossible quorum.
    pub(super) fn quorum_machine<T, E>(
        &self,
        threshold: QuorumRule,
    ) -> Result<FanoutMachine<T, E>, QuorumError<T, E>> {
        let required = self.required(threshold)?;
        let why = |live| self.explain_shortfall(Shortfall { live, required });
        let mut machine = FanoutMachine::quorum(Arc::clone(&self.targets.nodes), required, why)?;

        // A joint quorum must also be reached in each of its sets.
        if let Some(replicas) = &self.targets.replicas
            && replicas.sets.len() > 1
        {
            for (set, (_, required)) in replicas.sets.iter().zip(self.targets.quorums(threshold)) {
                machine.require_among(set.clone(), required);
            }
        }
        Ok(machine)
    }

    /// Returns the number of successes that are needed, or rejects an impossible quorum.
    pub(super) fn required<T, E>(&self, threshold: QuorumRule) -> Result<usize, QuorumError<T, E>> {
        if self.targets.why.as_ref().is_some_and(|why| why.has_fatal_error()) {
            return Err(QuorumError::NoTarget(self.reject()));
        }

        let reject = |why| {
            self.record_rejection(&why);
            QuorumError::NoTarget(why)
        };
        if threshold == QuorumRule::AtLeast(0) {
            return Err(reject(self.why().with_zero_quorum()));
        }
        if threshold == QuorumRule::Majority {
            self.check_topology_agreement().inspect_err(|why| self.record_rejection(why))?;
            self.check_total_is_defined().map_err(reject)?;
        }
        if let Some(cause) = self.targets.unknown_total {
            let error = format!("cannot compute a majority: {cause}");
            return Err(reject(self.why().with_fatal_error(&error)));
        }

        self.largest_quorum(threshold)
            .map_err(|shortfall| reject(self.explain_shortfall(shortfall)))
    }

    /// Checks that other callers would count a majority of the same nodes.
    fn check_topology_agreement(&self) -> Result<(), TopologyMismatch> {
        let mismatch = self.targets.roster.as_ref().and_then(|roster| roster.mismatch.as_ref());
        let Some(mismatch) = mismatch else { return Ok(()) };

        let (service, method) = self.method.names();
        tracing::info!(target: "nebula::client::fanout::quorum", service, method, "{mismatch}");
        Err(mismatch.clone())
    }

    /// Rejects a majority whose total is only the number of providers that this node has heard of.
    fn check_total_is_defined(&self) -> Result<(), CandidateReport> {
        const REMEDY: &str = "declare `replicas` on the providers, give the nodes a topology, or \
            list the full names of the replicas with `among`";
        const GROUP_REMEDY: &str = "select one replica group by its tag, with `.on(tag(..))`";
        let Some(roster) = &self.targets.roster else { return Ok(()) };

        // Without a provider there is no node that could declare a count, and the call fails anyway.
        if roster.nodes.has_fixed_total()
            || self.targets.unknown_total.is_some()
            || self.targets.nodes.is_empty()
            || !self.method.is_global()
        {
            return Ok(());
        }

        let (service, method) = self.method.names();
        let remedy = if roster.nodes.groups.is_empty() { REMEDY } else { GROUP_REMEDY };
        Err(self.why().with_rejected_quorum(&format!(
            "majority of `{service}.{method}` rejected before any call was sent: nothing defines \
             its total, so two majorities may not overlap; {remedy}"
        )))
    }

    /// Returns the required successes: for a joint quorum, the largest number among its sets. Fails
    /// at the first set that requires more than it has live nodes.
    fn largest_quorum(&self, threshold: QuorumRule) -> Result<usize, Shortfall> {
        self.targets.quorums(threshold).try_fold(0, |largest, (live, required)| {
            if required <= live {
                Ok(required.max(largest))
            } else {
                Err(Shortfall { live, required })
            }
        })
    }

    /// Logs why a quorum has too few live nodes, and returns the report for the error.
    fn explain_shortfall(&self, Shortfall { live, required }: Shortfall) -> CandidateReport {
        let Targets { roster, coverage, .. } = &self.targets;
        let mut why = self.why();
        match roster {
            Some(roster) => {
                let members = roster.nodes.members.iter();
                for member in members.filter(|member| member.state != MemberState::Live) {
                    why.set_reason(&member.name, member.state.description());
                }
            }
            None => coverage.missing.iter().for_each(|name| why.set_reason(name, NOT_ELIGIBLE)),
        }

        // A report without per-node reasons would wrongly claim that no node is known.
        let reasons = (why.nodes().len() > 0 || live == 0).then(|| why.to_string());
        let (service, method) = self.method.names();
        let members = match roster {
            Some(roster) if roster.nodes.total > 0 => roster.absences.to_string(),
            _ => reasons
                .clone()
                .unwrap_or_else(|| format!("`{service}.{method}` has too few targets")),
        };
        tracing::info!(
            target: "nebula::client::fanout::quorum",
            live,
            required,
            why = reasons,
            members = roster.is_some().then_some(&*members),
            "quorum rejected before any call was sent"
        );

        let verb = if live == 1 { "is" } else { "are" };
        why.with_rejected_quorum(&format!(
            "quorum of {required} rejected before any call was sent: {live} {verb} live; {members}"
        ))
    }
}

impl<M: Method> fmt::Debug for Quorum<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Quorum").field(&self.call).finish()
    }
}

/// An unsent multicast call that returns the first success.
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight. The
/// method may have started on some nodes, where it keeps running unless it is `idempotent`.
#[must_use = "a call does nothing until it is awaited"]
pub struct First<'a, M: Method> {
    call: UnsentCall<'a, M>,
    success: Option<SuccessPredicate<'a, Value<M>>>,
}

impl<'a, M: Method> First<'a, M> {
    pub(crate) fn new(call: UnsentCall<'a, M>) -> Self {
        Self { call, success: None }
    }

    /// Counts only values for which `success` returns true. Failures never count, and neither does
    /// a value on which `success` panics.
    pub fn success(mut self, success: impl Fn(&Value<M>) -> bool + Send + 'a) -> Self {
        self.success = Some(Box::new(success));
        self
    }
}

not_a_future!([M: Method] First<'a, M>);

impl<'a, M: Method> IntoFuture for First<'a, M> {
    type Output = Result<Reply<Value<M>>, FirstError<Value<M>, Error<M>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.call.multicast().with_success(self.success).first()
    }
}

impl<M: Method> fmt::Debug for First<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("First").field(&self.call).finish()
    }
}
