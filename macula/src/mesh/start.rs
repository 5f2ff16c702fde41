//! Starts and stops a node.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rand::Rng as _;

use super::addr_finality::AdvertisedAddrState;
use super::advertised_addr::{default_listen, reachable, without_ipv6};
use super::builder::{MeshBuilder, NodeKeySource};
use super::join::{DiscoverySources, join};
use super::reach::{Reach, ReachabilityState};
use super::services::{now_ms, set_start_time};
use super::state::NodeLaunchParts;
use super::{Mesh, MeshInner};
use crate::directory::NodeStatus;
use crate::directory::record::{NodeRecord, SignedNodeRecord};
use crate::error::{ServeError, StartError};
use crate::identity::cookie::default_config_dir;
use crate::identity::tls::TlsIdentity;
use crate::identity::{Cookie, KeyFileLock, NodeId, Realm, SecretKey, next_generation};
use crate::io::{Io, IoThread};
#[cfg(feature = "lan")]
use crate::join::lan::LanDiscovery;
use crate::join::list::{SEEDS_VARIABLE, SeedLists};
use crate::join::local_peers::LocalPeerDiscovery;
use crate::membership::{Member, MembershipHandle, MembershipInput};
use crate::rpc::services::ServiceTable;
use crate::text::Safe;
use crate::transport::endpoint::{Endpoint, ListenAddr, RelayConfig};
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::util::on_drop::OnDrop;
use crate::wire::Message;

/// The time for the last packets of closed connections to be sent.
const LAST_PACKETS: Duration = Duration::from_millis(100);

/// The environment variable that holds the cookie.
const COOKIE_VARIABLE: &str = "MACULA_COOKIE";

