//! Wires the components together. Each constructor takes only components that already exist, so
//! the dependencies have no cycle.

use std::any::Any;
use std::fs::File;
use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use quinn::Connection;

use super::base::Core;
use super::dial::{ChannelOpener, Dialler};
use super::directory_sync::DirectorySync;
use super::gossip::members::MemberTracker;
use super::gossip::partial::PartialMesh;
use super::gossip::refresh::Refresher;
use super::gossip::verify::ClaimVerifier;
use super::own_record::RecordPublisher;
use super::peers::dispatch::Dispatcher;
use super::peers::fleet_hook::FleetSlot;
use super::peers::hidden::ClusterFollower;
use super::peers::hidden_peers::HiddenPeers;
use super::peers::links::SocketNegotiator;
use super::peers::referral::Referrer;
use super::peers::upkeep::ConnectionSupervisor;
use super::shutdown::Shutdown;
use super::trust::TrustEnforcer;
use crate::identity::SecretKey;
use crate::join::local::peers::PublishedAddressFiles;
use crate::rpc::channel::Channel;
use crate::transport::authentication::AdmittedPeer;
use crate::transport::socket::handshake::SocketConfig;

/// The components of a node. Only startup and the methods of [`crate::Mesh`] see all of them.
pub(crate) struct MeshInner {
    pub(crate) core: Core,
    pub(crate) dialler: Arc<Dialler>,
    pub(crate) publisher: Arc<RecordPublisher>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) verifier: Arc<ClaimVerifier>,
    pub(crate) refresher: Arc<Refresher>,
    pub(crate) partial_mesh: Arc<PartialMesh>,
    pub(crate) members: Arc<MemberTracker>,
    pub(crate) enforcer: Arc<TrustEnforcer>,
    pub(crate) directory: Arc<DirectorySync>,
    pub(crate) supervisor: Arc<ConnectionSupervisor>,
    pub(crate) follower: Arc<ClusterFollower>,
    pub(crate) referrer: Arc<Referrer>,
    pub(crate) hidden_peers: Arc<HiddenPeers>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) fleet: FleetSlot,
    /// The state of the DHT. Filled during startup, and empty without the feature `dht`.
    pub(crate) dht: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl MeshInner {
    pub(crate) fn new(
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
            let referrer = Referrer::new(&core);
            let fleet = FleetSlot::default();
            let hidden_peers =
                HiddenPeers::new(&core, &enforcer, &directory, &supervisor, &referrer, &fleet);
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
                referrer,
                hidden_peers,
                dispatcher,
                fleet,
                dht: OnceLock::new(),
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
        if self.core.local.is_via_hub()
            && let Some(fleet) = self.fleet.get()
        {
            let (link, stream) = self.supervisor.link(connection, admitted, true);
            return Box::pin(std::future::ready(fleet.open_dialled(link, stream)));
        }
        Box::pin(self.dispatcher.open_channel(connection, admitted, true))
    }
}
