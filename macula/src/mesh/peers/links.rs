//! Negotiates [TCP and Unix links](crate::transport::socket), and reports their failures.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;

use crate::incidents::IncidentKind;
use crate::mesh::Mesh;
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reporter::Reporter;
use crate::transport::link::PeerLink;
use crate::transport::socket::handshake::SocketConfig;
use crate::transport::socket::{Socket, Transport};
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::{LinkMessage, Message, SocketOffer};

/// Timeout for connecting to an offered socket, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the peer to accept or decline an offer.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);

impl Mesh {
    /// Returns the number of [connections](Self::connections) whose calls use this transport.
    pub fn connections_on(&self, transport: Transport) -> usize {
        let (channels, attached) = {
            let pool = self.0.core.connections.pool();
            (Vec::from_iter(pool.all().cloned()), pool.attached().len())
        };
        // Leaves get no sockets, which spares a hub from visiting them.
        let attached = if transport == Transport::Quic { attached } else { 0 };
        attached
            + channels.iter().filter(|channel| channel.link.socket.transport() == transport).count()
    }
}

/// Offers sockets to busy peers, and connects to the sockets that peers offer.
pub(crate) struct SocketNegotiator {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    reporter: Arc<Reporter>,
    config: SocketConfig,
    /// Locked during an offer of a socket, because all offers listen on the same TCP port.
    port_lock: tokio::sync::Mutex<()>,
}

impl SocketNegotiator {
    pub(crate) fn new(core: &Core, config: SocketConfig) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            reporter: core.reporter.clone(),
            config,
            port_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Offers a socket to a busy peer, and closes an idle socket. Must be called once per tick.
    pub(crate) fn maintain_socket(self: &Arc<Self>, link: &Arc<PeerLink>) {
        if let Some(reason) = link.socket.take_close_reason() {
            self.local.traffic.link_failures.fetch_add(reason.is_failure().into(), Relaxed);
            tracing::debug!(
                target: "macula::mesh::links",
                peer = %link.peer.id,
                %reason,
                "calls returned to QUIC"
            );
        }
        if link.dialled || !link.socket.tick() || !link.is_eligible_for_socket() {
            return;
        }
        #[cfg(feature = "testing")]
        if let Some(network) = &self.config.memory
            && !network.is_fault_free(self.config.bound, link.remote_addr())
        {
            return;
        }
        if link.socket.begin_negotiation() {
            let this = Arc::clone(self);
            let link = Arc::clone(link);
            self.local.tasks.spawn(async move {
                let socket = link.closed.run_until_cancelled(this.offer_socket(&link)).await;
                this.attach(&link, socket.flatten());
            });
        }
    }

    async fn offer_socket(&self, link: &PeerLink) -> Option<Socket> {
        let _port = self.port_lock.lock().await;
        let (socket_id, declined) = link.socket.next_offer();
        let mut listeners = self.config.listen(link, socket_id);
        let offer = listeners.offer;
        let tcp_error = listeners.tcp_error.take();
        let mut socket = None;
        if offer.has_tcp || offer.has_unix {
            link.lane.push(&Message::Link(LinkMessage::Offer(offer))).ok()?;
            // The peer reports why it could not connect.
            socket = tokio::select! {
                biased;
                accepted = timeout(OFFER_TIMEOUT, listeners.accept()) => accepted.ok(),
                _ = declined => None,
            };
        }
        if let (None, Some(error)) = (&socket, tcp_error) {
            self.report_no_link(
                link,
                &format!("cannot listen on TCP port {}: {error}", offer.port),
            );
        }
        socket
    }

    /// Connects to the socket that a peer has offered.
    pub(crate) fn on_socket_offer(self: &Arc<Self>, link: &Arc<PeerLink>, offer: SocketOffer) {
        if !link.dialled || !link.socket.begin_negotiation() {
            return;
        }
        let this = Arc::clone(self);
        let link = Arc::clone(link);
        self.local.tasks.spawn(async move {
            let socket = this.connect_socket(&link, offer).await;
            if socket.is_none() {
                // If the connection has closed, so has the offer.
                let decline = LinkMessage::Decline { socket: offer.socket };
                link.lane.push_if_open(&Message::Link(decline));
            }
            this.attach(&link, socket);
        });
    }

    async fn connect_socket(&self, link: &PeerLink, offer: SocketOffer) -> Option<Socket> {
        if !link.is_eligible_for_socket() {
            return None;
        }
        let connected = timeout(CONNECT_TIMEOUT, self.config.connect(link, offer));
        let connected = link.closed.run_until_cancelled(connected).await?;
        connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).unwrap_or_else(|error| {
            let addr = self.local.endpoint.origin(link.remote_addr());
            self.report_no_link(link, &format!("cannot connect to {addr} over TCP: {error}"));
            None
        })
    }

    fn attach(&self, link: &PeerLink, socket: Option<Socket>) {
        if let Some(Socket { transport, .. }) = &socket {
            self.local.traffic.links.fetch_add(1, Relaxed);
            tracing::debug!(
                target: "macula::mesh::links",
                peer = %link.peer.id,
                %transport,
                "calls moved to a link"
            );
        }
        link.attach(socket);
    }

    fn report_no_link(&self, link: &PeerLink, reason: &str) {
        let peer = self.cluster.name_of(&link.peer.id);
        self.reporter.note_incident(IncidentKind::NoTcpLink, &peer, reason);
        if let Some(suppressed) = self.reporter.may_log(LogTopic::NoTcpLink, LogSubject::ThisNode) {
            tracing::info!(
                target: "macula::mesh::links",
                peer,
                reason,
                left_out = suppressed,
                "calls stay on QUIC, which is slower; allow TCP on the node's port number"
            );
        }
    }
}
