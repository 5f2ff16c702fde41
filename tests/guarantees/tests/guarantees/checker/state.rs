//! Rules for shared state.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::timeline::overcome;
use super::{Verdict, Violation};
use crate::history::{Exit, FaultKind, History, PROPAGATION_TIME, Replica, Time, Write, WriteId};

/// A crash may lose the writes of this time before it, as `persist_shared` documents.
const CRASH_WINDOW: Duration = Duration::from_secs(1);

/// After `synced()`, a replica has what the other replicas had when it started, in memory or on
/// disk. During a partition, it has what they had before any partition.
pub(super) fn synced_means_whole(history: &History) -> Verdict {
    for reader in &history.replicas {
        let Some((synced, contents)) = &reader.synced else { continue };
        let is_partition = |kind| matches!(kind, FaultKind::Partition | FaultKind::Intermediary);
        let mut since = reader.process.started;
        if has_fault(history, is_partition, since.saturating_sub(PROPAGATION_TIME)..=*synced) {
            let partitions = history.faults.iter().filter(|fault| is_partition(fault.kind));
            since = partitions.map(|fault| fault.at).fold(since, Time::min);
        }
        let Some(settled) = since.checked_sub(PROPAGATION_TIME) else { continue };

        let sources = (history.replicas.iter())
            .filter(|it| it.process.started <= settled && exit(history, it).began > *synced);
        let mut lacking = BTreeSet::new();
        for source in sources {
            lacking.extend(held_at(source, settled).chain(on_disk(history, source)));
        }
        lacking.retain(|write| !contents.contains(write));
        if !lacking.is_empty() {
            let summary = format!(
                "{:?} was synced at {synced:.3?} with {} writes, and without {} that others had",
                reader.process,
                contents.len(),
                lacking.len()
            );
            return Err(Violation { summary, witnesses: Vec::new() });
        }
    }
    Ok(())
}

/// In the end, each replica has each write that returned `Ok`, unless all its copies were lost.
pub(super) fn writes_survive(history: &History) -> Verdict {
    require_writes(history, false)
}

/// The same for the writes that a replica accepted during its shutdown.
pub(super) fn late_writes_survive(history: &History) -> Verdict {
    require_writes(history, true)
}

fn require_writes(history: &History, are_late: bool) -> Verdict {
    let is_late = |Write { writer, at, .. }: &Write| {
        let mut exits = history.exits.iter().filter(|it| Some(it.provider) == writer.provider);
        exits.any(|it| it.is_graceful && (it.began..=it.ended).contains(at))
    };
    let mut kept = kept_writes(history);
    kept.retain(|id| is_late(&history.writes[*id]) == are_late);
    for replica in history.replicas.iter().filter(|it| exit(history, it).began == Time::MAX) {
        let lacking = Vec::from_iter(kept.iter().filter(|it| !replica.contents.contains_key(it)));
        if let Some(first) = lacking.first().map(|id| &history.writes[**id]) {
            let summary = format!(
                "{:?} lacks {} of {} writes, first that of {:?} at {:.3?}; only a crash may lose \
                 writes, those of its last {CRASH_WINDOW:?}",
                replica.process,
                lacking.len(),
                history.writes.len(),
                first.writer,
                first.at
            );
            return Err(Violation { summary, witnesses: Vec::new() });
        }
    }
    Ok(())
}

/// The writes that a replica still has, has saved, or had the chance to hand over.
fn kept_writes(history: &History) -> BTreeSet<WriteId> {
    let mut kept = BTreeSet::new();
    for replica in &history.replicas {
        if replica.is_persistent || has_successor(history, replica) {
            kept.extend(held_at_exit(history, replica));
        }
    }
    // A confirmed write had two copies.
    let losses = history.replicas.iter().filter(|it| {
        !it.is_persistent && (!exit(history, it).is_graceful || !has_successor(history, it))
    });
    if losses.count() < 2 {
        kept.extend((0..history.writes.len()).filter(|id| history.writes[*id].is_confirmed));
    }
    kept
}

/// Whether the replica still runs, or could reach one for which the same holds when it exited.
fn has_successor(history: &History, replica: &Replica) -> bool {
    let Exit { began, ended, .. } = exit(history, replica);
    if began == Time::MAX {
        return true;
    }
    let is_successor = |other: &Replica| {
        other.process.started + PROPAGATION_TIME <= began
            && exit(history, other).began > ended + PROPAGATION_TIME
            && (other.is_persistent || has_successor(history, other))
    };
    !has_fault(history, FaultKind::disconnects, began..=ended)
        && history.replicas.iter().any(is_successor)
}

/// What an earlier incarnation has saved for this replica.
fn on_disk(history: &History, replica: &Replica) -> Vec<WriteId> {
    let earlier = history.replicas.iter().filter(|it| {
        it.is_persistent
            && it.process.provider == replica.process.provider
            && it.process.started < replica.process.started
    });
    earlier.flat_map(|it| held_at_exit(history, it)).collect()
}

fn held_at_exit(history: &History, replica: &Replica) -> impl Iterator<Item = WriteId> {
    let exit = exit(history, replica);
    let limit = if exit.is_graceful { exit.began } else { exit.began.saturating_sub(CRASH_WINDOW) };
    // Its own writes count until they fail, even if a shutdown has begun.
    let own = (0..history.writes.len())
        .filter(move |id| exit.is_graceful && history.writes[*id].writer == replica.process);
    held_at(replica, limit).chain(own)
}

fn held_at(replica: &Replica, at: Time) -> impl Iterator<Item = WriteId> {
    replica.contents.iter().filter(move |(_, since)| **since <= at).map(|(id, _)| *id)
}

/// A replica that runs until the final shutdown exits at `Time::MAX`.
fn exit(history: &History, replica: &Replica) -> Exit {
    let recorded = history.exits.iter().find(|it| {
        Some(it.provider) == replica.process.provider && it.began > replica.process.started
    });
    recorded.cloned().unwrap_or_else(|| {
        let closed = replica.closed.filter(|at| history.finished.is_none_or(|end| *at < end));
        let at = closed.unwrap_or(Time::MAX);
        Exit { is_graceful: true, began: at, ended: at, ..Exit::default() }
    })
}

fn has_fault(history: &History, kind: fn(FaultKind) -> bool, period: RangeInclusive<Time>) -> bool {
    history.faults.iter().any(|fault| {
        kind(fault.kind) && fault.at <= *period.end() && overcome(history, fault) > *period.start()
    })
}
