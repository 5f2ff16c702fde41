//! In-memory Raft log and vote.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::EntryOf;
use openraft::{LogState, RaftLogReader};

use crate::{LogId, Types, Vote};

#[derive(Clone, Default)]
pub struct Log {
    /// The entries and the vote are shared with the readers.
    entries: Arc<Mutex<BTreeMap<u64, EntryOf<Types>>>>,
    vote: Arc<Mutex<Option<Vote>>>,
    purged: Option<LogId>,
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        Ok(self.entries.lock().unwrap().range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*self.vote.lock().unwrap())
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last = self.entries.lock().unwrap().values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: self.purged, last_log_id: last.or(self.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        *self.vote.lock().unwrap() = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let indexed = entries.into_iter().map(|entry| (entry.log_id.index, entry));
        self.entries.lock().unwrap().extend(indexed);
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.entries.lock().unwrap().retain(|&index, _| last.is_some_and(|it| index <= it.index));
        Ok(())
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.entries.lock().unwrap().retain(|&index, _| index > last.index);
        self.purged = Some(last);
        Ok(())
    }
}
