//! `openraft` storage for a voter: the Raft log, the vote and the lock table.
//!
//! The state is small, so all of it is kept in memory and [written](crate::writer) to the journal
//! sequentially. A failed write stops the voter, because the on-disk state is then unknown.

#![expect(clippy::result_large_err, reason = "the `openraft` traits require this error type")]

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::ops::RangeBounds;
use std::sync::Arc;

use macula::sync::Mutex;
use openraft::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{
    AnyError, Entry, EntryPayload, LogId, LogState, OptionalSend, RaftLogReader,
    RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError, StorageIOError, StoredMembership,
    Vote,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::disk::JournalDisk;
use crate::disqualification::{self, Disqualification};
use crate::journal::{Change, Journal};
use crate::runs::RunTimes;
use crate::runtime::QuietRuntime;
use crate::table::{Command, LeaderId, LockTable, Outcome};
use crate::waiters::LockWaiters;
use crate::writer::{JournalWriter, UnsyncedEntries, WriteBacklog};

openraft::declare_raft_types!(
    /// The `openraft` type configuration.
    ///
    /// A voter's id is generated together with its file, so a voter that loses its file becomes a
    /// different voter. `Node` is the name of a nebula node. An entry batches many commands,
    /// because `openraft` 0.9 waits for the disk once per entry.
    pub(crate) VoterTypes: D = Vec<Command>, R = Vec<Outcome>, NodeId = u64, Node = String, SnapshotData = LockTable,
    AsyncRuntime = QuietRuntime
);

/// The error of a store.
pub(crate) type StoreError = StorageError<u64>;
type VoterMembership = StoredMembership<u64, String>;

/// The state of the Raft state machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommittedState {
    /// The last applied log entry.
    pub(crate) applied: Option<LogId<u64>>,
    /// The voters.
    pub(crate) membership: VoterMembership,
    /// The locks.
    pub(crate) table: LockTable,
    /// When this voter applied the last run of each periodic job.
    pub(crate) run_times: RunTimes,
}

/// The log and the vote of a voter.
#[derive(Clone, Debug)]
pub(crate) struct VoterLogStore {
    id: u64,
    memory: Arc<Mutex<InMemoryLog>>,
    pub(crate) unsynced: Arc<UnsyncedEntries>,
    pub(crate) writer: JournalWriter,
    /// Why the voter had stopped permanently before this start.
    pub(crate) disqualification: Option<Disqualification>,
}

#[derive(Debug, Default)]
struct InMemoryLog {
    entries: BTreeMap<u64, Entry<VoterTypes>>,
    purged: Option<LogId<u64>>,
    vote: Option<Vote<u64>>,
}

/// The Raft state machine of a voter: the lock table and its latest snapshot.
#[derive(Clone, Debug)]
pub(crate) struct TableStore {
    /// Updated with each applied entry.
    pub(crate) state: Arc<watch::Sender<CommittedState>>,
    pub(crate) waiters: Arc<LockWaiters>,
    snapshot: Arc<Mutex<Option<Snapshot<VoterTypes>>>>,
    unsynced: Arc<UnsyncedEntries>,
    writer: JournalWriter,
}

