//! Turns the errors of a forwarded call's attempts into one reply, and limits its retries.
//!
//! The driver's log says whether the method ran. If it has or may have, the caller gets the first
//! error that shows so, or else where an attempt was lost. Otherwise it gets, in this order:
//!
//! 1. the types key of a node with other types, so that it can resend in another encoding;
//! 2. the last rejection;
//! 3. `Draining`, after which it may try elsewhere.

use macula::identity::NodeId;
use macula::rpc::{Headers, Phase, Reason, RpcError};

use super::Target;
use super::call::ForwardedCall;
use crate::call::error::CallError;
use crate::call::error::attempt::{Executed, Outcome};
use crate::call::outcome::failed::FailedAttempt;
use crate::call::providers::peers;
use crate::call::routing::failover::rules_out_crash;
use crate::call::routing::race::InFlight;
use crate::contract::wire_keys::KEY_HEADER;

/// Maximum number of failed attempts of one call, unless it has a stalled one. Those on nodes with
/// other types do not count, because such a node is tried only once.
const MAX_FAILURES: usize = 4;

pub(super) struct AttemptErrors<'a> {
    call: &'a ForwardedCall<'a>,
    failures: usize,
    /// An error that the caller must see unchanged.
    final_error: Option<RpcError>,
    /// Where and how an attempt has ended without telling whether the method ran.
    lost: Option<String>,
    /// Whether the node of a lost attempt counts as crashed.
    has_crashed: bool,
    other_types: Option<[u8; 8]>,
    rejection: Option<RpcError>,
}

impl<'a> AttemptErrors<'a> {
    pub(super) fn new(call: &'a ForwardedCall<'a>) -> Self {
        Self {
            call,
            failures: 0,
            final_error: None,
            lost: None,
            has_crashed: false,
            other_types: None,
            rejection: None,
        }
    }

    /// The targets, without those that are known to reject the call because of their types.
    ///
    /// # Errors
    ///
    /// Fails if one of those is clearly less busy than the others, so that the caller learns of its
    /// types and resends with field names. That costs two round trips once, and then the caller's
    /// load spreads over all nodes.
    pub(super) fn readable_targets(&mut self) -> Result<Vec<Target>, RpcError> {
        let ForwardedCall { forwarder, hop, incoming, key, hints, readable_types, .. } = self.call;
        let mesh = &forwarder.local_node.mesh;
        if !forwarder.is_last_hop {
            return Ok(hop.targets().to_vec());
        }

        let other_types = |target: &Target| {
            forwarder.types.get(mesh, target).filter(|theirs| match readable_types {
                Some(readable) => !readable.contains(theirs),
                None => !target.is_signature && theirs != key,
            })
        };
        let load = |target: &Target| {
            let node = peers::describe(mesh, 0, target.node);
            if node.is_unreachable { u32::MAX } else { node.load }
        };

        let mut targets = hop.targets().to_vec();
        let mut skipped = Vec::new();
        targets.retain(|target| {
            other_types(target).map(|theirs| skipped.push((load(target), theirs))).is_none()
        });
        let Some((skipped_load, theirs)) = skipped.into_iter().min() else { return Ok(targets) };
        self.other_types = Some(theirs);

        // A call to an actor has no choice.
        let is_busier = |target| load(target).saturating_sub(1) > skipped_load;
        let has_choice = hints.can_use_names && incoming.headers.get(KEY_HEADER).is_none();
        if has_choice && targets.iter().all(is_busier) {
            return Err(RpcError::Incompatible { theirs });
        }
        Ok(targets)
    }

    /// Records a failed attempt, and leaves its retry to the caller if this node should not make it.
    pub(super) fn add(&mut self, failed: &mut FailedAttempt, in_flight: InFlight) {
        let response = failed.response.take().zip(failed.attempt.node);
        let may_fail_over =
            response.is_some_and(|((error, headers), node)| self.record(node, error, &headers));
        self.failures += usize::from(failed.attempt.outcome != Outcome::Incompatible);

        // Without an attempt to wait for, a failure asks for no further round.
        let is_idle = in_flight == InFlight::None;
        let is_exhausted = is_idle && self.failures >= MAX_FAILURES;
        failed.retry.take_if(|_| !may_fail_over || is_exhausted || self.final_error.is_some());
        if let Some(retry) = failed.retry.as_mut().filter(|_| is_idle) {
            retry.may_retry_node = false;
        }
    }

