//! Rules for a store that replicates versioned keys with majorities. They apply to the requests in
//! [`History::accesses`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::multicast::repliers;
use super::timeline::end;
use super::{Verdict, tolerate};
use crate::history::{Access, History, ProviderId, Request, Time};

/// Majorities at most this far apart count as concurrent. Two changes of the members can make
/// majorities disjoint, but the copy between them takes longer.
const CONCURRENCY_MARGIN: Duration = Duration::from_secs(5);

/// Concurrent majorities have a provider in common, whatever totals their callers believed in.
pub(super) fn majorities_share_a_node(history: &History) -> Verdict {
    let majority = |request: &Request| request.success().map(repliers).unwrap_or_default();
    let mut by_majority = BTreeMap::<BTreeSet<ProviderId>, Vec<&Request>>::new();
    for (request, _) in accesses(history) {
        by_majority.entry(majority(request)).or_default().push(request);
    }
    let precedes =
        |one: &Request, other: &Request| end(history, one) + CONCURRENCY_MARGIN < other.started;
    let problem = "had no provider in common with a concurrent majority";
    tolerate(0.0, accesses(history).map(|(request, _)| request), problem, |request| {
        let own = majority(request);
        let disjoint = by_majority.iter().filter(|(other, _)| other.is_disjoint(&own));
        let mut others = disjoint.flat_map(|(_, requests)| requests);
        others.any(|other| !precedes(request, other) && !precedes(other, request))
    })
}

/// A read returns at least the version that was acknowledged before it began, and a write exceeds
/// that version. The last scan is left to [`writes_are_read_back`].
pub(super) fn reads_see_writes(history: &History) -> Verdict {
    let mut writes = BTreeMap::<&str, Vec<(Time, u64)>>::new();
    for (request, access) in accesses(history) {
        if let Access::Write { key, version } = access {
            writes.entry(key).or_default().push((end(history, request), *version));
        }
    }
    let acknowledged = |key: &str, before: Time| {
        let earlier = writes.get(key).into_iter().flatten().filter(|(at, _)| *at < before);
        earlier.map(|(_, version)| *version).max().unwrap_or(0)
    };
    let last_scan = last_scan(history).map(|(request, _)| request.id);
    let requests = accesses(history).map(|(request, _)| request);
    tolerate(0.0, requests, "missed a write that was acknowledged before", |request| match &history
        .accesses[&request.id]
    {
        Access::Write { key, version } => *version <= acknowledged(key, request.started),
        Access::Read { key, version } => *version < acknowledged(key, request.started),
        Access::Scan(_) if last_scan == Some(request.id) => false,
        Access::Scan(found) => (writes.keys())
            .any(|key| found.get(*key).unwrap_or(&0) < &acknowledged(key, request.started)),
    })
}

/// The last scan begins after all acknowledged writes, and has each of them or a newer version.
pub(super) fn writes_are_read_back(history: &History) -> Verdict {
    let last_scan = last_scan(history);
    let writes = accesses(history).filter(|(_, access)| matches!(access, Access::Write { .. }));
    let problem = "wrote what is lost, or what no later scan has checked";
    tolerate(0.0, writes.map(|(request, _)| request), problem, |request| {
        let Access::Write { key, version } = &history.accesses[&request.id] else { return false };
        last_scan.is_none_or(|(scan, found)| {
            scan.started < end(history, request) || found.get(key) < Some(version)
        })
    })
}

fn accesses(history: &History) -> impl Iterator<Item = (&Request, &Access)> {
    history.accesses.iter().map(|(id, access)| (&history.requests[*id], access))
}

fn last_scan(history: &History) -> Option<(&Request, &BTreeMap<String, u64>)> {
    let scans = accesses(history).filter_map(|(request, access)| match access {
        Access::Scan(found) => Some((request, found)),
        _ => None,
    });
    scans.max_by_key(|(request, _)| request.started)
}