fn storage_error(reason: impl Display) -> StoreError {
    StorageIOError::write(AnyError::error(reason)).into()
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, StoreError> {
    postcard::to_vec(value).map_err(storage_error)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    postcard::from_bytes(bytes).map_err(storage_error)
}

fn value_change(name: &str, value: &impl Serialize) -> Result<Change, StoreError> {
    Ok(Change::Value(name.to_owned(), encode(value)?))
}

/// Loads a voter's stores from its journal, and returns them with the voter id. A new voter gets
/// `new_id`.
///
/// # Errors
///
/// Fails if the journal cannot be read or written.
pub(crate) fn read<D: JournalDisk>(
    mut journal: Journal<D>,
    new_id: u64,
    start_writer: impl FnOnce(Journal<D>) -> JournalWriter,
) -> Result<(u64, VoterLogStore, TableStore), StoreError> {
    if !journal.content().values.contains_key("id") {
        journal.write(vec![value_change("id", &new_id)?]).map_err(storage_error)?;
    }
    let content = journal.content();
    let value = |name: &str| content.values.get(name);
    let id = value("id").map_or(Ok(new_id), |id| decode(id))?;
    let mut vote: Option<Vote<u64>> = value("vote").map(|vote| decode(vote)).transpose()?;
    if let Some(vote) = vote.as_mut().filter(|vote| vote.leader_id().voted_for() == Some(id)) {
        // `openraft` would resume leadership in the same term, which [`UnsyncedEntries`] forbids.
        // Force a new election instead.
        vote.committed = false;
    }
    let purged = value("purged").map(|purged| decode(purged)).transpose()?;
    let mut entries = BTreeMap::new();
    for (index, entry) in &content.entries {
        entries.insert(*index, decode(entry)?);
    }
    let mut state = CommittedState::default();
    let mut snapshot = None;
    if let Some(bytes) = value("snapshot") {
        let (meta, table): (SnapshotMeta<u64, String>, LockTable) = decode(bytes)?;
        let applied = meta.last_log_id;
        let membership = meta.last_membership.clone();
        state = CommittedState {
            applied,
            membership,
            table: table.clone(),
            ..CommittedState::default()
        };
        snapshot = Some(Snapshot { meta, snapshot: Box::new(table) });
    }
    let memory = InMemoryLog { entries, purged, vote };
    let disqualification = value(disqualification::KEY).map(|cause| decode(cause)).transpose()?;
    let (log, table) = stores(id, memory, state, snapshot, start_writer(journal));
    Ok((id, VoterLogStore { disqualification, ..log }, table))
}

/// Creates the stores of a voter that persists nothing.
pub(crate) fn in_memory(id: u64) -> (VoterLogStore, TableStore) {
    stores(id, InMemoryLog::default(), CommittedState::default(), None, JournalWriter::in_memory())
}

fn stores(
    id: u64,
    memory: InMemoryLog,
    state: CommittedState,
    snapshot: Option<Snapshot<VoterTypes>>,
    writer: JournalWriter,
) -> (VoterLogStore, TableStore) {
    let unsynced = Arc::new(UnsyncedEntries::default());
    let log = VoterLogStore {
        id,
        memory: Arc::new(Mutex::new(memory)),
        unsynced: Arc::clone(&unsynced),
        writer: writer.clone(),
        disqualification: None,
    };
    let state = Arc::new(watch::Sender::new(state));
    let snapshot = Arc::new(Mutex::new(snapshot));
    (log, TableStore { state, waiters: Arc::default(), snapshot, unsynced, writer })
}

/// A read-only view of a voter's log. Unlike the store, it does not keep the file open.
#[derive(Debug)]
pub(crate) struct LogView(Arc<Mutex<InMemoryLog>>);

impl VoterLogStore {
    pub(crate) fn view(&self) -> LogView {
        LogView(Arc::clone(&self.memory))
    }

    pub(crate) fn backlog(&self) -> WriteBacklog {
        self.writer.backlog()
    }
}

impl LogView {
    /// Returns the lock table as it would be if the whole log were committed.
    pub(crate) fn table_with_uncommitted(&self, state: &CommittedState) -> LockTable {
        let mut table = state.table.clone();
        let next = state.applied.map_or(0, |last| last.index + 1);
        for (_, Entry { log_id, payload }) in self.0.lock().entries.range(next..) {
            if let EntryPayload::Normal(commands) = payload {
                for command in commands {
                    table.apply(leader_of(log_id), command, &mut Vec::new());
                }
            }
        }
        table
    }
}

/// Returns the leader that wrote an entry.
fn leader_of(entry: &LogId<u64>) -> LeaderId {
    LeaderId { term: entry.leader_id.term, voter: entry.leader_id.node_id }
}

impl InMemoryLog {
    fn last(&self) -> Option<LogId<u64>> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    /// Whether this voter is the leader, according to its stored vote.
    fn is_leader(&self, id: u64) -> bool {
        self.vote.is_some_and(|vote| vote.committed && vote.leader_id().voted_for() == Some(id))
    }
}

impl RaftLogReader<VoterTypes> for VoterLogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<VoterTypes>>, StoreError> {
        Ok(self.memory.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<VoterTypes> for VoterLogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<VoterTypes>, StoreError> {
        let memory = self.memory.lock();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StoreError> {
        self.writer
            .write_durably(vec![value_change("vote", vote)?])
            .await
            .map_err(storage_error)?;
        self.memory.lock().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StoreError> {
        Ok(self.memory.lock().vote)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        flushed: LogFlushed<VoterTypes>,
    ) -> Result<(), StoreError>
    where
        I: IntoIterator<Item = Entry<VoterTypes>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let to_change =
            |entry: &Entry<VoterTypes>| Ok(Change::Entry(entry.log_id.index, encode(entry)?));
        let changes = entries.iter().map(to_change).collect::<Result<_, StoreError>>()?;
        let Some(first) = entries.first().map(|entry| entry.log_id.index) else {
            flushed.log_io_completed(Ok(()));
            return Ok(());
        };
        // A membership change alters the quorum, so it must be durable on every voter.
        let changes_voters =
            entries.iter().any(|entry| matches!(entry.payload, EntryPayload::Membership(_)));
        // Hold the lock until the write is queued, to preserve write order.
        let mut memory = self.memory.lock();
        let previous = memory.last();
        memory.entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        if memory.is_leader(self.id) && !changes_voters {
            let unsynced = Arc::clone(&self.unsynced);
            unsynced.begin_batch(first, previous);
            self.writer.write(changes, Box::new(move |result| unsynced.complete_batch(result)));
            flushed.log_io_completed(Ok(()));
        } else {
            self.writer.write(changes, Box::new(|result| flushed.log_io_completed(result)));
        }
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<(), StoreError> {
        drop(self.memory.lock().entries.split_off(&from.index));
        self.writer.write_durably(vec![Change::Truncate(from.index)]).await.map_err(storage_error)
    }

    async fn purge(&mut self, last: LogId<u64>) -> Result<(), StoreError> {
        {
            let mut memory = self.memory.lock();
            memory.entries = memory.entries.split_off(&(last.index + 1));
            memory.purged = Some(last);
        }
        let changes = vec![value_change("purged", &last)?, Change::Purge(last.index)];
        self.writer.write_durably(changes).await.map_err(storage_error)
    }
}

impl TableStore {
    /// Stores a snapshot unless a newer one exists, because `openraft` can build one snapshot while
    /// installing another.
    async fn store(&self, snapshot: Snapshot<VoterTypes>) -> Result<(), StoreError> {
        let stored = value_change("snapshot", &(&snapshot.meta, &*snapshot.snapshot))?;
        let written = {
            // Hold the lock until the write is queued, to preserve write order.
            let mut last = self.snapshot.lock();
            let is_older =
                last.as_ref().is_some_and(|last| last.meta.last_log_id > snapshot.meta.last_log_id);
            if is_older {
                return Ok(());
            }
            *last = Some(snapshot);
            self.writer.write_durably(vec![stored])
        };
        written.await.map_err(storage_error)
    }
}

impl RaftSnapshotBuilder<VoterTypes> for TableStore {
    async fn build_snapshot(&mut self) -> Result<Snapshot<VoterTypes>, StoreError> {
        let CommittedState { applied, membership, table, .. } = self.state.borrow().clone();
        let snapshot_id = applied.map_or_else(String::new, |id| id.to_string());
        let meta = SnapshotMeta { last_log_id: applied, last_membership: membership, snapshot_id };
        let snapshot = Snapshot { meta, snapshot: Box::new(table) };
        self.store(snapshot.clone()).await?;
        Ok(snapshot)
    }
}

impl RaftStateMachine<VoterTypes> for TableStore {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, VoterMembership), StoreError> {
        let state = self.state.borrow();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Vec<Outcome>>, StoreError>
    where
        I: IntoIterator<Item = Entry<VoterTypes>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        if let Some(last) = entries.last() {
            self.unsynced.wait_for(last.log_id.index).await.map_err(storage_error)?;
        }
        let mut responses = Vec::new();
        let mut changed = Vec::new();
        self.state.send_modify(|state| {
            for Entry { log_id, payload } in entries {
                state.applied = Some(log_id);
                let leader = leader_of(&log_id);
                let outcomes = match payload {
                    EntryPayload::Normal(commands) => {
                        let CommittedState { table, run_times, .. } = state;
                        let apply = |command| {
                            let outcome = table.apply(leader, command, &mut changed);
                            if let (Command::KeepRun { name, .. }, Outcome::Done) =
                                (command, outcome)
                            {
                                let now = Instant::now().into_std();
                                run_times.record_applied(name, log_id.index, now);
                            }
                            outcome
                        };
                        commands.iter().map(apply).collect()
                    }
                    EntryPayload::Membership(membership) => {
                        state.membership = VoterMembership::new(Some(log_id), membership);
                        Vec::new()
                    }
                    EntryPayload::Blank => Vec::new(),
                };
                responses.push(outcomes);
            }
        });
        self.waiters.notify(changed);
        Ok(responses)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<LockTable>, StoreError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, String>,
        table: Box<LockTable>,
    ) -> Result<(), StoreError> {
        self.store(Snapshot { meta: meta.clone(), snapshot: table.clone() }).await?;
        let applied = meta.last_log_id;
        let membership = meta.last_membership.clone();
        let state =
            CommittedState { applied, membership, table: *table, ..CommittedState::default() };
        self.state.send_replace(state);
        self.waiters.notify_all();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<VoterTypes>>, StoreError> {
        Ok(self.snapshot.lock().clone())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nebula::lock::contract::LockHolder;
    use openraft::CommittedLeaderId;
    use openraft::testing::{StoreBuilder, Suite};

    use super::*;
    use crate::tests::forgetful_disk::SimulatedDisk;

    fn open(path: &Path, new_id: u64) -> Result<(u64, VoterLogStore, TableStore), StoreError> {
        read(Journal::open(path).unwrap(), new_id, JournalWriter::start)
    }

    fn read_disk(disk: &SimulatedDisk, new_id: u64) -> (u64, VoterLogStore, TableStore) {
        let journal = Journal::read(disk.clone(), &disk.after_crash(0)).unwrap();
        read(journal, new_id, JournalWriter::start).unwrap()
    }

    struct TemporaryFiles;

    impl StoreBuilder<VoterTypes, VoterLogStore, TableStore, tempfile::TempDir> for TemporaryFiles {
        async fn build(
            &self,
        ) -> Result<(tempfile::TempDir, VoterLogStore, TableStore), StoreError> {
            let dir = tempfile::tempdir().unwrap();
            let (_, log, table) = open(&dir.path().join("votes"), 0)?;
            Ok((dir, log, table))
        }
    }

    #[test]
    fn stores_pass_the_suite_of_openraft() {
        Suite::test_all(TemporaryFiles).unwrap();
    }

    #[test]
    fn newer_snapshot_stays_when_an_older_one_is_stored_later() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for order in [[1, 2, 3], [1, 3, 2], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
            let disk = SimulatedDisk::default();
            let (_, _, mut table) = read_disk(&disk, 7);
            for index in order {
                let last_log_id = Some(LogId::new(CommittedLeaderId::new(1, 7), index));
                let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
                let snapshot = Snapshot { meta, snapshot: Box::default() };
                runtime.block_on(table.store(snapshot)).unwrap();
            }
            let (_, _, mut restarted) = read_disk(&disk.restarted(), 8);
            for table in [&mut table, &mut restarted] {
                let last = runtime.block_on(table.get_current_snapshot()).unwrap().unwrap();
                assert_eq!(last.meta.last_log_id.unwrap().index, 3, "{order:?}");
            }
        }
    }

    #[test]
    fn votes_survive_loss_of_unsynced_data() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let disk = SimulatedDisk::default();
        let (id, mut log, _) = read_disk(&disk, 7);
        for term in 1..50 {
            runtime.block_on(log.save_vote(&Vote::new(term, term % 3))).unwrap();
            let (same_id, mut log, _) = read_disk(&disk.restarted(), 8);
            let vote = runtime.block_on(log.read_vote()).unwrap();
            assert_eq!((same_id, vote), (id, Some(Vote::new(term, term % 3))));
        }
    }

    #[test]
    fn voter_opens_a_file_of_format_1() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        std::fs::write(&path, include_bytes!("../../tests/stored/samples/formats/votes-1"))
            .unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (id, mut log, mut table) = open(&path, 8).unwrap();
        assert_eq!(id, 11);
        let vote = runtime.block_on(log.read_vote()).unwrap();
        // The voter was the leader, and must be re-elected.
        assert_eq!(vote, Some(Vote::new(3, 11)));
        let state = table.state.borrow().clone();
        let names: Vec<_> = state.membership.nodes().map(|(_, name)| name.as_str()).collect();
        assert_eq!(names, ["db-1", "db-2", "db-3"]);
        let holder = |node: &str, token| Some(LockHolder { node: node.to_owned(), token });
        assert_eq!(state.table.holder("invoices"), holder("web-1", 1001));
        // The last entry is not in the snapshot.
        let entries = runtime.block_on(log.try_get_log_entries(4..)).unwrap();
        runtime.block_on(table.apply(entries)).unwrap();
        assert_eq!(table.state.borrow().table.holder("invoices"), holder("web-2", 1002));
    }

    #[test]
    fn voter_has_its_id_and_vote_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (id, mut log, table) = open(&path, 7).unwrap();
        runtime.block_on(log.save_vote(&Vote::new(3, 7))).unwrap();
        drop((log, table));
        // The writer thread closes the file shortly, and `open` waits for that.
        let (again, mut log, _) = open(&path, 8).unwrap();
        assert_eq!((id, again), (7, 7));
        assert_eq!(runtime.block_on(log.read_vote()).unwrap(), Some(Vote::new(3, 7)));
    }
}
