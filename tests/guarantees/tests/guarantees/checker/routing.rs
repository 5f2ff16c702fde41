//! Rules for where load balancing sends requests.

use super::timeline::{faults, members, served_at};
use super::{Verdict, Violation, forbid};
use crate::history::{FaultKind, History, Request, Targets};

/// With fewer requests, chance alone could keep them off a provider.
const MIN_SAMPLE: usize = 100;
/// A healthy provider gets at least this part of an even share.
const MIN_SHARE: f64 = 0.25;

/// A provider that is never in trouble keeps its share of the requests while others are.
pub(super) fn fair_share(history: &History) -> Verdict {
    let Some(last) = history.faults.last().filter(|_| history.contract.targets == Targets::Any)
    else {
        return Ok(());
    };
    if history.faults.iter().any(|it| it.kind.disconnects() && it.providers.is_empty()) {
        return Ok(());
    }
    let sample = Vec::from_iter(history.requests.iter().filter(|request| {
        request.started >= last.at
            && history.repaired.is_none_or(|repaired| request.started < repaired)
            && !request.executions.is_empty()
    }));
    // The latest requests show what the caller has concluded from the fault.
    let Some(sample) = sample.last_chunk::<MIN_SAMPLE>() else { return Ok(()) };
    // Timeouts may eject any provider, which is harmless while the others serve the user.
    let is_served = |it: &&Request| !it.can_succeed() || served_at(history, it).is_some();
    if history.setting.has_timeouts_everywhere && sample.iter().all(is_served) {
        return Ok(());
    }
    let members = members(history, sample[0]);
    for id in members.iter().filter(|id| !history.avoids(**id)) {
        let is_healthy = !history.faults.iter().any(|fault| fault.providers.contains(id));
        let got = sample.iter().filter(|it| it.executions.iter().any(|it| it.provider == *id));
        let got = got.count();
        if is_healthy && (got as f64) < MIN_SHARE * MIN_SAMPLE as f64 / members.len() as f64 {
            let summary = format!("p{id} is healthy, but got {got} of {MIN_SAMPLE} requests");
            return Err(Violation { summary, witnesses: Vec::new() });
        }
    }
    Ok(())
}

/// A canary with a share of zero gets no request while another provider accepts it, however slow
/// or faulty the handlers of that provider are.
pub(super) fn canary_share(history: &History) -> Verdict {
    let Some(canary) = history.setting.canary else { return Ok(()) };
    forbid(history, "went to a canary whose share is zero", |request| {
        let may_be_unreachable = |id| {
            faults(history, request).any(|fault| match fault.kind {
                FaultKind::BadHandlers => false,
                FaultKind::PacketLoss => true,
                _ => fault.providers.contains(&id),
            })
        };
        history.contract.targets == Targets::Any
            && request.executions.iter().any(|it| it.provider == canary)
            && members(history, request).iter().any(|id| *id != canary && !may_be_unreachable(*id))
    })
}
