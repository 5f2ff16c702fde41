//! Starts a node, in this order:
//!
//! 1. Read the seeds, the trust files and the identity key.
//! 2. Bind the sockets (`network.rs`).
//! 3. Create the shared state, and sign the node's first directory record.
//! 4. Create the components and the optional parts, and spawn their tasks (`tasks.rs`).
//! 5. Look for the cluster, and wait until the node has joined or `join_timeout` has passed.

mod network;
mod tasks;

use std::fs::File;
use std::mem::DropGuard;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use nebula_util::opaque::Opaque;
use nebula_util::sync::Mutex;

use self::network::{Network, is_hub};
use crate::directory::record::{NodeRecord, SignedRecord};
use crate::directory::{NodeStatus, OptionalFields};
use crate::error::{ServeError, StartError};
use crate::identity::tls::TlsIdentity;
use crate::identity::{SecretKey, lock_key_file, next_generation};
use crate::io::CallSpawner;
use crate::join::isolation::Isolation;
#[cfg(feature = "lan")]
use crate::join::lan::LanDiscovery;
use crate::join::local::peers::{LocalDiscovery, LocalRealms, PublishedAddressFiles};
use crate::join::seeds::list::{SEEDS_VARIABLE, SeedLists};
use crate::membership::{Member, MembershipHandle};
use crate::mesh::base::Core;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reach::Reachability;
use crate::mesh::base::tasks::Tasks;
use crate::mesh::components::MeshInner;
use crate::mesh::join::seed_dial::SeedDialler;
use crate::mesh::join::{DiscoverySources, start_joining, wait_until_joined};
use crate::mesh::own_record::{now_ms, set_start_time};
use crate::mesh::trust::LoadedTrust;
use crate::mesh::{KeySource, Mesh, NodeKind, Settings};
use crate::rpc::Service;
use crate::rpc::logic::service_table::ServiceTable;
use crate::rpc::server::RpcServer;
use crate::rpc::signed::CallVerifier;
use crate::trust::store::TrustStore;
use crate::util::log_throttle::PeerLogThrottle;

impl Mesh {
    /// Starts a node that offers these services: binds its socket, and joins the cluster if there
    /// is one.
    ///
    /// Resolves as soon as the node has found a peer or knows that there is none on this machine,
    /// and at the latest after [`join_timeout`](Settings::join_timeout). In that case the node
    /// continues to dial its seeds.
    ///
    /// # Errors
    ///
    /// See [`StartError`]. Unresponsive seeds are not an error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [aborts](Self::abort) the node.
    pub async fn start(settings: Settings, services: Vec<Service>) -> Result<Self, StartError> {
        start(settings, services).await
    }
}

// Each crate that awaits an `async fn` compiles its body again. A boxed future is compiled once.
fn start(
    mut settings: Settings,
    mut services: Vec<Service>,
) -> BoxFuture<'static, Result<Mesh, StartError>> {
    Box::pin(async move {
        if let Some(addr) = settings.advertise.filter(|addr| !is_valid_node_addr(*addr)) {
            return Err(StartError::Advertise { addr });
        }
        if !cfg!(feature = "fleets") && (settings.kind == NodeKind::Leaf || is_hub(&settings)) {
            return Err(StartError::NeedsFleets);
        }
        settings.limits = settings.limits.checked();
        settings.local_discovery &= settings.memory.is_none();

        let seeds = read_seeds(&settings)?;
        let has_seeds = !seeds.seeds().is_empty() && !settings.is_hidden();
        let isolation = if has_seeds { Isolation::Searching } else { Isolation::Ended };
        let trust = LoadedTrust::read(&mut settings, &mut services)?;
        let identity = Identity::load(&settings.identity).await?;
        let (trust, trust_files) = trust.into_store(identity.key.id(), &settings)?;
        let services = service_table(services, settings.kind)?;

        let parts = Parts { identity, trust: Arc::new(trust), services, isolation };
        let (mesh, sources) = assemble(&settings, seeds, parts)?;
        mesh.0.enforcer.start_trust_tasks(trust_files);

        // Abort the node if this future is dropped.
        let abort = DropGuard::new((), |()| mesh.abort());
        look_for_cluster(&mesh, sources);
        wait_until_joined(&mesh.0.core, settings.join_timeout).await;
        mesh.0.dialler.announce_replacement().await;
        DropGuard::dismiss(abort);
        Ok(mesh)
    })
}

