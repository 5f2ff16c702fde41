//! `openraft` storage for a voter: the Raft log, the vote and the lock table.
//!
//! The state is small, so all of it is kept in memory and [written](crate::journal::writer) to the
//! journal sequentially. A failed write stops the voter, because the on-disk state is then unknown.

mod format;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use nebula::extend::util::Mutex;
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader, RaftSnapshotBuilder};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;

use self::format::{StoredEntry, StoredLogId, StoredSnapshot, StoredVote};
use crate::disqualification::{self, Disqualification};
use crate::journal::disk::JournalDisk;
use crate::journal::writer::JournalWriter;
use crate::journal::{Change, Journal};
use crate::raft::types::{
    Entry, LogId, LoggedMembership, Snapshot, SnapshotMeta, Vote, VoterTypes, commands,
};
use crate::state_machine::runs::RunTimes;
use crate::state_machine::table::{ChangedLock, Command, LeaderId, LockTable, Outcome};
use crate::state_machine::waiters::LockWaiters;

/// Maximum number of commands in one message to a voter that catches up. It bounds the size of the
/// message, and so its timeout.
const MAX_COMMANDS_PER_MESSAGE: usize = 2048;

/// The state of the Raft state machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommittedState {
    /// The last applied log entry.
    pub(crate) applied: Option<LogId>,
    /// The voters.
    pub(crate) membership: LoggedMembership,
    /// The locks.
    pub(crate) table: LockTable,
    /// When this voter applied the last run of each periodic job.
    pub(crate) run_times: RunTimes,
}

impl CommittedState {
    fn from_snapshot(Snapshot { meta, snapshot }: Snapshot) -> Self {
        Self {
            applied: meta.last_log_id,
            membership: meta.last_membership,
            table: snapshot,
            run_times: RunTimes::default(),
        }
    }

    /// Applies a committed entry, and returns the outcomes of its commands.
    fn apply(&mut self, entry: &Entry, changed: &mut Vec<ChangedLock>) -> Vec<Outcome> {
        self.applied = Some(entry.log_id);
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.membership = LoggedMembership::new(Some(entry.log_id), membership.clone());
        }

        let apply = |command| {
            let outcome = self.table.apply(leader_of(entry), command, changed);
            if let (Command::KeepRun { name, .. }, Outcome::Done) = (command, outcome) {
                self.run_times.record_applied(name, entry.log_id.index, Instant::now().into_std());
            }
            outcome
        };
        commands(entry).iter().map(apply).collect()
    }
}

/// The log and the vote of a voter.
#[derive(Clone, Debug)]
pub(crate) struct VoterLogStore {
    memory: Arc<Mutex<InMemoryLog>>,
    pub(crate) writer: JournalWriter,
    /// Why the voter had stopped permanently before this start.
    pub(crate) disqualification: Option<Disqualification>,
}

#[derive(Debug, Default)]
struct InMemoryLog {
    entries: BTreeMap<u64, Entry>,
    purged: Option<LogId>,
    vote: Option<Vote>,
}

/// The Raft state machine of a voter: the lock table and its latest snapshot.
#[derive(Clone, Debug)]
pub(crate) struct TableStore {
    /// Updated with each applied entry.
    pub(crate) state: Arc<watch::Sender<CommittedState>>,
    pub(crate) waiters: Arc<LockWaiters>,
    snapshot: Arc<Mutex<Option<Snapshot>>>,
    writer: JournalWriter,
}

fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(io::Error::other)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(io::Error::other)
}

/// Decodes a log entry of the journal.
pub(crate) fn decode_entry(bytes: &[u8]) -> io::Result<Entry> {
    decode::<StoredEntry>(bytes)?.try_into()
}

