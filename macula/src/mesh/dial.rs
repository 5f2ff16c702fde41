//! Dials peers: directly, through relays (`nat_traversal`, `hole_punching`) or through TCP tunnels
//! (`over_tcp`). Concurrent dials of a member share one attempt. `redial` replaces connections
//! that have stopped working, and `address_reuse` checks members whose address another has taken.

mod address_reuse;
pub(crate) mod hole_punching;
pub(crate) mod nat_traversal;
mod over_tcp;
pub(crate) mod redial;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nebula_util::sync::Mutex;
use quinn::Connection;
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::base::Core;
use super::base::cluster::Cluster;
use super::base::connections::Connections;
use super::base::connections::pool::{ConnectionPool, PeerRoute, PendingDial};
use super::base::join_status::JoinStatus;
use super::base::local::LocalNode;
use super::base::reach::{Reachability, needs_relay};
use super::base::reporter::Reporter;
use crate::identity::NodeId;
use crate::rpc::RpcError;
use crate::rpc::channel::Channel;
use crate::rpc::client::ChannelProvider;
use crate::transport::authentication as admission;
use crate::transport::authentication::{AdmissionError, AdmittedPeer};
use crate::transport::tunnel::TunnelTarget;
use crate::transport::{CLOSE_DIAL_TIMEOUT, CLOSE_DONE, CLOSE_REFUSED, DialError};

/// A leaf's whole dial may take this multiple of the time that its TLS handshake took.
const HANDSHAKES_PER_DIAL: u32 = 4;

/// Turns a dialled connection into a channel. This is the only upcall between the components: the
/// handlers of a channel's messages themselves depend on the [`Dialler`].
pub(crate) trait ChannelOpener: Send + Sync {
    fn open_dialled(
        &self,
        connection: Connection,
        admitted: AdmittedPeer,
    ) -> BoxFuture<'_, Arc<Channel>>;
}

/// The result of a successful handshake.
enum DialOutcome {
    New(Connection, Box<AdmittedPeer>),
    /// The unresponsive connection to the peer works again, so the new one is not needed.
    Recovered(Arc<Channel>),
}

/// Opens outgoing connections, and chooses their paths.
pub(crate) struct Dialler {
    timeout_factor: AtomicU32,
    local: Arc<LocalNode>,
    reach: Arc<Reachability>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    reporter: Arc<Reporter>,
    connections: Arc<Connections>,
    opener: Weak<dyn ChannelOpener>,
    /// The target of the last tunnel to each relay.
    tunnel_targets: Mutex<BTreeMap<NodeId, TunnelTarget>>,
    /// The peers that were just redialled beside an unresponsive connection.
    redialling: Mutex<BTreeSet<NodeId>>,
    /// An acknowledgement check is in progress. One at a time is enough.
    expects_acknowledgement: AtomicBool,
}

impl Dialler {
    pub(crate) fn new(core: &Core, opener: Weak<dyn ChannelOpener>) -> Arc<Self> {
        Arc::new(Self {
            timeout_factor: AtomicU32::new(1),
            local: core.local.clone(),
            reach: core.reach.clone(),
            cluster: core.cluster.clone(),
            join_status: core.join_status.clone(),
            reporter: core.reporter.clone(),
            connections: core.connections.clone(),
            opener,
            tunnel_targets: Mutex::default(),
            redialling: Mutex::default(),
            expects_acknowledgement: AtomicBool::default(),
        })
    }

    /// Multiplies the timeouts of later dials. Only for a leaf, which dials one node at a time.
    pub(crate) fn set_timeout_factor(&self, factor: u32) {
        self.timeout_factor.store(factor, Ordering::Relaxed);
        if let Some(tunnels) = &self.local.endpoint.tunnels {
            tunnels.timeout_factor.store(factor, Ordering::Relaxed);
        }
    }

