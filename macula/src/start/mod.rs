//! Starts a node from its [`MeshBuilder`]. `start` does so in this order:
//!
//! 1. Read the seeds, the trust files and the identity key.
//! 2. Bind the UDP endpoint and any TCP listener, and choose the address to advertise.
//! 3. Create the shared state, and sign the node's first directory record.
//! 4. Create the components, and spawn their tasks.
//! 5. Look for the cluster, and wait until the node has joined or `join_timeout` has passed.
//!
//! Much depends on the node's role. A *hidden* node calls the cluster without being a member. A
//! *leaf* (`via_hub`) is a hidden node that calls and serves through one member, its *hub*. A
//! *relay* forwards packets to nodes behind a NAT. `builder.memory` is an in-memory network for
//! tests.
//!
//! TCP has two uses. A *link* moves the calls of a busy QUIC connection to a kernel socket, and a
//! *tunnel* carries QUIC packets where UDP is blocked.

use std::fs::File;
use std::mem::DropGuard;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rand::Rng as _;
use tokio::sync::mpsc;

use super::fleet::HUB;
use super::fleet::search::HubSearch;
use crate::directory::record::{NodeRecord, SignedRecord};
use crate::directory::{NodeStatus, OptionalFields};
use crate::error::{ServeError, StartError};
use crate::identity::tls::TlsIdentity;
use crate::identity::{NodeId, SecretKey, lock_key_file, next_generation};
use crate::io::{CallSpawner, Io, IoThread};
use crate::join::isolation::Isolation;
#[cfg(feature = "lan")]
use crate::join::lan::LanDiscovery;
use crate::join::list::{SEEDS_VARIABLE, SeedLists};
use crate::join::local_peers::{LocalDiscovery, LocalRealms, PublishedAddressFiles};
use crate::membership::{Member, MembershipHandle, MembershipInput, MembershipMachine};
use crate::mesh::base::Core;
use crate::mesh::base::local::{CurrentIdentity, LocalNode};
use crate::mesh::base::reach::routes::RouteTargets;
use crate::mesh::base::reach::{
    Reach, Reachability, default_advertise, default_listen, is_default_advertise_a_guess,
    without_ipv6,
};
use crate::mesh::base::tasks::Tasks;
use crate::mesh::components::MeshInner;
use crate::mesh::gossip::monitor::IncidentMonitor;
use crate::mesh::join::seed_dial::SeedDialler;
use crate::mesh::join::{DiscoverySources, start_joining, wait_until_joined};
use crate::mesh::own_record::{now_ms, set_start_time};
use crate::mesh::own_relays::RelayKeeper;
use crate::mesh::peers::accept::Acceptor;
use crate::mesh::settings::{KeySource, MeshBuilder};
use crate::mesh::trust::LoadedTrust;
use crate::rpc::logic::service_table::ServiceTable;
use crate::rpc::server::RpcServer;
use crate::rpc::signed::CallVerifier;
use crate::transport::endpoint::{Endpoint, RelayConfig};
use crate::transport::port::{TcpReservation, bind_with_free_tcp_port};
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::socket::handshake::SocketConfig;
use crate::transport::tunnel::TunnelListener;
use crate::util::log_throttle::PeerLogThrottle;

