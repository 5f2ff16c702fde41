//! The lowest components, which hold the state that all others share.

mod causes;
pub(crate) mod cluster;
pub(crate) mod connections;
pub(crate) mod join_status;
pub(crate) mod local;
pub(crate) mod reach;
pub(crate) mod reporter;
pub(crate) mod shared_key;
pub(crate) mod tasks;

use std::sync::Arc;

use self::cluster::Cluster;
use self::connections::Connections;
use self::join_status::JoinStatus;
use self::local::LocalNode;
use self::reach::Reachability;
use self::reporter::Reporter;
use crate::directory::record::SignedRecord;
use crate::join::isolation::Isolation;
use crate::util::log_throttle::PeerLogThrottle;

/// The lowest components. A constructor takes from here those that its component needs.
pub(crate) struct Core {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) reach: Arc<Reachability>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) join_status: Arc<JoinStatus>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) connections: Arc<Connections>,
}

impl Core {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        reach: Arc<Reachability>,
        local_record: SignedRecord,
        log: Arc<PeerLogThrottle>,
        isolation: Isolation,
    ) -> Self {
        let cluster = Cluster::new(&local, local_record);
        let join_status = JoinStatus::new(&local, &cluster, isolation);
        let reporter = Reporter::new(&local, &cluster, log);
        let connections = Connections::new(&local, &reach, &cluster);
        Self { local, reach, cluster, join_status, reporter, connections }
    }
}
