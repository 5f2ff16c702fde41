//! A hub's record of the last upload that it has queued in each session of a leaf.
//!
//! A leaf that has lost the reply to an upload closes its session, and so learns whether the queue
//! groups have that upload. A node that stops *seals* its table, which then accepts no uploads, and
//! another node *inherits* the sessions to answer on its behalf.
//!
//! Guarantee: only an open session accepts uploads, so the answer to `close` is final, also on a
//! node that has inherited the session. After an eviction or a crash, there is no answer.

use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::event_store::CompactedLog;

use super::run_log::chunks;
use crate::events::wire::leaf_protocol::{
    LastUpload, Millis, SealedSession, UploadSession, before,
};

const MAX_SESSIONS: usize = 1 << 17;
const MAX_INHERITED: usize = 2 * MAX_SESSIONS;
const MAX_INHERITED_BYTES: usize = 64 << 20;
/// A session that is older is not handed over again.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
/// The size at which a request with sealed sessions is full.
pub(crate) const MAX_CHUNK_BYTES: usize = 128 << 10;

#[derive(Default)]
pub(crate) struct UploadSessions {
    /// By leaf and run, least recently used first.
    own: CompactedLog<(NodeId, u64), Entry>,
    /// By leaf, run and id, with the time at which their hub has stopped.
    inherited: CompactedLog<(NodeId, u64, u64), (LastUpload, Millis)>,
    is_sealed: bool,
}

struct Entry {
    id: u64,
    is_open: bool,
    last: LastUpload,
}

impl UploadSessions {
    /// Replaces the previous session of this run. Returns `false` if the table is sealed.
    pub(crate) fn open(&mut self, UploadSession { leaf, run, id, .. }: UploadSession) -> bool {
        if !self.is_sealed {
            self.own.push((leaf, run), Entry { id, is_open: true, last: None }, 0);
            self.own.pop_excess(MAX_SESSIONS, usize::MAX);
        }
        !self.is_sealed
    }

    /// Returns whether the upload may be queued. An empty upload leaves the last one in place.
    pub(crate) fn record(&mut self, session: UploadSession, upload: LastUpload) -> bool {
        let is_sealed = self.is_sealed;
        let Some(entry) = self.touch(session).filter(|entry| entry.is_open && !is_sealed) else {
            return false;
        };
        entry.last = upload.or(entry.last.take());
        true
    }

    /// Closes the session, and returns its last upload. Returns `None` if the session is unknown,
    /// and `Some(None)` if it has queued nothing.
    pub(crate) fn close(&mut self, session: UploadSession) -> Option<LastUpload> {
        if let Some(entry) = self.touch(session) {
            entry.is_open = false;
            return Some(entry.last.clone());
        }

        let (_, (last, _)) = self.inherited.get(&(session.leaf, session.run, session.id))?;
        Some(last.clone())
    }

    /// Rejects all further changes, and returns the sessions in chunks, oldest first.
    pub(crate) fn seal(&mut self, now: Millis) -> Vec<Vec<SealedSession>> {
        self.is_sealed = true;

        let inherited = self.inherited.since(0).map(|(_, key, (last, at))| (*key, last, *at));
        let own =
            self.own.since(0).map(|(_, &(leaf, run), own)| ((leaf, run, own.id), &own.last, now));
        let sessions = inherited.chain(own).map(|((leaf, run, id), last, sealed_at)| {
            let age = Duration::from_millis(now.abs_diff(sealed_at));
            SealedSession { leaf, run, id, last: last.clone(), age }
        });
        chunks(sessions.filter(|one| one.age < MAX_AGE), MAX_CHUNK_BYTES, |one| size(&one.last))
            .collect()
    }

    /// Keeps the sessions of a node that stops. Returns `false` if this table is sealed too.
    pub(crate) fn inherit(&mut self, sessions: Vec<SealedSession>, now: Millis) -> bool {
        if self.is_sealed {
            return false;
        }

        for SealedSession { leaf, run, id, last, age } in sessions {
            let bytes = size(&last);
            self.inherited.push((leaf, run, id), (last, before(now, age)), bytes);
            while self.inherited.pop_excess(MAX_INHERITED, MAX_INHERITED_BYTES).is_some() {}
        }
        true
    }

    /// Returns the session unless a later one has replaced it. Marks its run as recently used.
    fn touch(&mut self, UploadSession { leaf, run, id, .. }: UploadSession) -> Option<&mut Entry> {
        let (_, key, entry) = self.own.remove(&(leaf, run))?;
        self.own.push(key, entry, 0);
        self.own.get_mut(&key).filter(|entry| entry.id == id)
    }
}

/// The approximate memory of a session, which exceeds its encoded size.
fn size(last: &LastUpload) -> usize {
    let groups = last.iter().flat_map(|(_, groups)| groups);
    size_of::<SealedSession>() + groups.map(|name| size_of::<String>() + name.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_session_accepts_uploads() {
        let node = NodeId::from_bytes([1; 32]);
        let session = UploadSession { hub: node, leaf: node, run: 1, id: 1 };
        let upload = |seq| Some((seq, vec!["billing".to_owned()]));
        let mut sessions = UploadSessions::default();
        assert!(!sessions.record(session, upload(0)));
        sessions.open(session);
        assert!(sessions.record(session, upload(1)));
        for _ in 0..2 {
            assert_eq!(sessions.close(session), Some(upload(1)));
            assert!(!sessions.record(session, upload(2)));
        }
        sessions.open(UploadSession { id: 2, ..session });
        assert!(!sessions.record(session, upload(2)));
        assert_eq!(sessions.close(session), None);
    }

    #[test]
    fn sealed_sessions_outlive_several_nodes_until_they_expire() {
        let node = NodeId::from_bytes([1; 32]);
        let session = |run| UploadSession { hub: node, leaf: node, run, id: 1 };
        let upload = |seq| Some((seq, vec!["billing".to_owned()]));
        let mut table = UploadSessions::default();
        for run in 0..5000 {
            assert!(table.open(session(run)) && table.record(session(run), upload(run)));
            assert!(table.record(session(run), None));
        }
        let half = MAX_AGE.as_millis() as Millis / 2;
        for _ in 0..2 {
            let chunks = table.seal(half);
            assert!(!table.open(session(9)) && !table.record(session(0), upload(9)));
            assert!(!table.inherit(Vec::new(), half));
            assert!(chunks.len() > 1);
            table = UploadSessions::default();
            for chunk in chunks {
                assert!(postcard::to_vec(&chunk).unwrap().len() <= MAX_CHUNK_BYTES);
                assert!(table.inherit(chunk, 0));
            }
            assert!(!table.record(session(0), upload(9)));
            assert!((0..5000).all(|run| table.close(session(run)) == Some(upload(run))));
        }
        assert!(table.seal(half).is_empty());
    }
}