// Each crate that awaits an `async fn` compiles its body again. A boxed future is compiled once.
pub(crate) fn start(
    mut builder: MeshBuilder,
) -> BoxFuture<'static, Result<Arc<MeshInner>, StartError>> {
    Box::pin(async move {
        if let Some(addr) = builder.advertise.filter(|addr| !is_valid_node_addr(*addr)) {
            return Err(StartError::Advertise { addr });
        }

        builder.limits = builder.limits.checked();
        builder.hidden |= builder.via_hub;

        // Environment variables apply only to real networks.
        let env = (builder.memory.is_none() && builder.seeds_from_env)
            .then(|| std::env::var_os(SEEDS_VARIABLE))
            .flatten();
        let lists = SeedLists::read(&builder.seeds, env, std::mem::take(&mut builder.seed_files))?;
        let seeds = lists.seeds();
        let has_seeds = !seeds.is_empty() && !builder.hidden;
        let isolation = if has_seeds { Isolation::Searching } else { Isolation::Ended };

        // The node's identity, and whom it trusts.
        let trust = LoadedTrust::read(&mut builder)?;
        let source = std::mem::replace(&mut builder.identity, KeySource::Ephemeral);
        let (key, generation, key_lock) = identity(source).await?;
        let (trust, trust_files) = trust.into_store(key.id(), &builder)?;
        let policy = trust.policy.load_full();
        let is_hub = !builder.hidden && builder.tags.iter().any(|tag| tag == HUB);

        if builder.hidden && !builder.via_hub && !builder.services.is_empty() {
            return Err(ServeError::Hidden.into());
        }
        let mut services = builder.services;
        services.iter_mut().for_each(set_start_time);
        let services: Vec<_> = services.into_iter().map(Arc::new).collect();
        let services = ServiceTable::new(&services)?;

        // Where the node listens, and whether it uses relays.
        let tls =
            TlsIdentity::new(&key).hidden(builder.hidden).with_credential(policy.certs.is_some());
        let uses_local_discovery = builder.memory.is_none() && builder.local_discovery;
        #[cfg(feature = "lan")]
        let uses_lan_discovery = builder.lan;
        #[cfg(not(feature = "lan"))]
        let uses_lan_discovery = false;
        // A hidden node accepts no connections, and the local peer that it joins through may list
        // members on any machine.
        let has_remote_peers = uses_lan_discovery || builder.hidden;
        let listen = builder.listen.unwrap_or_else(|| default_listen(&lists, has_remote_peers));
        let has_thread = builder.memory.is_none() && builder.io == Io::Thread;
        let io = has_thread.then(IoThread::start).transpose();
        let io = io.map_err(|source| StartError::Thread { source })?;

        let is_relay = builder.relay.is_some();
        let uses_relays = is_relay
            || match builder.reach {
                Some(reach) => reach == Reach::Auto,
                None => builder.memory.is_none() && !listen.ip().is_loopback(),
            };
        let relays = (uses_relays || builder.tcp_fallback).then(|| RelayConfig {
            me: NodeIdPrefix::new(&key.id()),
            bytes_per_second: builder.relay.map(|limits| limits.bytes_per_second),
        });

        // A hidden node is never dialled, so its address need not be known.
        let infers_advertised_addr = builder.advertise.is_none() && !builder.hidden;

        // The UDP endpoint. Without IPv6, the dual-stack wildcard falls back to the IPv4 one.
        let bind = |addr| -> Result<Endpoint, StartError> {
            // The endpoint is driven by the runtime in which it is created.
            let _entered = io.as_ref().map(|thread| thread.handle().enter());
            let endpoint =
                Endpoint::bind(addr, builder.memory.as_ref(), &tls, &builder.limits, relays);
            // A leaf dials each connection from a new port, unless its port is configured: a
            // firewall may rely on that port, as the injected faults of an in-memory network do.
            let varies_port = builder.via_hub && addr.port() == 0 && builder.memory.is_none();
            let endpoint = endpoint?;
            Ok(if varies_port { endpoint.with_source_ports(addr) } else { endpoint })
        };
        let bind_udp = || -> Result<_, StartError> {
            let endpoint =
                bind(listen).or_else(|error| bind(without_ipv6(listen).ok_or(error)?))?;
            let bound = endpoint.local_addr().map_err(|source| StartError::Bind {
                addr: builder.listen.unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))),
                source,
            })?;
            Ok((endpoint, bound))
        };

        // Links and tunnels listen for TCP at the number of the UDP port. If the OS chooses that
        // number, it must be free for both protocols, and stays reserved for TCP.
        let accepts_tcp = !builder.hidden && (builder.tcp_links || builder.tcp_fallback);
        let needs_free_tcp_port = accepts_tcp && listen.port() == 0 && builder.memory.is_none();
        let ((endpoint, bound), tcp_reservation) = if needs_free_tcp_port {
            bind_with_free_tcp_port(bind_udp, |endpoint| endpoint.close())?
        } else {
            (bind_udp()?, TcpReservation::default())
        };

        // The listener for tunnels: at `relay_tcp` if that is set, or else at the UDP address.
        let tunnels_at_own_port =
            builder.tcp_fallback && builder.relay_tcp.is_none() && !builder.hidden;
        let tcp_addr = builder.relay_tcp.or(tunnels_at_own_port.then_some(bound));
        let listener = endpoint.tunnels.as_ref().zip(tcp_addr).map(|(socket, addr)| {
            let _entered = io.as_ref().map(|thread| thread.handle().enter());
            let bind = |addr| TunnelListener::bind(socket, addr);
            // A port number that the OS chose for UDP may be taken for TCP.
            let any_port =
                (tunnels_at_own_port && listen.port() == 0).then_some((addr.ip(), 0).into());
            bind(addr).or_else(|error| {
                let fallback = any_port.or_else(|| without_ipv6(addr));
                bind(fallback.ok_or(error)?)
            })
        });
        let mut listener = listener.transpose().inspect_err(|_| endpoint.close())?;
        if let Some(listener) = listener.as_mut().filter(|_| is_hub) {
            listener.expect_slow_peers(builder.limits.max_leaves);
        }

        // What the node advertises. If tunnels share the UDP port's number, the port of a
        // configured address applies to them too.
        let mapped_port = builder.advertise.filter(|_| tunnels_at_own_port).map(|addr| addr.port());
        let tcp_port = listener.as_ref().map(|listener| mapped_port.unwrap_or(listener.port));
        let route_targets = infers_advertised_addr
            .then(|| RouteTargets::new(bound, &seeds, builder.listen.is_some()));
        let is_addr_guess = infers_advertised_addr && is_default_advertise_a_guess(bound, &seeds);
        let addr = builder
            .advertise
            .unwrap_or_else(|| default_advertise(bound, &seeds, builder.listen.is_some()));

        // The state that all components share.
        let me = Member { id: key.id(), addr, generation };
        let service_records = services.records();
        let standings = services.standings();
        let log = Arc::<PeerLogThrottle>::default();
        let executor = CallSpawner::new(io.as_ref());
        let trust = Arc::new(trust);
        let verifier =
            CallVerifier::new(&me.id, &builder.name, builder.tags.iter().cloned().collect());
        let server = RpcServer::new(
            builder.limits.clone(),
            services,
            executor,
            log.clone(),
            trust.clone(),
            verifier,
        );
        let (membership, inputs) = MembershipHandle::new();
        let local = Arc::new(LocalNode {
            name: builder.name.clone(),
            is_hidden: builder.hidden,
            is_via_hub: builder.via_hub,
            is_hub,
            is_partial: builder.partial_mesh && !builder.hidden,
            realm_tag: policy.tag,
            local_realms: uses_local_discovery
                .then(|| LocalRealms::new(builder.runtime_dir.clone())),
            limits: builder.limits,
            identity: CurrentIdentity::new(me),
            trust,
            tasks: Tasks::new(io),
            endpoint,
            membership,
            server: Arc::new(server),
            traffic: Default::default(),
        });

        let may_need_relay = uses_relays && infers_advertised_addr && !builder.tcp_fallback;
        let reach = Reachability::new(
            &local,
            route_targets,
            is_addr_guess,
            may_need_relay,
            is_relay,
            tcp_port.is_some(),
        );

        // The node's first record.
        let mut record = NodeRecord {
            node: me.id,
            incarnation: generation,
            version: 1,
            name: builder.name,
            tags: builder.tags.into_iter().collect(),
            addrs: reach.addrs(&me),
            status: NodeStatus::Serving,
            services: service_records,
            topology: builder.topology,
            optional: OptionalFields {
                standings,
                is_searching: has_seeds,
                tcp_port,
                ..OptionalFields::default()
            },
        };
        policy.declare_in(&mut record);
        let local_record = SignedRecord::sign(record, policy.tag, |bytes| key.sign(bytes))?;

        let sockets = SocketConfig {
            identity: tls,
            bound,
            memory: builder.memory,
            allows_tcp: builder.tcp_links && !tunnels_at_own_port,
            allows_unix: builder.unix_links,
        };

        // The components and their tasks.
        let address_files = Arc::<PublishedAddressFiles>::default();
        let core = Core::new(local.clone(), reach, local_record, log, isolation);
        let inner = MeshInner::new(core, key, key_lock, sockets, address_files.clone());
        spawn_tasks(&inner, inputs);
        // A task holds the reserved TCP port, so that the port is released when the node stops. The
        // node's handles may live longer.
        local.tasks.spawn(async move {
            let _held = tcp_reservation;
            std::future::pending().await
        });
        inner.enforcer.start_trust_tasks(trust_files);
        if let Some(listener) = listener {
            local.tasks.spawn(inner.dialler.clone().accept_tunnels(listener));
        }

        // Abort the node if this future is dropped.
        let abort = DropGuard::new((), |()| inner.shutdown.abort());

        // Look for the cluster: a leaf for a hub, and any other node for its seeds and local nodes.
        let local_peers = uses_local_discovery.then(|| {
            let this_node = (!builder.hidden).then_some((me.id, me.addr));
            LocalDiscovery::new(builder.runtime_dir, &policy.realm, this_node, address_files)
        });
        let sources = DiscoverySources {
            seeds: lists,
            file_errors: Vec::new(),
            bootstrap_timeout: builder.bootstrap_timeout,
            resolver: builder.resolver,
            local_peers,
            #[cfg(feature = "lan")]
            lan: builder.lan.then(|| start_lan_discovery(&local, bound.port())).flatten(),
        };

        if local.is_via_hub {
            local.tasks.spawn(
                HubSearch::new(&inner.core, &inner.dialler, &inner.attachment, sources).run(),
            );
        } else {
            let seed_dialler = SeedDialler::new(&inner.core, &inner.dialler, &inner.members);
            start_joining(&inner.core, inner.publisher.clone(), seed_dialler, sources);
        }

        wait_until_joined(&inner.core, builder.join_timeout).await;
        inner.dialler.announce_replacement().await;
        DropGuard::dismiss(abort);
        Ok(inner)
    })
}

