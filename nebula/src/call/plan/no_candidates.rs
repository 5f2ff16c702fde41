//! Why a call has no node to go to, and the error that it then returns.

use std::time::Duration;

use crate::call::error::CallError;
use crate::call::error::attempt::{Attempt, Ending, Executed, Outcome, Phase};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::reply::NodeRef;
use crate::cluster::logic::snapshot::Path;
use crate::contract::info::signature::SignatureKey;

/// The reason why a call has no candidate.
#[derive(Debug)]
pub(crate) enum NoCandidates {
    Transient(CandidateReport),
    /// Waiting would not help.
    Final(CandidateReport),
    /// The call was cancelled while it waited.
    Cancelled,
    /// All providers serve a different signature of the method. Holds one such node and its
    /// signature key.
    Incompatible(NodeRef, SignatureKey),
}

impl NoCandidates {
    /// Returns the candidate report, in which an incompatible node is one reason among others.
    pub(crate) fn into_report(self, call: &OutgoingCall) -> CandidateReport {
        match self {
            Self::Transient(report) | Self::Final(report) => report,
            Self::Cancelled => {
                call.empty_report().with_fatal_error("the call was cancelled before it was sent")
            }
            Self::Incompatible(_, theirs) => {
                let reason = format!("serves only signature {theirs} of the method");
                call.empty_report().node("every node", &reason)
            }
        }
    }

    /// Returns the call's final error. `log` holds the earlier attempts.
    pub(crate) fn into_call_error(self, call: &OutgoingCall, mut log: AttemptLog) -> CallError {
        let is_rejection = |attempt: &Attempt| {
            matches!(
                attempt.outcome,
                Outcome::Draining
                    | Outcome::HandlerDeclined(_)
                    | Outcome::NotServed
                    | Outcome::Overloaded
            )
        };
        match self {
            Self::Cancelled => CallError::Cancelled(log),
            _ if !log.attempts().iter().all(is_rejection) => CallError::Disconnected(log),
            Self::Transient(report) | Self::Final(report) => {
                CallError::NoProvider(report.with_attempts(&log))
            }
            Self::Incompatible(node, theirs) => {
                let ending = Ending {
                    phase: Phase::Resolve,
                    outcome: Outcome::Incompatible,
                    executed: Executed::No,
                };
                log.push(Attempt::finished(&node, Path::Direct, Duration::ZERO, ending));
                let ours = SignatureKey::from_bytes(call.key.unwrap_or_default());
                CallError::Incompatible { ours, theirs, log }
            }
        }
    }
}