/// Whether this is a valid node address, regardless of where the peers are.
fn is_valid_node_addr(addr: SocketAddr) -> bool {
    let ip = addr.ip().to_canonical();
    addr.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && ip != Ipv4Addr::BROADCAST
}

fn read_seeds(settings: &Settings) -> Result<SeedLists, StartError> {
    // Environment variables apply only to real networks.
    let reads_env = settings.memory.is_none() && settings.seeds_from_env;
    let env = std::env::var_os(SEEDS_VARIABLE).filter(|_| reads_env);
    Ok(SeedLists::read(&settings.seeds, env, settings.seed_files.clone())?)
}

fn service_table(mut services: Vec<Service>, kind: NodeKind) -> Result<ServiceTable, ServeError> {
    if kind == NodeKind::Hidden && !services.is_empty() {
        return Err(ServeError::Hidden);
    }
    services.iter_mut().for_each(set_start_time);
    ServiceTable::new(&Vec::from_iter(services.into_iter().map(Arc::new)))
}

struct Identity {
    key: SecretKey,
    generation: u64,
    /// The lock on the key file.
    lock: Option<File>,
}

impl Identity {
    async fn load(source: &KeySource) -> Result<Self, StartError> {
        let now = now_ms();
        let (key, generation, lock) = match source {
            KeySource::Ephemeral => (SecretKey::generate(), now, None),
            KeySource::Key { key, generation } => {
                (SecretKey::clone(key), generation.unwrap_or(now), None)
            }
            KeySource::Variable(name) => (SecretKey::from_env(name)?, now, None),
            KeySource::File(path) => {
                let key = SecretKey::load_or_create(path)?;
                let lock = lock_key_file(path).await?;
                (key, next_generation(path, now_ms())?, lock)
            }
        };
        Ok(Self { key, generation, lock })
    }
}

/// What a node has before it binds its sockets.
struct Parts {
    identity: Identity,
    trust: Arc<TrustStore>,
    services: ServiceTable,
    isolation: Isolation,
}

/// Binds the sockets, creates the components and spawns their tasks.
fn assemble(
    settings: &Settings,
    seeds: SeedLists,
    parts: Parts,
) -> Result<(Mesh, DiscoverySources), StartError> {
    let Identity { key, generation, .. } = &parts.identity;
    let policy = parts.trust.policy.load_full();
    let tls = TlsIdentity::new(key).hidden(settings.is_hidden());
    let tls = tls.with_credential(policy.certs.is_some());
    let network = Network::bind(settings, &seeds, key.id(), tls)?;
    let me = Member { id: key.id(), addr: network.advertised, generation: *generation };
    let mut record = first_record(settings, &parts, network.tcp_port);

    // The state that all components share.
    let log = Arc::<PeerLogThrottle>::default();
    let server = RpcServer::new(
        settings.limits.clone(),
        parts.services,
        CallSpawner::new(network.io.as_ref()),
        log.clone(),
        parts.trust.clone(),
        CallVerifier::new(&me.id, &settings.name, record.tags.clone()),
    );
    let (membership, inputs) = MembershipHandle::new();
    let local = Arc::new(LocalNode {
        name: settings.name.clone(),
        kind: settings.kind,
        is_hub: is_hub(settings),
        is_confined: network.is_confined,
        is_partial: settings.partial_mesh && !settings.is_hidden(),
        realm_tag: policy.tag,
        local_realms: settings
            .local_discovery
            .then(|| LocalRealms::new(settings.runtime_dir.clone())),
        limits: settings.limits.clone(),
        identity: Mutex::new(me),
        trust: parts.trust,
        tasks: Tasks::new(network.io),
        endpoint: network.endpoint,
        membership,
        server: Arc::new(server),
        traffic: Default::default(),
    });
    let reach = Reachability::new(&local, network.reach);
    record.addrs = reach.addrs(&me);
    policy.declare_in(&mut record);
    let record = SignedRecord::sign(record, policy.tag, |bytes| key.sign(bytes))?;
    let core = Core::new(local.clone(), reach, record, log, parts.isolation);

    // The components and their tasks.
    let address_files = Arc::<PublishedAddressFiles>::default();
    let Identity { key, lock, .. } = parts.identity;
    let inner = MeshInner::new(core, key, lock, network.links, address_files.clone());
    #[cfg(feature = "dht")]
    crate::dht::install(&inner);
    #[cfg(feature = "fleets")]
    crate::fleet::install(&inner);
    tasks::spawn_tasks(&inner, inputs);
    if let Some(listener) = network.tunnel_listener {
        local.tasks.spawn(inner.dialler.clone().accept_tunnels(listener));
    }

    // A task holds the reserved TCP port, so that the port is released when the node stops. The
    // node's handles may live longer.
    let tcp_reservation = network.tcp_reservation;
    local.tasks.spawn(async move {
        let _held = tcp_reservation;
        std::future::pending().await
    });

    let sources = discovery_sources(settings, &local, seeds, address_files);
    Ok((Mesh(Arc::new(Opaque::new(inner))), sources))
}