/// Whether this is a valid node address, regardless of where the peers are.
fn is_valid_node_addr(addr: SocketAddr) -> bool {
    let ip = addr.ip().to_canonical();
    addr.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && ip != Ipv4Addr::BROADCAST
}

/// Starts LAN discovery. The node still starts if this fails.
#[cfg(feature = "lan")]
fn start_lan_discovery(local: &LocalNode, port: u16) -> Option<LanDiscovery> {
    let started = LanDiscovery::start(Arc::clone(&local.trust), port);
    started
        .inspect_err(|error| {
            tracing::warn!(
                target: "macula::mesh::start",
                %error,
                "cannot start LAN discovery"
            )
        })
        .ok()
}

/// Spawns the tasks that run as long as the node. `inputs` feeds the membership task.
fn spawn_tasks(inner: &Arc<MeshInner>, inputs: mpsc::Receiver<MembershipInput>) {
    let Core { local, reach, cluster, .. } = &inner.core;
    // The node stops with the caller's runtime, as it would without the I/O thread.
    let node = Arc::downgrade(inner);
    local.tasks.on_caller_runtime_shutdown(move || {
        if let Some(node) = node.upgrade() {
            node.shutdown.abort();
        }
    });

    cluster.publish();
    let machine =
        MembershipMachine::new(local.me(), rand::rng().next_u64(), local.limits.max_members)
            .with_probes(!local.is_partial);

    // This task keeps all components alive until the node stops, even if no `Mesh` handle is left.
    let node = Arc::clone(inner);
    local.tasks.spawn(async move {
        let is_preferred = |peer: &NodeId| node.members.is_preferred(peer);
        machine.run(inputs, is_preferred, |output| node.members.on_membership(output)).await;
    });

    if local.is_hidden {
        local.tasks.spawn(inner.follower.clone().reject_peers());
        if local.is_via_hub {
            local.tasks.spawn(inner.attachment.clone().keep_alive());
        } else {
            local.tasks.spawn(inner.follower.clone().follow_cluster());
        }
    } else {
        inner.publisher.announce();
        let acceptor =
            Acceptor::new(&inner.core, &inner.supervisor, &inner.hidden_peers, &inner.dispatcher);
        local.tasks.spawn(acceptor.accept_peers());
        local.tasks.spawn(inner.directory.clone().run_directory_sync());
        let monitor = IncidentMonitor::new(&inner.core, &inner.dialler, &inner.members);
        local.tasks.spawn(monitor.record_ongoing_incidents());
    }

    local.tasks.spawn(cluster.clone().publish_changes());
    local.tasks.spawn(inner.supervisor.clone().watch_health());
    if local.is_hub {
        local.tasks.spawn(inner.supervisor.clone().watch_attached());
        local.tasks.spawn(inner.hub.clone().check_certificates());
    }
    if local.endpoint.tunnels.is_some() {
        local.tasks.spawn(inner.dialler.clone().report_proxy_failures());
    }
    if local.is_partial {
        local.tasks.spawn(inner.partial_mesh.clone().monitor_neighbours());
    }

    let relay_keeper = RelayKeeper::new(&inner.core, &inner.dialler, &inner.publisher);
    if reach.may_need_relay() {
        local.tasks.spawn(relay_keeper.clone().maintain_relays());
    }
    if reach.is_relay() {
        local.tasks.spawn(relay_keeper.track_nat_rebinding());
    }
}

/// Returns the node's identity key, the generation of this run, and the lock on the key file.
async fn identity(identity: KeySource) -> Result<(SecretKey, u64, Option<File>), StartError> {
    let now = now_ms();
    Ok(match identity {
        KeySource::Ephemeral => (SecretKey::generate(), now, None),
        KeySource::Key(key, generation) => (*key, generation.unwrap_or(now), None),
        KeySource::Variable(name) => (SecretKey::from_env(&name)?, now, None),
        KeySource::File(path) => {
            let key = SecretKey::load_or_create(&path)?;
            let lock = lock_key_file(&path).await?;
            (key, next_generation(&path, now_ms())?, lock)
        }
    })
}
