//! Classifies a failed attempt: its log entry, whether the call is retried, and the error that the
//! caller sees. [`classify`] has one row per cause.

use std::sync::Arc;
use std::time::Duration;

use macula::rpc::{self, DeadlineBudget, RpcError};
use macula::trust::access::Denial;

use crate::call::error::CallError;
use crate::call::error::attempt::{Attempt, Ending, Executed, Outcome, Phase};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::CalledMethod;
use crate::call::outcome::status::policy_denial;
use crate::call::reply::NodeRef;
use crate::call::routing::failover::RetryInfo;
use crate::cluster::logic::snapshot::Path;
use crate::contract::info::signature::SignatureKey;
use crate::contract::status::Status;
use crate::serve::failure::Failure;
use crate::serve::plugin::Refusal;

/// An attempt that finished without a reply from the method.
pub(crate) struct FailedAttempt {
    pub(crate) attempt: Attempt,
    /// The call's remaining time budget for another attempt.
    pub(crate) time_budget: DeadlineBudget,
    /// Input to the retry rule. `None` if the call fails even when other candidates remain.
    pub(crate) retry: Option<RetryInfo>,
    /// For a forwarded call: the error and the headers of the response, as they have arrived.
    #[cfg_attr(not(any(feature = "bridges", feature = "fleets")), allow(dead_code))]
    pub(crate) response: Option<(RpcError, rpc::Headers)>,
    error: MakeCallError,
}

/// Creates the error of a call from the log of all its attempts.
type MakeCallError = Box<dyn FnOnce(AttemptLog, &CalledMethod) -> CallError + Send>;

/// The context of a failed attempt.
pub(crate) struct FailureContext {
    pub(crate) node: NodeRef,
    pub(crate) path: Path,
    pub(crate) elapsed: Duration,
    pub(crate) time_budget: DeadlineBudget,
    /// The signature key of the requested method.
    pub(crate) key: [u8; 8],
    /// Whether the call waits until a node accepts it.
    pub(crate) waits_until_accepted: bool,
    /// Whether the method ran, if that is known regardless of the failure.
    pub(crate) executed: Option<rpc::Executed>,
}

impl FailedAttempt {
    #[cold]
    pub(crate) fn new(failure: Failure, context: &FailureContext) -> Box<Self> {
        let (phase, executed) = failure.progress();
        let executed = context.executed.unwrap_or(executed);
        let retry = retry_info(&failure, executed, context);

        let phase = match phase {
            _ if matches!(failure, Failure::Unencodable(_)) => Phase::Resolve,
            rpc::Phase::Dial => Phase::Dial,
            rpc::Phase::Queue => Phase::Queue,
            rpc::Phase::Run => Phase::Run,
            rpc::Phase::Reply => Phase::Reply,
        };
        let executed = match executed {
            rpc::Executed::No => Executed::No,
            rpc::Executed::Yes => Executed::Yes,
            rpc::Executed::Unknown => Executed::Unknown,
        };

        let (outcome, error) = classify(failure, context);
        let ending = Ending { phase, outcome, executed };
        let attempt = Attempt::finished(&context.node, context.path, context.elapsed, ending);
        Box::new(Self { attempt, time_budget: context.time_budget, retry, response: None, error })
    }

    /// An attempt whose reply matched `failover_if`. Like a rejection, it costs no retry.
    pub(crate) fn declined(attempt: Attempt, time_budget: DeadlineBudget) -> Box<Self> {
        let attempt = Attempt {
            phase: Phase::Reply,
            outcome: Outcome::Declined,
            executed: Executed::Yes,
            ..attempt
        };
        let retry =
            Some(RetryInfo { is_rejected: true, ..RetryInfo::new(rpc::Executed::No, false) });
        Box::new(Self {
            attempt,
            time_budget,
            retry,
            response: None,
            error: from_log(CallError::Disconnected),
        })
    }

    /// Whether the method has run to an end that no retry may follow, such as a panic.
    pub(crate) fn is_final(&self) -> bool {
        self.attempt.executed == Executed::Yes
            && self.attempt.outcome != Outcome::TimedOut
            && self.retry.is_none_or(|retry| retry.executed == rpc::Executed::Yes)
    }