fn value_change(name: &str, value: &impl Serialize) -> io::Result<Change> {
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
) -> io::Result<(u64, VoterLogStore, TableStore)> {
    if !journal.content().values.contains_key("id") {
        journal.write(vec![value_change("id", &new_id)?])?;
    }

    let content = journal.content();
    let value = |name: &str| content.values.get(name).map(Vec::as_slice);
    let id = value("id").map_or(Ok(new_id), decode)?;
    let vote = value("vote").map(decode::<StoredVote>).transpose()?.map(Vote::from);
    let purged = value("purged").map(decode::<StoredLogId>).transpose()?.map(LogId::from);
    let snapshot = value("snapshot").map(decode::<StoredSnapshot>).transpose()?;
    let snapshot = snapshot.map(Snapshot::try_from).transpose()?;
    let disqualification = value(disqualification::KEY).map(decode).transpose()?;
    let mut entries = BTreeMap::new();
    for (index, entry) in &content.entries {
        entries.insert(*index, decode_entry(entry)?);
    }

    let memory = InMemoryLog { entries, purged, vote };
    let (log, table) = stores(memory, snapshot, start_writer(journal));
    Ok((id, VoterLogStore { disqualification, ..log }, table))
}

/// Creates the stores of a voter that persists nothing.
pub(crate) fn in_memory() -> (VoterLogStore, TableStore) {
    stores(InMemoryLog::default(), None, JournalWriter::in_memory())
}

fn stores(
    memory: InMemoryLog,
    snapshot: Option<Snapshot>,
    writer: JournalWriter,
) -> (VoterLogStore, TableStore) {
    let memory = Arc::new(Mutex::new(memory));
    let log = VoterLogStore { memory, writer: writer.clone(), disqualification: None };

    let state = snapshot.clone().map(CommittedState::from_snapshot).unwrap_or_default();
    let state = Arc::new(watch::Sender::new(state));
    let snapshot = Arc::new(Mutex::new(snapshot));
    (log, TableStore { state, waiters: Arc::default(), snapshot, writer })
}

/// A read-only view of a voter's log. Unlike the store, it does not keep the file open.
#[derive(Debug)]
pub(crate) struct LogView(Arc<Mutex<InMemoryLog>>);

impl VoterLogStore {
    pub(crate) fn view(&self) -> LogView {
        LogView(Arc::clone(&self.memory))
    }
}

impl LogView {
    /// Returns the lock table as it would be if the whole log were committed.
    pub(crate) fn table_with_uncommitted(&self, state: &CommittedState) -> LockTable {
        let mut table = state.table.clone();
        let next = state.applied.map_or(0, |last| last.index + 1);
        for (_, entry) in self.0.lock().entries.range(next..) {
            for command in commands(entry) {
                table.apply(leader_of(entry), command, &mut Vec::new());
            }
        }
        table
    }
}

/// Returns the leader that wrote an entry.
fn leader_of(entry: &Entry) -> LeaderId {
    let leader = entry.log_id.leader_id;
    LeaderId { term: leader.term, voter: leader.node_id }
}

impl RaftLogReader<VoterTypes> for VoterLogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.memory.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut count = 0;
        for (_, entry) in self.memory.lock().entries.range(start..end) {
            count += commands(entry).len();
            if count > MAX_COMMANDS_PER_MESSAGE && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.memory.lock().vote)
    }
}

