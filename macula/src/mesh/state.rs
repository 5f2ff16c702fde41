use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use crate::directory::facts::LoadReportTable;
use crate::directory::record::SignedRecord;
use crate::directory::replica::DirectoryReplica;
use crate::identity::NodeId;
use crate::membership::Member;
use crate::news::MemberEvent;

/// The state of a node that one lock protects: its own record, and the known state of the other
/// nodes.
pub(crate) struct ClusterState {
    pub(crate) own: SignedRecord,
    pub(crate) replica: DirectoryReplica,
    pub(crate) facts: LoadReportTable,
    /// The live members other than this node.
    pub(crate) alive: BTreeMap<NodeId, Member>,
    /// Nodes whose changes are not in the view yet, and the events to send when they are.
    pub(crate) stale: BTreeSet<NodeId>,
    pub(crate) events: Vec<MemberEvent>,
    /// The time of the last change of a record.
    pub(crate) changed: Instant,
}

impl ClusterState {
    /// Creates the state of a node that knows no other one. A hidden node is in no directory.
    pub(super) fn new(own: SignedRecord, is_hidden: bool) -> Self {
        let (me, now) = (own.record().node, Instant::now());
        let mut replica = DirectoryReplica::default();
        if !is_hidden {
            replica.insert(own.clone(), now.into_std());
        }
        let facts = LoadReportTable::new(me, own.record().incarnation);
        let (alive, stale) = (BTreeMap::new(), BTreeSet::from([me]));
        Self { own, replica, facts, alive, stale, events: Vec::new(), changed: now }
    }
}
