use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use crate::directory::facts::LoadReportTable;
use crate::directory::record::SignedNodeRecord;
use crate::directory::replica::DirectoryReplica;
use crate::identity::{KeyFileLock, NodeId, Realm, SecretKey};
use crate::io::IoThread;
use crate::limits::Limits;
use crate::membership::Member;
use crate::mesh::addr_finality::AdvertisedAddrState;
use crate::mesh::reach::ReachabilityState;
use crate::news::MemberEvent;
use crate::rpc::services::ServiceTable;
use crate::transport::endpoint::Endpoint;

/// The state of a node that one lock protects: its own record, and the known state of the other
/// nodes.
pub(crate) struct LockedClusterState {
    pub(crate) own: SignedNodeRecord,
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

/// The parts of a node that are created before its tasks.
pub(crate) struct NodeLaunchParts {
    pub(crate) name: String,
    pub(crate) key: SecretKey,
    pub(crate) key_lock: Option<KeyFileLock>,
    pub(crate) realm: Realm,
    pub(crate) limits: Limits,
    pub(crate) io: Option<IoThread>,
    pub(crate) endpoint: Endpoint,
    pub(crate) advertised_addr: AdvertisedAddrState,
    pub(crate) reach: ReachabilityState,
    pub(crate) services: ServiceTable,
    pub(crate) me: Member,
    pub(crate) own: SignedNodeRecord,
    pub(crate) is_hidden: bool,
}