impl RaftLogStorage<VoterTypes> for VoterLogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<VoterTypes>> {
        let memory = self.memory.lock();
        let last_entry = memory.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState {
            last_purged_log_id: memory.purged,
            last_log_id: last_entry.or(memory.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.writer.write_durably(vec![value_change("vote", &StoredVote::from(*vote))?]).await?;
        self.memory.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<VoterTypes>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut changes = Vec::new();
        let mut memory = self.memory.lock();
        for entry in entries {
            changes.push(Change::Entry(entry.log_id.index, encode(&StoredEntry::from(&entry))?));
            memory.entries.insert(entry.log_id.index, entry);
        }

        // The lock is held until the write is queued, to preserve write order.
        self.writer.write(changes, Box::new(|result| flushed.io_completed(result)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        drop(self.memory.lock().entries.split_off(&from));
        self.writer.write_durably(vec![Change::Truncate(from)]).await
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        {
            let mut memory = self.memory.lock();
            memory.entries = memory.entries.split_off(&(last.index + 1));
            memory.purged = Some(last);
        }

        let purged = value_change("purged", &StoredLogId::from(last))?;
        self.writer.write_durably(vec![purged, Change::Purge(last.index)]).await
    }
}

impl TableStore {
    /// Stores a snapshot unless a newer one exists, because `openraft` can build one snapshot while
    /// installing another.
    async fn store(&self, snapshot: Snapshot) -> io::Result<()> {
        let stored = value_change("snapshot", &StoredSnapshot::from(&snapshot))?;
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
        written.await
    }
}

impl RaftSnapshotBuilder<VoterTypes> for TableStore {
    type SnapshotData = LockTable;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let CommittedState { applied, membership, table, .. } = self.state.borrow().clone();
        let meta = SnapshotMeta { last_log_id: applied, last_membership: membership };
        let snapshot = Snapshot { meta, snapshot: table };
        self.store(snapshot.clone()).await?;
        Ok(snapshot)
    }
}

impl RaftStateMachine<VoterTypes> for TableStore {
    type SnapshotData = LockTable;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, LoggedMembership)> {
        let state = self.state.borrow();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<VoterTypes>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut outcomes = Vec::new();
            let mut changed = Vec::new();
            self.state.send_modify(|state| outcomes = state.apply(&entry, &mut changed));

            self.waiters.notify(changed);
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, table: LockTable) -> io::Result<()> {
        let snapshot = Snapshot { meta: meta.clone(), snapshot: table };
        self.store(snapshot.clone()).await?;
        self.state.send_replace(CommittedState::from_snapshot(snapshot));
        self.waiters.notify_all();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot.lock().clone())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nebula::extend::locks::LockHolder;
    use openraft::StorageError;
    use openraft::testing::log::{StoreBuilder, Suite};

    use super::*;
    use crate::raft::types::{Batch, RaftLeaderId};
    use crate::tests::forgetful_disk::SimulatedDisk;

    fn open(path: &Path, new_id: u64) -> io::Result<(u64, VoterLogStore, TableStore)> {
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
        ) -> Result<(tempfile::TempDir, VoterLogStore, TableStore), StorageError<VoterTypes>>
        {
            let dir = tempfile::tempdir().unwrap();
            let (_, log, table) = open(&dir.path().join("votes"), 0).unwrap();
            Ok((dir, log, table))
        }
    }

    #[tokio::test]
    async fn stores_pass_the_suite_of_openraft() {
        Suite::test_all(TemporaryFiles).await.unwrap();
    }

    #[tokio::test]
    async fn message_to_a_lagging_voter_has_a_limited_number_of_commands() {
        let (mut log, _) = in_memory();
        let entry = |index| {
            let commands = vec![Command::Close { session: 1 }; MAX_COMMANDS_PER_MESSAGE / 4];
            let log_id = LogId::new(RaftLeaderId { term: 1, node_id: 7 }, index);
            Entry { log_id, payload: EntryPayload::Normal(Batch(commands)) }
        };
        log.append((0..10).map(entry), IOFlushed::noop()).await.unwrap();

        assert_eq!(log.limited_get_log_entries(1, 10).await.unwrap().len(), 4);
        assert_eq!(log.limited_get_log_entries(1, 3).await.unwrap().len(), 2);
    }

    #[test]
    fn newer_snapshot_stays_when_an_older_one_is_stored_later() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for order in [[1, 2, 3], [1, 3, 2], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
            let disk = SimulatedDisk::default();
            let (_, _, mut table) = read_disk(&disk, 7);
            for index in order {
                let last_log_id = Some(LogId::new(RaftLeaderId { term: 1, node_id: 7 }, index));
                let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
                let snapshot = Snapshot { meta, snapshot: LockTable::default() };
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
        std::fs::write(&path, include_bytes!("../../../../tests/stored/samples/formats/votes-1"))
            .unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (id, mut log, mut table) = open(&path, 8).unwrap();
        assert_eq!(id, 11);
        let vote = runtime.block_on(log.read_vote()).unwrap();
        assert_eq!(vote, Some(Vote::new_committed(3, 11)));
        let state = table.state.borrow().clone();
        let names: Vec<_> =
            state.membership.membership().nodes().map(|(_, name)| name.as_str()).collect();
        assert_eq!(names, ["db-1", "db-2", "db-3"]);
        let holder = |node: &str, token| Some(LockHolder { node: node.to_owned(), token });
        assert_eq!(state.table.holder("invoices"), holder("web-1", 1001));
        // The last entry is not in the snapshot.
        let entries = runtime.block_on(log.try_get_log_entries(4..)).unwrap();
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        runtime.block_on(table.apply(futures_util::stream::iter(entries))).unwrap();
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