    /// Blames the arguments if a node could not decode a call by name, since the caller is untyped.
    pub(crate) fn reclassify_decode_error(&mut self, method: &CalledMethod) {
        if let (CalledMethod::Named(_), Outcome::Unreadable(why)) =
            (method, &mut self.attempt.outcome)
            && method.stored_signature().is_none()
        {
            self.attempt.outcome = Outcome::Untaken(std::mem::take(why));
        }
    }

    /// Returns the call's error when this is its last attempt. `log` holds the earlier attempts.
    pub(crate) fn into_call_error(self, method: &CalledMethod, mut log: AttemptLog) -> CallError {
        log.push(self.attempt);
        (self.error)(log.with_idempotence(method.is_idempotent()), method)
    }
}

fn retry_info(
    failure: &Failure,
    executed: rpc::Executed,
    context: &FailureContext,
) -> Option<RetryInfo> {
    let FailureContext { path, waits_until_accepted, .. } = *context;
    let failover = RetryInfo::new(executed, waits_until_accepted);
    let rejection = RetryInfo { is_rejected: true, ..failover };
    let from_error = |error: &_| RetryInfo::from_error(error, executed, waits_until_accepted);

    let retry = match failure {
        Failure::Refused { refusal, executed: ran } => match (refusal, *ran) {
            (_, false) if refusal.activation_failure().is_some() => return None,
            (Refusal::Denied(_), false) => return None,
            (Refusal::Unavailable(_), false) => {
                return Some(RetryInfo { may_retry_node: waits_until_accepted, ..rejection });
            }
            (_, ran) => from_error(&refusal.clone().into_rpc_error(ran)),
        },
        Failure::Cancelled(..) | Failure::TooLarge { .. } => return None,
        // Treated as executed: there is no retry, and a hedged attempt may still reply.
        Failure::TimedOut(..) => {
            return Some(RetryInfo { executed: rpc::Executed::Yes, ..failover });
        }
        Failure::Rpc(RpcError::Deadline { .. }) => return Some(failover),
        Failure::Rpc(error) => from_error(error),
        Failure::TooManyStreams { retry_after } => {
            RetryInfo { overload_delay: Some(*retry_after), ..failover }
        }
        Failure::IncompatibleArguments { .. } | Failure::IncompatibleReplies { .. } => rejection,
        Failure::Unencodable(_) => failover,
        // The method finished, but its reply is lost, as in a node crash.
        Failure::Undecodable(_) => RetryInfo { executed: rpc::Executed::Unknown, ..failover },
    };

    // The answer of the local service is final, unless it cannot take calls now.
    (path != Path::Local || retry.may_retry_node || retry.overload_delay.is_some()).then_some(retry)
}