    /// Stores an error for the reply. Returns whether another target may be tried.
    pub(super) fn record(&mut self, node: NodeId, error: RpcError, headers: &Headers) -> bool {
        let ForwardedCall { forwarder, incoming, .. } = self.call;
        let is_crash = !rules_out_crash(headers);

        match (error, headers.field()) {
            (error @ RpcError::Disconnected, _) => {
                self.lost = Some(self.locate(node, &error));
                self.has_crashed |= is_crash;
            }
            (RpcError::OutcomeUnknown(why), _) if !is_crash => {
                self.lost.get_or_insert(why);
                return false;
            }
            (error, _) if error.executed() != macula::rpc::Executed::No => {
                self.final_error.get_or_insert(error);
            }
            // The actor's loader has failed, and would fail on another node too.
            (error @ RpcError::Draining, Some(reason @ Reason::Unavailable(_))) => {
                incoming.lease.reply_field(&reason);
                self.rejection = Some(error);
                return false;
            }
            (error @ RpcError::Draining, Some(reason @ Reason::Declined(_))) => {
                incoming.lease.reply_field(&reason);
                self.rejection.get_or_insert(error);
            }
            // The error is of no use to the caller.
            (
                RpcError::Unreachable(_)
                | RpcError::Parted { .. }
                | RpcError::Draining
                | RpcError::UnknownMethod,
                _,
            ) => {}
            (error @ RpcError::Overloaded { .. }, _) => self.rejection = Some(error),
            // During an upgrade, the nodes of a cluster may have different types. An earlier hop
            // tries no other cluster, since the caller can retry the nearest with another encoding.
            (RpcError::Incompatible { theirs }, _) if forwarder.is_last_hop => {
                if let Some(target) = self.target(node) {
                    forwarder.types.insert(&forwarder.local_node.mesh, target, theirs);
                }
                self.other_types.get_or_insert(theirs);
            }
            (error, _) => {
                let is_malformed = matches!(error, RpcError::Malformed(_));
                self.rejection = Some(error);
                return is_malformed && forwarder.is_last_hop;
            }
        }
        true
    }

    /// The reply to a call that the driver has failed with this error.
    pub(super) fn reply(&mut self, error: &CallError) -> RpcError {
        if error.executed() != Executed::No {
            return self.reply_after_start();
        }

        // A rejection wins over a mismatch of types, except for an overload that the caller can
        // avoid by resending with field names.
        let is_avoidable = |rejection: &RpcError| {
            self.call.hints.can_use_names && matches!(rejection, RpcError::Overloaded { .. })
        };
        let theirs = self.other_types.filter(|_| self.rejection.as_ref().is_none_or(is_avoidable));
        match (theirs, self.rejection.take(), error) {
            (Some(theirs), ..) => RpcError::Incompatible { theirs },
            (_, Some(rejection), _) => rejection,
            (.., CallError::Deadline(_)) => RpcError::Deadline { phase: Phase::Queue },
            _ => RpcError::Draining,
        }
    }

    /// The reply to a failed call whose method has or may have started.
    pub(super) fn reply_after_start(&mut self) -> RpcError {
        match (self.final_error.take(), self.lost.take()) {
            (Some(error), _) => error,
            (_, Some(why)) => {
                if !self.has_crashed {
                    self.call.incoming.lease.reply_field(&Reason::NoCrash);
                }
                RpcError::OutcomeUnknown(why)
            }
            // Stream items prove that the method started, whatever the node reports afterwards.
            _ => RpcError::Aborted,
        }
    }

    /// Says where and how an attempt was lost.
    pub(super) fn locate(&self, node: NodeId, error: &RpcError) -> String {
        let location = self.target(node).map(|target| self.call.hop.location(target));
        format!("{}: {error}", location.unwrap_or_default())
    }

    fn target(&self, node: NodeId) -> Option<&'a Target> {
        self.call.hop.targets().iter().find(|target| target.node == node)
    }
}
