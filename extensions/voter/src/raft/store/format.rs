//! The stored form of votes, log entries and snapshots.
//!
//! These types mirror those of `openraft`, so that a change of the library cannot change a voter's
//! file. They are encoded with postcard, so the order of their fields and variants is the format.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::raft::types::{
    Batch, Entry, LogId, LoggedMembership, Membership, RaftLeaderId, Snapshot, SnapshotMeta, Vote,
};
use crate::state_machine::table::{Command, LockTable};

#[derive(Deserialize, Serialize)]
pub(super) struct StoredVote {
    term: u64,
    voter: u64,
    is_committed: bool,
}

impl From<Vote> for StoredVote {
    fn from(Vote { leader_id, committed }: Vote) -> Self {
        Self { term: leader_id.term, voter: leader_id.node_id, is_committed: committed }
    }
}

impl From<StoredVote> for Vote {
    fn from(StoredVote { term, voter, is_committed }: StoredVote) -> Self {
        Self { leader_id: RaftLeaderId { term, node_id: voter }, committed: is_committed }
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct StoredLogId {
    term: u64,
    leader: u64,
    index: u64,
}

impl From<LogId> for StoredLogId {
    fn from(LogId { leader_id, index }: LogId) -> Self {
        Self { term: leader_id.term, leader: leader_id.node_id, index }
    }
}

impl From<StoredLogId> for LogId {
    fn from(StoredLogId { term, leader, index }: StoredLogId) -> Self {
        Self::new(RaftLeaderId { term, node_id: leader }, index)
    }
}

#[derive(Deserialize, Serialize)]
struct StoredMembership {
    /// The ids of the voters: two sets during joint consensus.
    configs: Vec<BTreeSet<u64>>,
    /// The node names of the voters and the learners.
    names: BTreeMap<u64, String>,
}

impl From<&Membership> for StoredMembership {
    fn from(membership: &Membership) -> Self {
        let names = membership.nodes().map(|(id, name)| (*id, name.clone())).collect();
        Self { configs: membership.get_joint_config().clone(), names }
    }
}

impl TryFrom<StoredMembership> for Membership {
    type Error = io::Error;

    fn try_from(StoredMembership { configs, names }: StoredMembership) -> io::Result<Self> {
        Self::new(configs, names).map_err(io::Error::other)
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct StoredEntry {
    id: StoredLogId,
    payload: StoredPayload,
}

#[derive(Deserialize, Serialize)]
enum StoredPayload {
    Blank,
    Commands(Vec<Command>),
    Membership(StoredMembership),
}

impl From<&Entry> for StoredEntry {
    fn from(entry: &Entry) -> Self {
        let payload = match &entry.payload {
            EntryPayload::Blank => StoredPayload::Blank,
            EntryPayload::Normal(Batch(commands)) => StoredPayload::Commands(commands.clone()),
            EntryPayload::Membership(membership) => StoredPayload::Membership(membership.into()),
        };
        Self { id: entry.log_id.into(), payload }
    }
}

impl TryFrom<StoredEntry> for Entry {
    type Error = io::Error;

    fn try_from(stored: StoredEntry) -> io::Result<Self> {
        let payload = match stored.payload {
            StoredPayload::Blank => EntryPayload::Blank,
            StoredPayload::Commands(commands) => EntryPayload::Normal(Batch(commands)),
            StoredPayload::Membership(stored) => EntryPayload::Membership(stored.try_into()?),
        };
        Ok(Self { log_id: stored.id.into(), payload })
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct StoredSnapshot {
    last_entry: Option<StoredLogId>,
    membership_entry: Option<StoredLogId>,
    membership: StoredMembership,
    /// Written empty, and ignored when read.
    reserved: String,
    /// Must come last, because its own last fields are optional.
    table: LockTable,
}

impl From<&Snapshot> for StoredSnapshot {
    fn from(Snapshot { meta, snapshot }: &Snapshot) -> Self {
        Self {
            last_entry: meta.last_log_id.map(Into::into),
            membership_entry: meta.last_membership.log_id().map(Into::into),
            membership: meta.last_membership.membership().into(),
            reserved: String::new(),
            table: snapshot.clone(),
        }
    }
}

impl TryFrom<StoredSnapshot> for Snapshot {
    type Error = io::Error;

    fn try_from(stored: StoredSnapshot) -> io::Result<Self> {
        let membership_entry = stored.membership_entry.map(Into::into);
        let meta = SnapshotMeta {
            last_log_id: stored.last_entry.map(Into::into),
            last_membership: LoggedMembership::new(membership_entry, stored.membership.try_into()?),
        };
        Ok(Self { meta, snapshot: stored.table })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use openraft::StorageHelper;

    use super::*;
    use crate::journal::Journal;
    use crate::journal::writer::JournalWriter;
    use crate::raft::store;
    use crate::raft::store::{decode, encode};
    use crate::tests::forgetful_disk::SimulatedDisk;

    /// The files of voters in `dir` and below.
    fn samples(dir: &Path) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                found.extend(samples(&path));
            } else if fs::read(&path).unwrap().starts_with(b"nebvote1") {
                found.push(path);
            }
        }
        found
    }

    #[tokio::test]
    async fn samples_are_loaded_and_written_as_they_were_read() {
        let samples = samples(Path::new("../../tests/stored/samples"));
        assert!(!samples.is_empty());
        for path in samples {
            let journal = Journal::read(SimulatedDisk::default(), &fs::read(&path).unwrap());
            let journal = journal.unwrap();
            let content = journal.content().clone();
            let (id, mut log, mut table) =
                store::read(journal, 0, |_| JournalWriter::in_memory()).unwrap();

            let vote = log.memory.lock().vote.map(|vote| encode(&StoredVote::from(vote)).unwrap());
            assert_eq!(vote.as_ref(), content.values.get("vote"), "{path:?}");
            for (index, bytes) in &content.entries {
                let entry = StoredEntry::from(&log.memory.lock().entries[index]);
                assert_eq!((entry.id.index, &encode(&entry).unwrap()), (*index, bytes), "{path:?}");
            }

            // `openraft` checks that the log and the snapshot fit together.
            let mut storage = StorageHelper::new(&mut log, &mut table).with_id(id);
            let state = storage.get_initial_state().await.unwrap();
            assert_ne!(state.membership_state.effective().voter_ids().count(), 0, "{path:?}");
        }
    }

    #[test]
    fn snapshot_keeps_a_joint_membership_and_its_learners() {
        let id = |term, index| Some(LogId::new(RaftLeaderId { term, node_id: 2 }, index));
        let names: BTreeMap<_, _> = (1..=4).map(|id| (id, format!("db-{id}"))).collect();
        let membership = Membership::new(vec![[1, 2].into(), [2, 3].into()], names).unwrap();
        let last_membership = LoggedMembership::new(id(3, 7), membership);
        let meta = SnapshotMeta { last_log_id: id(4, 9), last_membership };
        let mut table = LockTable::default();
        table.expel([5].into_iter(), 100);

        let written = Snapshot { meta, snapshot: table };
        let bytes = encode(&StoredSnapshot::from(&written)).unwrap();
        let read = Snapshot::try_from(decode::<StoredSnapshot>(&bytes).unwrap()).unwrap();
        assert_eq!((read.meta, read.snapshot), (written.meta, written.snapshot));
    }
}