fn classify(failure: Failure, context: &FailureContext) -> (Outcome, MakeCallError) {
    use CallError::{Cancelled, Deadline, Denied, Disconnected, Protocol};
    use Failure::{Refused, Rpc};

    let incompatible = |theirs| {
        let ours = SignatureKey::from_bytes(context.key);
        let theirs = SignatureKey::from_bytes(theirs);
        from_log(move |log| CallError::Incompatible { ours, theirs, log })
    };
    let too_large = |limit| from_log(move |log| CallError::TooLarge { limit, log });
    let overloaded = |retry_after| from_log(move |log| CallError::Overloaded { retry_after, log });
    let unavailable = |reason| no_provider(&context.node, reason, None);

    match failure {
        Rpc(RpcError::Unreachable(why)) => {
            (Outcome::Unreachable(why.into()), from_log(Disconnected))
        }
        Rpc(parted @ RpcError::Parted { .. }) => {
            (Outcome::Unreachable(parted.to_string().into()), from_log(Disconnected))
        }
        Rpc(RpcError::OutcomeUnknown(why)) => {
            (Outcome::LostBeyond(why.into()), from_log(Disconnected))
        }
        Rpc(RpcError::Aborted) => (Outcome::Stopped, from_log(Disconnected)),

        Rpc(RpcError::UnknownMethod) => (Outcome::NotServed, unavailable("no longer serves it")),
        Rpc(RpcError::Draining) => (Outcome::Draining, unavailable("is not accepting calls")),
        Refused { refusal: ref refusal @ Refusal::Unavailable(ref reason), executed: false } => {
            let declined = refusal.decline_reason().map(|why| Outcome::HandlerDeclined(why.into()));
            let error = no_provider(&context.node, reason, refusal.activation_cause());
            (declined.unwrap_or(Outcome::Draining), error)
        }
        Refused { refusal: Refusal::Denied(status), executed: false } => {
            (Outcome::Denied(Some(status)), from_log(Denied))
        }
        Refused { refusal, executed: ran } => classify(Rpc(refusal.into_rpc_error(ran)), context),
        Rpc(RpcError::Denied(why)) if why == macula::rpc::LEAF_DENIAL => {
            let reason = "the caller is a leaf, and the service does not have `open_to_leaves()`";
            (Outcome::Denied(Some(Status::forbidden(reason))), from_log(Denied))
        }
        Rpc(RpcError::Denied(why)) => {
            let by_policy = Denial::message_in_reply(&why).map(policy_denial);
            (Outcome::Denied(by_policy.or_else(|| Status::from_bytes(&why).ok())), from_log(Denied))
        }
        Rpc(RpcError::Overloaded { retry_after }) => (Outcome::Overloaded, overloaded(retry_after)),
        Failure::TooManyStreams { retry_after } => {
            (Outcome::TooManyStreams, overloaded(retry_after))
        }

        Rpc(RpcError::Deadline { .. }) | Failure::TimedOut(..) => {
            (Outcome::TimedOut, from_log(Deadline))
        }
        Rpc(RpcError::Overran) => (Outcome::Overran, from_log(Deadline)),
        Rpc(RpcError::Idle) => (Outcome::Idle, from_log(Deadline)),
        Failure::Cancelled(..) => (Outcome::Cancelled, from_log(Cancelled)),
        Rpc(RpcError::Panicked(message)) => {
            let error = from_log(|log| CallError::Panicked { message: message.into(), log });
            (Outcome::Panicked, error)
        }

        Rpc(RpcError::Incompatible { theirs }) => (Outcome::Incompatible, incompatible(theirs)),
        Failure::IncompatibleArguments { theirs, why } => {
            (Outcome::Unreadable(why.into()), incompatible(theirs))
        }
        Failure::IncompatibleReplies { theirs, why } => {
            (Outcome::UnreadableReply(why.into()), incompatible(theirs))
        }
        Failure::TooLarge { limit } => (Outcome::RequestTooLarge, too_large(limit)),
        Rpc(RpcError::RequestTooLarge { limit }) => (Outcome::RequestTooLarge, too_large(limit)),
        Rpc(RpcError::ReplyTooLarge { limit }) => (Outcome::ReplyTooLarge, too_large(limit)),
        Failure::Unencodable(why) => (Outcome::Unwritable(why.into()), from_log(Protocol)),
        Rpc(RpcError::Malformed(why)) => (Outcome::Unreadable(why.into()), from_log(Protocol)),
        Rpc(RpcError::Input(why)) => (Outcome::InputFailed(why.into()), from_log(Protocol)),
        Rpc(RpcError::ReplyUnwritable(why)) => {
            (Outcome::ReplyUnwritable(why.into()), from_log(Protocol))
        }
        Failure::Undecodable(why) => (Outcome::Malformed(why.into()), from_log(Protocol)),
        // Among others, `Disconnected` and `Silent`.
        Rpc(other) => (Outcome::Reset(other.to_string().into()), from_log(Disconnected)),
    }
}

fn from_log(error: impl FnOnce(AttemptLog) -> CallError + Send + 'static) -> MakeCallError {
    Box::new(|log, _| error(log))
}