    /// Connects to the node at this address if it belongs to the realm. If `expected` is set, only
    /// that node is accepted. The address may be a node's virtual address, if a relay to that node
    /// has been chosen.
    pub(crate) async fn connect_to(
        self: &Arc<Self>,
        addr: SocketAddr,
        expected: Option<NodeId>,
    ) -> Result<Arc<Channel>, DialError> {
        let dial_timeout =
            self.local.limits.dial_timeout * self.timeout_factor.load(Ordering::Relaxed);
        self.local.traffic.dials.fetch_add(1, Ordering::Relaxed);
        let observed_addr = self.reach.request_observed_addr(addr);
        let needs_relay = expected.is_some_and(|node| {
            self.cluster.member(&node).is_some_and(|member| needs_relay(&member))
        });
        let stalled = expected.and_then(|node| self.stalled_channel(&node, addr));
        let began = Instant::now();
        let slow_timeout = OnceLock::new();
        let mut connection = None;
        let dialled = async {
            let connecting = self
                .local
                .endpoint
                .connect(addr, expected)
                .map_err(|error| DialError::Address(error.to_string()))?;
            let established =
                connection.insert(connecting.await.map_err(AdmissionError::from_dial)?);
            if self.local.is_via_hub() {
                slow_timeout
                    .get_or_init(|| dial_timeout.max(began.elapsed() * HANDSHAKES_PER_DIAL));
            }
            // A peer that was only paused keeps its connection, with the calls and their order.
            if let Some(stalled) = stalled
                && redial::has_recovered(&stalled, established.rtt()).await
            {
                established.close(CLOSE_DONE, b"");
                return Ok(DialOutcome::Recovered(stalled));
            }
            // A peer that is dialled without a known id is a seed.
            self.reach.refine_guessed_addr(addr, expected.is_none()).await;
            self.reach
                .detect_nat(addr, observed_addr, expected.is_none().then(|| established.rtt()))
                .await;
            match admission::dial(established, &self.local.trust, &self.join_status.introduction())
                .await
            {
                Err(AdmissionError::DuplicateKey(at)) if at == self.local.me().addr => {
                    Err(DialError::OwnAddress)
                }
                admitted => Ok(DialOutcome::New(established.clone(), admitted?.into())),
            }
        };
        let timed_out = async {
            sleep(dial_timeout).await;
            let Some(&timeout) = slow_timeout.get() else { return dial_timeout };
            sleep_until(began + timeout).await;
            timeout
        };
        let outcome = tokio::select! {
            biased;
            established = dialled => established,
            // A NAT may reject some packets while forwarding others.
            () = self.local.endpoint.until_port_refused(addr), if !needs_relay => {
                Err(DialError::NotListening)
            }
            timeout = timed_out => Err(DialError::Timeout(timeout)),
        };
        let error = match outcome {
            Ok(DialOutcome::Recovered(channel)) => return Ok(channel),
            Ok(DialOutcome::New(established, admitted)) => {
                let opener = self.opener.upgrade().ok_or(DialError::Closed)?;
                let channel = opener.open_dialled(established, *admitted).await;
                if expected.is_none() {
                    self.move_to_advertised_addr(&channel);
                }
                return Ok(channel);
            }
            Err(error) => error,
        };
        match (connection, &error) {
            (Some(connection), DialError::Refused(reason)) => reason.close(&connection),
            (Some(connection), DialError::Timeout(_)) => connection.close(CLOSE_DIAL_TIMEOUT, b""),
            (Some(connection), _) => connection.close(CLOSE_REFUSED, b""),
            (None, _) => {}
        }
        Err(error)
    }

    /// Returns the channel to a peer, dialling if there is none.
    pub(crate) async fn channel_to(
        self: &Arc<Self>,
        peer: NodeId,
        addr: SocketAddr,
    ) -> Result<Arc<Channel>, DialError> {
        let dial = {
            let mut pool = self.connections.pool();
            match pool.route(&peer, addr, Instant::now()) {
                PeerRoute::Connected(channel) => return Ok(channel),
                PeerRoute::Dialling(dial) => dial,
                PeerRoute::Backoff => return Err(DialError::Backoff),
                PeerRoute::None => self.begin_dial(&mut pool, peer, addr),
            }
        };
        await_dial(dial).await
    }

    /// Dials a peer in the background. Calls to the peer wait for the result, unless there is a
    /// responsive connection to it.
    pub(crate) fn begin_dial(
        self: &Arc<Self>,
        pool: &mut ConnectionPool,
        peer: NodeId,
        addr: SocketAddr,
    ) -> PendingDial {
        let (done, dial) = watch::channel(None);
        pool.begin_dial(peer, addr, dial.clone());
        let this = self.clone();
        let this_dial = dial.clone();
        self.local.tasks.spawn(async move {
            let outcome = this.dial(addr, Some(peer)).await;
            // The peer may have dialled this node in the meantime, even if this dial failed.
            let other = this.connections.channel(&peer);
            match &outcome {
                Err(error) if other.as_ref().is_none_or(|other| other.is_unresponsive()) => {
                    tracing::debug!(
                        target: "macula::mesh::connections",
                        %peer,
                        %addr,
                        %error,
                        "dial failed"
                    );
                    let random = rand::rng().random_range(0.0..1.0);
                    this.connections.pool().dial_failed(peer, &this_dial, Instant::now(), random);
                }
                _ => this.connections.pool().dial_done(peer, &this_dial),
            }
            let outcome = outcome.or_else(|error| other.ok_or(error));
            done.send_replace(Some(outcome));
        });
        dial
    }
}

impl ChannelProvider for Dialler {
    fn channel(&self, node: &NodeId) -> Option<Arc<Channel>> {
        let mut pool = self.connections.pool();
        pool.channel_for_call(node).cloned().or_else(|| pool.wake(node))
    }

    fn connect(
        self: Arc<Self>,
        node: NodeId,
    ) -> BoxFuture<'static, Result<Arc<Channel>, RpcError>> {
        async move {
            let addr = self.cluster.view().node(&node).map(|node| node.addr);
            let Some(addr) = addr else {
                return Err(RpcError::Unreachable("not a live member of this cluster".into()));
            };
            if node == self.local.me().id {
                return Err(RpcError::Unreachable("the target is the local node".into()));
            }
            let channel = self.channel_to(node, addr).await;
            channel.map_err(|error| {
                RpcError::Unreachable(self.describe_dial_error(&error, node, addr))
            })
        }
        .boxed()
    }

    fn max_body(&self) -> usize {
        self.local.limits.max_body
    }
}

async fn await_dial(mut dial: PendingDial) -> Result<Arc<Channel>, DialError> {
    let outcome = dial.wait_for(Option::is_some).await;
    outcome.ok().and_then(|outcome| outcome.clone()).unwrap_or(Err(DialError::Closed))
}
