//! Starts a node and its tasks.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use arc_swap::ArcSwap;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rand::Rng as _;
use tokio::sync::{Notify, Semaphore, broadcast, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::builder::{KeySource, MeshBuilder};
use super::connections::pool::ConnectionPool;
use super::join::{DiscoverySources, join};
use super::own_record::{now_ms, set_start_time};
use super::reach::{Reach, Reachability, default_listen, is_guess, reachable, without_ipv6};
use super::trust::LoadedTrust;
use super::{ClusterState, MeshInner};
use crate::directory::record::{NodeRecord, SignedRecord};
use crate::directory::{NodeStatus, credential};
use crate::error::{ServeError, StartError};
use crate::identity::tls::TlsIdentity;
use crate::identity::{SecretKey, lock_key_file, next_generation};
use crate::io::{CallSpawner, Io, IoThread};
use crate::join::Joining;
#[cfg(feature = "lan")]
use crate::join::lan::LanDiscovery;
use crate::join::list::{SEEDS_VARIABLE, SeedLists};
use crate::join::local_peers::LocalDiscovery;
use crate::limits::{HIDDEN_PEERS, LEAF_PEERS};
use crate::membership::{Member, MembershipHandle, MembershipInput, MembershipMachine};
use crate::rpc::logic::service_table::ServiceTable;
use crate::rpc::server::RpcServer;
use crate::sync::Mutex;
use crate::transport::endpoint::{Endpoint, RelayConfig};
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::socket::handshake::SocketConfig;
use crate::transport::tunnel::TunnelListener;
use crate::util::log_throttle::LogThrottle;
use crate::util::on_drop::OnDrop;

// Each crate that awaits an `async fn` compiles its body again. A boxed future is compiled once.
pub(crate) fn start(
    mut builder: MeshBuilder,
) -> BoxFuture<'static, Result<Arc<MeshInner>, StartError>> {
    Box::pin(async move {
        if let Some(addr) = builder.advertise.filter(|addr| !can_be_reached(*addr)) {
            return Err(StartError::Advertise { addr });
        }
        builder.limits = builder.limits.checked();
        // Environment variables apply only to real networks.
        let env = (builder.memory.is_none() && builder.seeds_from_env)
            .then(|| std::env::var_os(SEEDS_VARIABLE))
            .flatten();
        let lists = SeedLists::read(&builder.seeds, env, std::mem::take(&mut builder.seed_files))?;
        let seeds = lists.seeds();
        let trust = LoadedTrust::read(&mut builder)?;
        let source = std::mem::replace(&mut builder.identity, KeySource::Ephemeral);
        let (key, generation, key_lock) = identity(source).await?;
        let (trust, trust_files) = trust.into_store(key.id(), &builder)?;
        let policy = trust.policy.load_full();
        if builder.hidden && !builder.services.is_empty() {
            return Err(ServeError::Hidden.into());
        }
        let mut services = builder.services;
        services.iter_mut().for_each(set_start_time);
        let services: Vec<_> = services.into_iter().map(Arc::new).collect();
        let services = ServiceTable::new(&services)?;

        let tls =
            TlsIdentity::new(&key).hidden(builder.hidden).with_credential(policy.certs.is_some());
        let local = builder.memory.is_none() && builder.local_discovery;
        #[cfg(feature = "lan")]
        let is_in_lan = builder.lan;
        #[cfg(not(feature = "lan"))]
        let is_in_lan = false;
        // A hidden node accepts no connections, and the local peer that it joins through may list
        // members on any machine.
        let looks_further = is_in_lan || builder.hidden;
        let listen = builder.listen.unwrap_or_else(|| default_listen(&lists, looks_further));
        let has_thread = builder.memory.is_none() && builder.io == Io::Thread;
        let io = has_thread.then(IoThread::start).transpose();
        let io = io.map_err(|source| StartError::Thread { source })?;
        let is_relay = builder.relay.is_some();
        let uses_relays = is_relay
            || match builder.reach {
                Some(reach) => reach == Reach::Auto,
                None => builder.memory.is_none() && !listen.ip().is_loopback(),
            };
        let relays = uses_relays.then(|| RelayConfig {
            me: NodeIdPrefix::new(&key.id()),
            bytes_per_second: builder.relay.map(|limits| limits.bytes_per_second),
        });
        // A hidden node is never dialled, so its address need not be known.
        let is_dialled = builder.advertise.is_none() && !builder.hidden;
        let bind = |addr| {
            // The endpoint is driven by the runtime in which it is created.
            let _entered = io.as_ref().map(|thread| thread.handle().enter());
            Endpoint::bind(addr, builder.memory.as_ref(), &tls, &builder.limits, relays)
        };
        let endpoint = bind(listen).or_else(|error| bind(without_ipv6(listen).ok_or(error)?))?;
        let bound = endpoint.local_addr().map_err(|source| StartError::Bind {
            addr: builder.listen.unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))),
            source,
        })?;
        let listener = endpoint.tunnels.as_ref().zip(builder.relay_tcp).map(|(socket, addr)| {
            let _entered = io.as_ref().map(|thread| thread.handle().enter());
            let bind = |addr| TunnelListener::bind(socket, addr);
            bind(addr).or_else(|error| bind(without_ipv6(addr).ok_or(error)?))
        });
        let listener = listener.transpose().inspect_err(|_| endpoint.close())?;
        let tcp_port = listener.as_ref().map(|listener| listener.port);
        let reach = Reachability::new(uses_relays && is_dialled, is_relay, tcp_port);
        let is_addr_guess = is_dialled && is_guess(bound, &seeds);
        let addr =
            builder.advertise.unwrap_or_else(|| reachable(bound, &seeds, builder.listen.is_some()));
        let me = Member { id: key.id(), addr, generation };
        let mut record = NodeRecord {
            node: me.id,
            incarnation: generation,
            version: 1,
            name: builder.name.clone(),
            tags: builder.tags.into_iter().collect(),
            addrs: reach.addrs(&me),
            status: NodeStatus::Serving,
            services: services.records(),
            topology: builder.topology,
        };
        credential::embed(&policy.credential, &mut record.services);
        let own = SignedRecord::seal(record, policy.tag, |bytes| key.sign(bytes))?;
        let log = Arc::<LogThrottle>::default();
        let executor = CallSpawner::new(io.as_ref());
        let server = RpcServer::new(builder.limits.clone(), services, executor, log.clone());
        let (membership, inputs) = MembershipHandle::new();
        let inner = Arc::new(MeshInner {
            name: builder.name,
            key,
            is_hidden: builder.hidden,
            neighbours: (builder.partial_mesh && !builder.hidden).then(Mutex::default),
            hidden_peers: Arc::new(Semaphore::new(HIDDEN_PEERS)),
            leaf_peers: Arc::new(Semaphore::new(LEAF_PEERS)),
            hidden_links: Mutex::default(),
            key_lock: Mutex::new(key_lock),
            realm_tag: policy.tag,
            trust: Arc::new(trust),
            admissions: Arc::new(Semaphore::new(builder.limits.max_admissions)),
            limits: builder.limits,
            io,
            endpoint,
            sockets: SocketConfig {
                identity: tls,
                bound,
                memory: builder.memory,
                allows_tcp: builder.tcp_links,
                allows_unix: builder.unix_links,
            },
            socket_port: tokio::sync::Mutex::default(),
            is_addr_guess: AtomicBool::new(is_addr_guess),
            settling_addr: tokio::sync::Mutex::default(),
            reach,
            shared_key: Mutex::default(),
            was_declared_dead: AtomicBool::new(false),
            membership,
            server: Arc::new(server),
            changing_services: Mutex::default(),
            service_holds: AtomicUsize::new(0),
            me: Mutex::new(me),
            pool: Mutex::new(ConnectionPool::new(me.id)),
            state: Mutex::new(ClusterState::new(own, builder.hidden)),
            view: ArcSwap::default(),
            publishing: Mutex::default(),
            stale: Notify::new(),
            changed: watch::Sender::new(0),
            changed_at: Mutex::new(Instant::now()),
            events: broadcast::Sender::new(1024),
            joining: watch::Sender::new(Joining::default()),
            joined: AtomicBool::new(false),
            introduced: watch::Sender::new(false),
            refreshes: Default::default(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            refusals: Mutex::default(),
            incidents: Mutex::default(),
            log,
            traffic: Default::default(),
            published: Arc::default(),
        });
        launch(&inner, inputs);
        inner.start_trust_tasks(trust_files);
        if let Some(listener) = listener {
            inner.spawn(inner.clone().accept_tunnels(listener));
        }
        // Abort the node if this future is dropped.
        let abort = OnDrop::new(|| inner.abort());
        let local_peers = local.then(|| {
            let place = Arc::clone(&inner.published);
            let itself = (!builder.hidden).then_some((me.id, me.addr));
            LocalDiscovery::new(builder.runtime_dir, &policy.realm, itself, place)
        });
        let sources = DiscoverySources {
            seeds: lists,
            resolver: builder.resolver,
            local_peers,
            #[cfg(feature = "lan")]
            lan: builder.lan.then(|| start_lan_discovery(&inner, bound.port())).flatten(),
        };
        join(&inner, sources, builder.join_timeout).await;
        abort.disarm();
        Ok(inner)
    })
}