/// The error for a node that does not accept the call. Never hides an earlier attempt that may have
/// run.
fn no_provider(node: &NodeRef, reason: &str, activation_cause: Option<&str>) -> MakeCallError {
    let node = Arc::clone(&node.name);
    let reason = reason.to_owned();
    let activation_cause = activation_cause.map(Box::from);
    Box::new(move |log, method| match log.executed() {
        Executed::No => {
            let (service, method) = method.names();
            let mut why = CandidateReport::new(service, method).with_attempts(&log);
            why.set_reason(&node, &reason);
            CallError::NoProvider(why.with_activation_failure(activation_cause))
        }
        Executed::Yes | Executed::Unknown => CallError::Disconnected(log),
    })
}

#[cfg(test)]
mod tests {
    use std::any::TypeId;
    use std::assert_matches;

    use tokio::time::Instant;

    use super::*;
    use crate::call::error::attempt::tests::attempt as made;
    use crate::call::method::ClientType;
    use crate::call::reply::tests::node;
    use crate::contract::info::{MethodInfo, ServiceInfo};

    /// An attempt on `node` that failed with `failure`.
    fn failed_on(node: NodeRef, failure: RpcError) -> Box<FailedAttempt> {
        let context = FailureContext {
            node,
            path: Path::Direct,
            elapsed: Duration::ZERO,
            time_budget: DeadlineBudget::fixed(Instant::now()),
            key: [1; 8],
            waits_until_accepted: false,
            executed: None,
        };
        FailedAttempt::new(Failure::Rpc(failure), &context)
    }

    fn attempt_error(failure: RpcError) -> Box<FailedAttempt> {
        failed_on(NodeRef { name: "db@h1".into(), ..node(1) }, failure)
    }

    fn error(failure: RpcError, before: AttemptLog) -> CallError {
        const INFO: &MethodInfo = &MethodInfo::new("Users", "find", "()->u8");
        const SERVICE: &ServiceInfo = &ServiceInfo::new("Users", &[INFO]);
        const USERS: &ClientType = &ClientType { service: SERVICE, client: TypeId::of::<()>() };
        let method = CalledMethod::Typed(USERS, INFO);
        attempt_error(failure).into_call_error(&method, before)
    }

    #[test]
    fn call_is_retryable_when_the_node_had_declared_the_caller_dead() {
        let failure = RpcError::Parted { held_for_dead: true };
        let error = error(failure.clone(), AttemptLog::default());
        assert_eq!(error.executed(), Executed::No);
        let text = format!("{error:#}");
        assert!(text.contains("remote node considered this node dead"), "{text}");
        assert!(attempt_error(failure).retry.unwrap().may_retry_node);
    }

    #[test]
    fn denial_keeps_its_status() {
        let status = Status::forbidden("not at night");
        for (bytes, status, shown) in [
            (status.to_bytes(), Some(status), "denied: forbidden (403): not at night"),
            (vec![3, 0xff], None, "denied"),
        ] {
            let failure = RpcError::Denied(bytes.into());
            assert!(
                !attempt_error(failure.clone()).retry.unwrap().may_retry_node,
                "a denial must be reported to the caller"
            );
            let error = error(failure, AttemptLog::default());
            assert_matches!(error, CallError::Denied(_));
            assert_eq!(error.executed(), Executed::No);
            assert_eq!(error.denial(), status.as_ref());
            assert_eq!(error.attempts()[0].outcome.to_string(), shown);
        }
    }

    #[test]
    fn error_is_no_provider_when_the_method_was_withdrawn_and_nothing_ran() {
        let before = |executed| AttemptLog::from(made("db@h2", executed));
        for (failure, reason) in [
            (RpcError::UnknownMethod, "no longer serves it"),
            (RpcError::Draining, "is not accepting calls"),
        ] {
            let text = format!("{:#}", error(failure.clone(), before(Executed::No)));
            assert!(text.contains(&format!("\n  db@h1: {reason}")), "{text}");
            assert!(text.contains("\n  db@h2: unreachable"), "{text}");
            // An earlier attempt may have run, and the error must show that.
            let unknown = error(failure, before(Executed::Unknown));
            assert_matches!(unknown, CallError::Disconnected(_));
            assert_eq!(unknown.executed(), Executed::Unknown);
        }
    }
}
