//! Wires the components together. Each constructor takes only components that already exist, so
//! the dependencies have no cycle.

use std::fs::File;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use quinn::Connection;

use super::cluster::Cluster;
use super::connections::Connections;
use super::dial::{ChannelOpener, Dialler};
use super::directory_sync::DirectorySync;
use super::dispatch::Dispatcher;
use super::fleet::attachment::Attachment;
use super::fleet::hub::Hub;
use super::hidden::ClusterFollower;
use super::hidden_peers::HiddenPeers;
use super::join_status::JoinStatus;
use super::links::SocketNegotiator;
use super::local::LocalNode;
use super::members::MemberTracker;
use super::own_record::RecordPublisher;
use super::partial::PartialMesh;
use super::reach::Reachability;
use super::refresh::Refresher;
use super::reporter::Reporter;
use super::shutdown::Shutdown;
use super::trust::TrustEnforcer;
use super::upkeep::ConnectionSupervisor;
use super::verify::ClaimVerifier;
use crate::dht::DhtState;
use crate::directory::record::SignedRecord;
use crate::identity::SecretKey;
use crate::join::isolation::Isolation;
use crate::join::local_peers::PublishedAddressFiles;
use crate::rpc::channel::Channel;
use crate::transport::admission::AdmittedPeer;
use crate::transport::socket::handshake::SocketConfig;
use crate::util::log_throttle::PeerLogThrottle;

/// The lowest components. A constructor takes from here those that its component needs.
pub(super) struct Core {
    pub(super) local: Arc<LocalNode>,
    pub(super) reach: Arc<Reachability>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) join_status: Arc<JoinStatus>,
    pub(super) reporter: Arc<Reporter>,
    pub(super) connections: Arc<Connections>,
}

impl Core {
    pub(super) fn new(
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

/// The components of a node. Only startup and the methods of [`crate::Mesh`] see all of them.
pub(super) struct MeshInner {
    pub(super) dht: Arc<DhtState>,
    pub(super) core: Core,
    pub(super) dialler: Arc<Dialler>,
    pub(super) publisher: Arc<RecordPublisher>,
    pub(super) shutdown: Arc<Shutdown>,
    pub(super) verifier: Arc<ClaimVerifier>,
    pub(super) refresher: Arc<Refresher>,
    pub(super) partial_mesh: Arc<PartialMesh>,
    pub(super) members: Arc<MemberTracker>,
    pub(super) enforcer: Arc<TrustEnforcer>,
    pub(super) directory: Arc<DirectorySync>,
    pub(super) supervisor: Arc<ConnectionSupervisor>,
    pub(super) follower: Arc<ClusterFollower>,
    pub(super) attachment: Arc<Attachment>,
    pub(super) hub: Arc<Hub>,
    pub(super) hidden_peers: Arc<HiddenPeers>,
    pub(super) dispatcher: Arc<Dispatcher>,
}

impl MeshInner {
    pub(super) fn new(
        core: Core,
        key: SecretKey,
        key_lock: Option<File>,
        socket_config: SocketConfig,
        address_files: Arc<PublishedAddressFiles>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|mesh: &Weak<Self>| {
            let dialler = Dialler::new(&core, mesh.clone());
            let publisher = RecordPublisher::new(&core, key);
            let sockets = SocketNegotiator::new(&core, socket_config);
            let shutdown = Shutdown::new(&core, key_lock, address_files);
            let verifier = ClaimVerifier::new(&core, &dialler);
            let refresher = Refresher::new(&core, &dialler);
            let partial_mesh = PartialMesh::new(&core, &dialler);
            let members = MemberTracker::new(&core, &dialler, &publisher, &verifier);
            let enforcer = TrustEnforcer::new(&core, &publisher, &members);
            let directory =
                DirectorySync::new(&core, &dialler, &publisher, &partial_mesh, &enforcer);
            let supervisor =
                ConnectionSupervisor::new(&core, &dialler, &sockets, &members, &enforcer);
            let follower =
                ClusterFollower::new(&core, &dialler, &members, &enforcer, &directory, &supervisor);
            let attachment = Attachment::new(&core, &publisher, &enforcer, &supervisor);
            let hub = Hub::new(&core);
            let hidden_peers = HiddenPeers::new(&core, &enforcer, &directory, &supervisor, &hub);
            let dispatcher = Dispatcher::new(
                &core,
                &dialler,
                &sockets,
                &enforcer,
                &directory,
                &supervisor,
                &follower,
            );
            Self {
                dht: DhtState::new(core.local.me().id),
                core,
                dialler,
                publisher,
                shutdown,
                verifier,
                refresher,
                partial_mesh,
                members,
                enforcer,
                directory,
                supervisor,
                follower,
                attachment,
                hub,
                hidden_peers,
                dispatcher,
            }
        })
    }
}

impl ChannelOpener for MeshInner {
    fn open_dialled(
        &self,
        connection: Connection,
        admitted: AdmittedPeer,
    ) -> BoxFuture<'_, Arc<Channel>> {
        if self.core.local.is_via_hub {
            let link = self.supervisor.link(connection, admitted, true);
            return Box::pin(std::future::ready(self.attachment.open_channel(link)));
        }
        Box::pin(self.dispatcher.open_channel(connection, admitted, true))
    }
}