/// The record lacks its addresses and its credential.
fn first_record(settings: &Settings, parts: &Parts, tcp_port: Option<u16>) -> NodeRecord {
    NodeRecord {
        node: parts.identity.key.id(),
        incarnation: parts.identity.generation,
        version: 1,
        name: settings.name.clone(),
        tags: settings.tags.iter().cloned().collect(),
        addrs: Vec::new(),
        status: NodeStatus::Serving,
        services: parts.services.records(),
        topology: settings.topology,
        optional: OptionalFields {
            standings: parts.services.standings(),
            is_searching: parts.isolation == Isolation::Searching,
            tcp_port,
            ..OptionalFields::default()
        },
    }
}

fn discovery_sources(
    settings: &Settings,
    local: &LocalNode,
    seeds: SeedLists,
    address_files: Arc<PublishedAddressFiles>,
) -> DiscoverySources {
    let local_peers = settings.local_discovery.then(|| {
        let me = local.me();
        let this_node = (!local.is_hidden()).then_some((me.id, me.addr));
        LocalDiscovery::new(settings.runtime_dir.clone(), &settings.realm, this_node, address_files)
    });
    DiscoverySources {
        seeds,
        file_errors: Vec::new(),
        bootstrap_timeout: settings.bootstrap_timeout,
        resolver: settings.resolver.clone(),
        local_peers,
        #[cfg(feature = "lan")]
        lan: settings.lan.then(|| start_lan_discovery(local)).flatten(),
    }
}

/// Starts LAN discovery. The node still starts if this fails.
#[cfg(feature = "lan")]
fn start_lan_discovery(local: &LocalNode) -> Option<LanDiscovery> {
    let port = local.endpoint.local_addr().ok()?.port();
    let trust = Arc::clone(&local.trust);
    LanDiscovery::start(Arc::new(move |day| trust.policy.load().lan_markers(day)), port)
        .inspect_err(|error| {
            tracing::warn!(target: "macula::mesh::start", %error, "cannot start LAN discovery");
        })
        .ok()
}

/// A leaf looks for a hub, and any other node for its seeds and for local nodes.
fn look_for_cluster(mesh: &Mesh, sources: DiscoverySources) {
    #[cfg(feature = "fleets")]
    if mesh.is_via_hub() {
        return crate::fleet::start_leaf(mesh, sources);
    }

    let seed_dialler = SeedDialler::new(&mesh.0.core, &mesh.0.dialler, &mesh.0.members);
    start_joining(&mesh.0.core, mesh.0.publisher.clone(), seed_dialler, sources);
}
