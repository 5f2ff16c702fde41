//! In-memory state machine and its latest snapshot.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{EntryPayload, RaftSnapshotBuilder};

use crate::{LogId, Snapshot, SnapshotMeta, Types};

type Membership = StoredMembershipOf<Types>;

#[derive(Clone, Default)]
pub struct Machine(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    values: BTreeMap<String, String>,
    applied: Option<LogId>,
    membership: Membership,
    snapshot: Option<Snapshot>,
}

impl Machine {
    /// Reads the local copy, which may be stale.
    pub fn get(&self, key: &str) -> Option<String> {
        self.0.lock().unwrap().values.get(key).cloned()
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let mut state = self.0.lock().unwrap();
        let snapshot = postcard::to_vec(&state.values).map_err(io::Error::other)?;
        let meta =
            SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() };
        Ok(state.snapshot.insert(Snapshot { meta, snapshot }).clone())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let state = self.0.lock().unwrap();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.0.lock().unwrap();
            state.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(put) => _ = state.values.insert(put.key, put.value),
                EntryPayload::Membership(members) => {
                    state.membership = Membership::new(state.applied, members);
                }
            }

            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Vec<u8>) -> io::Result<()> {
        *self.0.lock().unwrap() = State {
            values: postcard::from_bytes(&data).map_err(io::Error::other)?,
            applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
            snapshot: Some(Snapshot { meta: meta.clone(), snapshot: data }),
        };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.0.lock().unwrap().snapshot.clone())
    }
}
