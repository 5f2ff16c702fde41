//! Rules for caches that resynchronize: a complete call to all is final, and needs no operator.

use std::time::Duration;

use super::timeline::{end, faults, healthy_providers};
use super::{Verdict, Violation, forbid};
use crate::history::FaultKind::{Crash, Maintenance, Partition, Shutdown, Withdrawal};
use crate::history::{
    CounterRead, Fault, History, PROPAGATION_TIME, ProviderId, Request, RequestId,
};

/// For how long after its detection a lost provider may count.
const LEASE: Duration = Duration::from_secs(5);

/// No read that starts after a complete result lacks the row of that request.
pub(super) fn no_stale_reads(history: &History) -> Verdict {
    for read in &history.reads {
        let is_final = |id: &&RequestId| {
            history.requests[**id].completed().is_some_and(|at| at < read.started)
        };
        let witnesses = Vec::from_iter(read.lacks.iter().filter(is_final).copied());
        if !witnesses.is_empty() {
            let (provider, started) = (read.provider, read.started);
            let summary = format!("p{provider} answered a read from {started:?} with old state");
            return Err(Violation { summary, witnesses });
        }
    }
    if let Some(read) = history.counter_reads.iter().find(|read| read.value < read.confirmed) {
        let CounterRead { provider, started, confirmed, value } = read;
        let summary =
            format!("p{provider} read {value} at {started:?}, after {confirmed} was confirmed");
        return Err(Violation { summary, witnesses: Vec::new() });
    }
    if history.contract.resynchronizes && history.reads.is_empty() {
        return Err(Violation { summary: "no read was answered".into(), witnesses: Vec::new() });
    }
    Ok(())
}

/// Results are complete in a healthy cluster and, unless the providers are declared, also while some
/// are gone. Either may take the lease of a lost provider.
pub(super) fn complete_again(history: &History) -> Verdict {
    let is_settled = |fault: &Fault, request: &Request| {
        fault.detected + LEASE + PROPAGATION_TIME <= request.started
    };

    forbid(history, "were still incomplete", |request| {
        let is_tolerated = |fault: &Fault| {
            let returns_at = fault.ended.or(history.repaired);
            history.setting.omits_offline_providers
                && matches!(fault.kind, Crash | Partition | Shutdown | Withdrawal | Maintenance)
                && is_settled(fault, request)
                && returns_at.is_none_or(|at| end(history, request) < at)
        };
        // A provider that was replaced under another name keeps its lease beyond the recovery.
        let holds_lease = |fault: &Fault| {
            let is_gone =
                |id| history.members.iter().any(|it| it.provider == id && it.left.is_some());
            fault.kind == Crash
                && fault.at <= request.started
                && fault.providers.iter().copied().any(is_gone)
                && !is_settled(fault, request)
        };
        history.contract.resynchronizes
            && request.can_succeed()
            && request.completed().is_none()
            && faults(history, request).all(is_tolerated)
            && !history.faults.iter().any(holds_lease)
            && !healthy_providers(history, request).is_empty()
    })
}

/// A partitioned provider that has missed a complete call learns of it, unless it has exited.
pub(super) fn rejoin_is_reported(history: &History) -> Verdict {
    let partitions = || history.faults.iter().filter(|fault| fault.kind == Partition);

    forbid(history, "left out a provider that never reported its rejoin", |request| {
        let Some(completed) = request.completed() else { return false };
        let covers_request = |fault: &&Fault| {
            fault.at <= request.started && fault.ended.or(history.repaired) > Some(completed)
        };
        let is_unaware = |id: &ProviderId| {
            request.executions.iter().all(|it| it.provider != *id)
                && history.exits.iter().all(|exit| exit.provider != *id)
                && !history.rejoins.iter().any(|(at, it)| it == id && *at >= request.started)
        };
        history.contract.resynchronizes
            && partitions().filter(covers_request).flat_map(|it| &it.providers).any(is_unaware)
    })
}