// Each crate that awaits an `async fn` compiles its body again. A boxed future is compiled once.
pub(crate) fn start(
    builder: MeshBuilder,
) -> BoxFuture<'static, Result<Arc<MeshInner>, StartError>> {
    Box::pin(async move {
        if let Some(addr) = builder.advertise.filter(|addr| !can_be_reached(*addr)) {
            return Err(StartError::Advertise { addr });
        }
        // The environment only applies to real networks.
        let env = (builder.memory.is_none() && builder.seeds_from_env)
            .then(|| std::env::var_os(SEEDS_VARIABLE))
            .flatten();
        let lists = SeedLists::read(&builder.seeds, env, builder.seed_files)?;
        let seeds = lists.seeds();
        let config_dir = builder.config_dir.clone().or_else(default_config_dir);
        let given = match (builder.cookie, std::env::var_os(COOKIE_VARIABLE)) {
            // Any bytes are valid.
            (None, Some(value)) => Some(Cookie::new(value.into_encoded_bytes())?),
            (given, _) => given,
        };
        let cookie = match builder.hidden {
            true => Cookie::find(given, &builder.realm, config_dir.as_deref())?,
            false => Cookie::resolve(given, &builder.realm, None, config_dir.as_deref())?,
        };
        if cookie.is_short() {
            tracing::warn!(
                realm = %Safe(&builder.realm),
                "the cookie has fewer than 16 bytes: a peer that this node dials can guess it; take a \
                 random one, or give none to have one made"
            );
        }
        let realm = Realm::new(builder.realm, cookie)?;
        let (key, generation, key_lock) = identity(builder.identity).await?;
        if builder.hidden && !builder.services.is_empty() {
            return Err(ServeError::Hidden.into());
        }
        let mut services = builder.services;
        services.iter_mut().for_each(set_start_time);
        let services: Vec<_> = services.into_iter().map(Arc::new).collect();
        let services = ServiceTable::new(&services)?;

        let tls = TlsIdentity::new(&key).hidden(builder.hidden);
        let local = builder.memory.is_none() && builder.local_discovery;
        #[cfg(feature = "lan")]
        let is_in_lan = builder.lan;
        #[cfg(not(feature = "lan"))]
        let is_in_lan = false;
        // A hidden node accepts no connections, and the node beside it may name others anywhere.
        let looks_further = is_in_lan || builder.hidden;
        let listen = builder.listen.unwrap_or_else(|| default_listen(&lists, looks_further));
        let place = |addr| match &builder.memory {
            Some(network) => ListenAddr::Memory(network.clone(), addr),
            None => ListenAddr::Udp(addr),
        };
        let io = match (&place(listen), builder.io) {
            (ListenAddr::Udp(_), Io::Thread) => {
                Some(IoThread::start().map_err(|source| StartError::Thread { source })?)
            }
            _ => None,
        };
        let is_relay = builder.relay.is_some();
        let uses_relays = is_relay
            || match builder.reach {
                Some(reach) => reach == Reach::Auto,
                None => builder.memory.is_none() && !listen.ip().is_loopback(),
            };
        let relays = uses_relays.then(|| RelayConfig {
            me: NodeIdPrefix::of(&key.id()),
            bytes_per_second: builder.relay.map(|limits| limits.bytes_per_second),
        });
        // Nobody dials a hidden node, so its address need not be known.
        let is_dialled = builder.advertise.is_none() && !builder.hidden;
        let reach = ReachabilityState::new(uses_relays && is_dialled, is_relay);
        let bind = |addr| {
            // The endpoint is driven by the runtime in which it is created.
            let _entered = io.as_ref().map(|thread| thread.handle().enter());
            Endpoint::bind(&place(addr), &tls, &builder.limits, relays)
        };
        let endpoint = bind(listen).or_else(|error| bind(without_ipv6(listen).ok_or(error)?))?;
        let bound = endpoint.local_addr().map_err(|source| StartError::Bind {
            addr: builder.listen.unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))),
            source,
        })?;
        let advertised_addr = AdvertisedAddrState::new(is_dialled, bound, &seeds);
        let addr =
            builder.advertise.unwrap_or_else(|| reachable(bound, &seeds, builder.listen.is_some()));
        let me = Member { id: key.id(), addr, generation };
        let record = NodeRecord {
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
        let own = SignedNodeRecord::seal(record, realm.tag(), |bytes| key.sign(bytes))?;
        let parts = NodeLaunchParts {
            name: builder.name,
            key,
            key_lock,
            realm,
            limits: builder.limits,
            io,
            endpoint,
            advertised_addr,
            reach,
            services,
            me,
            own,
            is_hidden: builder.hidden,
        };
        let realm = parts.realm.name().to_owned();
        let inner = launch(parts);
        // The node stops at once if this future is dropped.
        let abort = OnDrop::new(|| inner.abort());
        let local_peers = local.then(|| {
            let place = Arc::clone(&inner.published);
            let itself = (!builder.hidden).then_some((me.id, me.addr));
            LocalPeerDiscovery::new(builder.runtime_dir, &realm, itself, place)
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

/// Whether the address can be that of a node, wherever others are.
fn can_be_reached(addr: SocketAddr) -> bool {
    let ip = addr.ip().to_canonical();
    addr.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && ip != Ipv4Addr::BROADCAST
}

/// Finds other nodes in the local network. Without it, the node starts all the same.
#[cfg(feature = "lan")]
fn start_lan_discovery(inner: &MeshInner, port: u16) -> Option<LanDiscovery> {
    let started = LanDiscovery::start(inner.realm.clone(), port);
    started
        .inspect_err(|error| tracing::warn!(%error, "nodes in the local network are not found"))
        .ok()
}

/// Spawns the tasks that run as long as the node.
fn launch(parts: NodeLaunchParts) -> Arc<MeshInner> {
    let (me, max_members) = (parts.me, parts.limits.max_members);
    let mut membership_task = None;
    let inner = Arc::new_cyclic(|weak: &std::sync::Weak<MeshInner>| {
        let (node, weak) = (weak.clone(), weak.clone());
        let seed = rand::rng().next_u64();
        let is_preferred =
            move |peer: &NodeId| node.upgrade().is_some_and(|inner| inner.is_preferred(peer));
        let (membership, task) =
            MembershipHandle::new(me, seed, max_members, is_preferred, move |news| {
                if let Some(inner) = weak.upgrade() {
                    inner.on_membership(news);
                }
            });
        membership_task = Some(task);
        MeshInner::new(parts, membership)
    });
    if let Some(thread) = &inner.io {
        // The node stops with the caller's runtime, as it would without the I/O thread.
        let node = Arc::downgrade(&inner);
        thread.on_end_of_caller(inner.stop.clone(), move || {
            if let Some(node) = node.upgrade() {
                node.abort();
            }
        });
    }
    inner.publish();
    if let Some(task) = membership_task {
        inner.spawn(task);
    }
    if inner.is_hidden {
        inner.spawn(inner.clone().refuse_peers());
        inner.spawn(inner.clone().follow_cluster());
    } else {
        inner.announce();
        inner.spawn(inner.clone().accept_peers());
        inner.spawn(inner.clone().keep_directory());
        inner.spawn(inner.clone().note_troubles());
    }
    inner.spawn(inner.clone().keep_published());
    inner.spawn(inner.clone().watch_health());
    if inner.reach.may_need_relay() {
        inner.spawn(inner.clone().keep_relays());
    }
    if inner.reach.is_relay() {
        inner.spawn(inner.clone().follow_relayed_nodes());
    }
    inner
}

impl Mesh {
    /// Stops the node at once, without draining and without a goodbye message. Handlers that run
    /// here for other nodes are dropped at their next await. Connected peers still see that their
    /// connections are closed, unless the network is disconnected first. To simulate a crash in a
    /// test, call [`MemoryNetwork::unplug`](crate::MemoryNetwork::unplug) with its address, then
    /// abort.
    pub fn abort(&self) {
        self.0.abort();
    }
}

impl MeshInner {
    /// Runs a task until it completes or the node has stopped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(task.boxed());
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        let task = async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        };
        match &self.io {
            Some(thread) => drop(self.tasks.spawn_on(task, thread.handle())),
            None => drop(self.tasks.spawn(task)),
        }
    }

    /// Stops all tasks without a message to the cluster.
    pub(crate) fn abort(&self) {
        self.published.leave();
        *self.key_lock.lock() = None;
        self.server.drain();
        self.stop.cancel();
        self.tasks.close();
        self.endpoint.close();
        if let Some(thread) = &self.io {
            let endpoint = self.endpoint.clone();
            thread.quit_after(async move {
                let _ = tokio::time::timeout(LAST_PACKETS, endpoint.drained()).await;
            });
        }
    }

    /// Sends a goodbye message to the peers, and stops all tasks.
    pub(crate) async fn leave(&self, max_wait: Duration) {
        self.published.leave();
        let (reply, news) = tokio::sync::oneshot::channel();
        self.membership.send(MembershipInput::Leave(reply)).await;
        // If the membership has stopped, this node has already left.
        let _ = news.await;
        let channels = self.all_channels();
        for channel in &channels {
            // The peers close the connections after their last calls have been answered.
            let _ = channel.link.lane.push(&Message::Goodbye);
        }
        let closed = async {
            for channel in &channels {
                channel.link.closed.cancelled().await;
            }
        };
        let _ = tokio::time::timeout(max_wait, closed).await;
        self.stop.cancel();
        self.tasks.close();
        self.endpoint.close();
        // The peers have received the goodbye message. This waits for connections that were still
        // being established.
        let _ = tokio::time::timeout(LAST_PACKETS, self.endpoint.drained()).await;
        let _ = tokio::time::timeout(max_wait, self.tasks.wait()).await;
        if let Some(thread) = &self.io {
            thread.end(max_wait).await;
        }
        *self.key_lock.lock() = None;
    }
}

/// Returns the key of the node, the generation of this run, and the lock of the key file.
async fn identity(
    identity: NodeKeySource,
) -> Result<(SecretKey, u64, Option<KeyFileLock>), StartError> {
    let now = now_ms();
    Ok(match identity {
        NodeKeySource::Ephemeral => (SecretKey::generate(), now, None),
        NodeKeySource::Key(key, generation) => (*key, generation.unwrap_or(now), None),
        NodeKeySource::Variable(name) => (SecretKey::from_env(&name)?, now, None),
        NodeKeySource::File(path) => {
            let key = SecretKey::load_or_create(&path)?;
            let lock = KeyFileLock::acquire(&path).await?;
            (key, next_generation(&path, now_ms())?, Some(lock))
        }
    })
}