/// Whether this is a valid node address, regardless of where the peers are.
fn can_be_reached(addr: SocketAddr) -> bool {
    let ip = addr.ip().to_canonical();
    addr.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && ip != Ipv4Addr::BROADCAST
}

/// Starts LAN discovery. The node still starts if this fails.
#[cfg(feature = "lan")]
fn start_lan_discovery(inner: &MeshInner, port: u16) -> Option<LanDiscovery> {
    let started = LanDiscovery::start(Arc::clone(&inner.trust), port);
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

/// Spawns the tasks that run as long as the node.
fn launch(inner: &Arc<MeshInner>, inputs: mpsc::Receiver<MembershipInput>) {
    if let Some(thread) = &inner.io {
        // The node stops with the caller's runtime, as it would without the I/O thread.
        let node = Arc::downgrade(inner);
        thread.on_caller_runtime_shutdown(inner.stop.clone(), move || {
            if let Some(node) = node.upgrade() {
                node.abort();
            }
        });
    }
    inner.publish();
    let machine =
        MembershipMachine::new(inner.me(), rand::rng().next_u64(), inner.limits.max_members)
            .with_probes(!inner.is_partial());
    let node = Arc::clone(inner);
    inner.spawn(async move {
        machine.run(inputs, |peer| node.is_preferred(peer), |news| node.on_membership(news)).await;
    });
    if inner.is_hidden {
        inner.spawn(inner.clone().reject_peers());
        inner.spawn(inner.clone().follow_cluster());
    } else {
        inner.announce();
        inner.spawn(inner.clone().accept_peers());
        inner.spawn(inner.clone().run_directory_sync());
        inner.spawn(inner.clone().record_ongoing_incidents());
    }
    inner.spawn(inner.clone().keep_published());
    inner.spawn(inner.clone().watch_health());
    if inner.endpoint.tunnels.is_some() {
        inner.spawn(inner.clone().report_proxy_failures());
    }
    if inner.is_partial() {
        inner.spawn(inner.clone().keep_neighbours());
    }
    if inner.reach.may_need_relay {
        inner.spawn(inner.clone().keep_relays());
    }
    if inner.reach.is_relay {
        inner.spawn(inner.clone().follow_relayed_nodes());
    }
}

impl MeshInner {
    /// Runs a task until it completes or the node has stopped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(task.boxed(), self.stop.clone().cancelled_owned().boxed());
    }

    /// Runs a task until it or `end` completes.
    pub(super) fn spawn_until(&self, task: BoxFuture<'static, ()>, end: BoxFuture<'static, ()>) {
        let task = async move {
            tokio::select! {
                () = task => {}
                () = end => {}
            }
        }
        .boxed();
        match &self.io {
            Some(thread) => drop(self.tasks.spawn_on(task, thread.handle())),
            None => drop(self.tasks.spawn(task)),
        }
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
