//! A hub's record of the last upload that it has queued in each session of a leaf.
//!
//! Guarantee: only an open session accepts uploads, so the answer to `close` is final. After an
//! eviction or a restart, there is no answer.

use std::collections::BTreeMap;

use macula::identity::NodeId;

use super::leaf_protocol::{LastUpload, UploadSession};

const GENERATION_SIZE: usize = 1 << 16;

/// By leaf and run. The two generations approximate LRU eviction.
#[derive(Default)]
pub(crate) struct UploadSessions {
    recent: BTreeMap<(NodeId, u64), Entry>,
    older: BTreeMap<(NodeId, u64), Entry>,
}

struct Entry {
    id: u64,
    is_open: bool,
    last: LastUpload,
}

impl UploadSessions {
    /// Replaces the previous session of this run.
    pub(crate) fn open(&mut self, UploadSession { leaf, run, id, .. }: UploadSession) {
        self.older.remove(&(leaf, run));
        self.insert((leaf, run), Entry { id, is_open: true, last: None });
    }

    /// Returns whether the upload may be queued.
    pub(crate) fn record(&mut self, session: UploadSession, upload: LastUpload) -> bool {
        self.get(session).filter(|it| it.is_open).map(|it| it.last = upload).is_some()
    }

    pub(crate) fn close(&mut self, session: UploadSession) -> Option<LastUpload> {
        let entry = self.get(session)?;
        entry.is_open = false;
        Some(entry.last.clone())
    }

    fn get(&mut self, UploadSession { leaf, run, id, .. }: UploadSession) -> Option<&mut Entry> {
        if let Some(entry) = self.older.remove(&(leaf, run)) {
            self.insert((leaf, run), entry);
        }
        self.recent.get_mut(&(leaf, run)).filter(|it| it.id == id)
    }

    fn insert(&mut self, key: (NodeId, u64), entry: Entry) {
        if self.recent.len() >= GENERATION_SIZE {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, entry);
    }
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
}
