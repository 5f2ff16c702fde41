//! The `openraft` type configuration of a voter, and the types that follow from it.

use std::fmt;

use openraft::impls::leader_id_adv;
use serde::{Deserialize, Serialize};

use crate::raft::runtime::QuietRuntime;
use crate::raft::store::TableStore;
use crate::state_machine::table::{Command, LockTable, Outcome};

openraft::declare_raft_types!(
    /// The `openraft` type configuration.
    ///
    /// A voter's id is generated together with its file, so a voter that loses its file becomes a
    /// different voter. `Node` is the name of a nebula node.
    pub(crate) VoterTypes:
        D = Batch,
        R = Vec<Outcome>,
        NodeId = u64,
        Node = String,
        LeaderId = RaftLeaderId,
        AsyncRuntime = QuietRuntime,
);

/// Ordered by term and then by voter id, so one term can have several leaders. Stored logs depend
/// on that order: the standard leader id would take entries of two such leaders for equal.
pub(crate) type RaftLeaderId = leader_id_adv::LeaderId<u64, u64>;
pub(crate) type Vote = openraft::Vote<RaftLeaderId>;
pub(crate) type LogId = openraft::LogId<RaftLeaderId>;
pub(crate) type Membership = openraft::Membership<u64, String>;
/// A membership, and the id of the entry that established it.
pub(crate) type LoggedMembership = openraft::StoredMembership<RaftLeaderId, Membership>;
pub(crate) type Entry = openraft::Entry<RaftLeaderId, openraft::EntryPayload<Batch, Membership>>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<RaftLeaderId, Membership>;
pub(crate) type Snapshot = openraft::Snapshot<RaftLeaderId, Membership, LockTable>;
pub(crate) type Raft = openraft::Raft<VoterTypes, TableStore>;

/// The commands of one log entry.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Batch(pub(crate) Vec<Command>);

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.0.len())
    }
}

/// The commands of a log entry. A blank entry and a membership change have none.
pub(crate) fn commands(entry: &Entry) -> &[Command] {
    match &entry.payload {
        openraft::EntryPayload::Normal(Batch(commands)) => commands,
        _ => &[],
    }
}
