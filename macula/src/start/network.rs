//! Binds a node's UDP endpoint and its TCP listener, and chooses the address to advertise.
//!
//! TCP has two uses. A *link* moves the calls of a busy QUIC connection to a kernel socket, and a
//! *tunnel* carries QUIC packets where UDP is blocked. A *relay* forwards packets to nodes behind a
//! NAT.

use std::net::{Ipv4Addr, SocketAddr};

use crate::error::StartError;
use crate::identity::NodeId;
use crate::identity::tls::TlsIdentity;
use crate::io::{Io, IoThread};
use crate::join::seeds::list::SeedLists;
use crate::mesh::base::reach::routes::RouteTargets;
use crate::mesh::base::reach::{
    Reach, ReachConfig, default_advertise, default_listen, is_default_advertise_a_guess,
    without_ipv6,
};
use crate::mesh::{HUB, NodeKind, Settings};
use crate::transport::endpoint::{Endpoint, RelayConfig};
use crate::transport::port::{TcpReservation, bind_with_free_tcp_port};
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::socket::handshake::SocketConfig;
use crate::transport::tunnel::TunnelListener;

/// The sockets of a node, and how other nodes reach them.
pub(super) struct Network {
    pub(super) io: Option<IoThread>,
    pub(super) endpoint: Endpoint,
    pub(super) tcp_reservation: TcpReservation,
    pub(super) tunnel_listener: Option<TunnelListener>,
    pub(super) is_confined: bool,
    pub(super) links: SocketConfig,
    pub(super) advertised: SocketAddr,
    /// The advertised port for tunnels.
    pub(super) tcp_port: Option<u16>,
    pub(super) reach: ReachConfig,
}

impl Network {
    pub(super) fn bind(
        settings: &Settings,
        seed_lists: &SeedLists,
        id: NodeId,
        tls: TlsIdentity,
    ) -> Result<Self, StartError> {
        let has_thread = settings.memory.is_none() && settings.io == Io::Thread;
        let io = has_thread.then(IoThread::start).transpose();
        let io = io.map_err(|source| StartError::Thread { source })?;

        let listen = listen_addr(settings, seed_lists);
        let is_relay = settings.relay.is_some();
        let uses_relays = is_relay
            || match settings.reach {
                Some(reach) => reach == Reach::Auto,
                None => settings.memory.is_none() && !listen.ip().is_loopback(),
            };
        let relays = (uses_relays || settings.tcp_fallback).then(|| RelayConfig {
            me: NodeIdPrefix::new(&id),
            bytes_per_second: settings.relay.map(|limits| limits.bytes_per_second),
        });

        let binder = Binder { settings, listen, tls: &tls, relays, io: io.as_ref() };
        let ((endpoint, bound), tcp_reservation) = if binder.needs_free_tcp_port() {
            bind_with_free_tcp_port(|| binder.bind_udp(), |endpoint| endpoint.close())?
        } else {
            (binder.bind_udp()?, TcpReservation::default())
        };
        let tunnel_listener =
            binder.bind_tunnels(&endpoint, bound).inspect_err(|_| endpoint.close())?;

        // If tunnels share the UDP port's number, the port of a configured address applies to them
        // too.
        let shares_port = tunnels_at_own_port(settings);
        let mapped_port = settings.advertise.filter(|_| shares_port).map(|addr| addr.port());
        let tcp_port =
            tunnel_listener.as_ref().map(|listener| mapped_port.unwrap_or(listener.port));

        // A hidden node is never dialled, so its address need not be known.
        let infers_addr = settings.advertise.is_none() && !settings.is_hidden();
        let seeds = seed_lists.seeds();
        let has_listen = settings.listen.is_some();
        let reach = ReachConfig {
            route_targets: infers_addr.then(|| RouteTargets::new(bound, &seeds, has_listen)),
            is_addr_guess: infers_addr && is_default_advertise_a_guess(bound, &seeds),
            may_need_relay: uses_relays && infers_addr && !settings.tcp_fallback && !is_relay,
            is_relay,
            has_tcp_port: tcp_port.is_some(),
        };
        let advertised =
            settings.advertise.unwrap_or_else(|| default_advertise(bound, &seeds, has_listen));

        let links = SocketConfig {
            identity: tls,
            bound,
            memory: settings.memory.clone(),
            allows_tcp: settings.tcp_links && !shares_port,
            allows_unix: settings.unix_links,
        };
        Ok(Self {
            is_confined: bound.ip().is_loopback() && advertised.ip().is_loopback(),
            io,
            endpoint,
            tcp_reservation,
            tunnel_listener,
            links,
            advertised,
            tcp_port,
            reach,
        })
    }
}

pub(super) fn is_hub(settings: &Settings) -> bool {
    !settings.is_hidden() && settings.tags.iter().any(|tag| tag == HUB)
}

fn listen_addr(settings: &Settings, seed_lists: &SeedLists) -> SocketAddr {
    // A hidden node accepts no connections, and the local peer that it joins through may list
    // members on any machine.
    let has_remote_peers = settings.is_hidden();
    #[cfg(feature = "lan")]
    let has_remote_peers = has_remote_peers || settings.lan;
    settings.listen.unwrap_or_else(|| default_listen(seed_lists, has_remote_peers))
}

fn relay_tcp(settings: &Settings) -> Option<SocketAddr> {
    settings.relay.and(settings.relay_tcp)
}

fn tunnels_at_own_port(settings: &Settings) -> bool {
    settings.tcp_fallback && relay_tcp(settings).is_none() && !settings.is_hidden()
}

struct Binder<'a> {
    settings: &'a Settings,
    listen: SocketAddr,
    tls: &'a TlsIdentity,
    relays: Option<RelayConfig>,
    /// A socket is driven by the runtime in which it is created.
    io: Option<&'a IoThread>,
}

impl Binder<'_> {
    /// Links and tunnels listen for TCP at the number of the UDP port. If the OS chooses that
    /// number, it must be free for both protocols, and stays reserved for TCP.
    fn needs_free_tcp_port(&self) -> bool {
        let Settings { tcp_links, tcp_fallback, memory, .. } = self.settings;
        let accepts_tcp = !self.settings.is_hidden() && (*tcp_links || *tcp_fallback);
        accepts_tcp && self.listen.port() == 0 && memory.is_none()
    }

    /// Without IPv6, the dual-stack wildcard falls back to the IPv4 one.
    fn bind_udp(&self) -> Result<(Endpoint, SocketAddr), StartError> {
        let endpoint = self
            .bind_endpoint(self.listen)
            .or_else(|error| self.bind_endpoint(without_ipv6(self.listen).ok_or(error)?))?;
        let bound = endpoint.local_addr().map_err(|source| StartError::Bind {
            addr: self.settings.listen.unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))),
            source,
        })?;
        Ok((endpoint, bound))
    }

    fn bind_endpoint(&self, addr: SocketAddr) -> Result<Endpoint, StartError> {
        let Settings { memory, limits, kind, .. } = self.settings;
        let _entered = self.io.map(|thread| thread.handle().enter());
        let endpoint = Endpoint::bind(addr, memory.as_ref(), self.tls, limits, self.relays)?;

        // A leaf dials each connection from a new port, unless its port is configured: a firewall
        // may rely on that port, as the injected faults of an in-memory network do.
        let varies_port = *kind == NodeKind::Leaf && addr.port() == 0 && memory.is_none();
        Ok(if varies_port { endpoint.with_source_ports(addr) } else { endpoint })
    }

    /// Listens for tunnels at `relay_tcp` if that is set, or else at the UDP address.
    fn bind_tunnels(
        &self,
        endpoint: &Endpoint,
        bound: SocketAddr,
    ) -> Result<Option<TunnelListener>, StartError> {
        let shares_port = tunnels_at_own_port(self.settings);
        let addr = relay_tcp(self.settings).or(shares_port.then_some(bound));
        let (Some(socket), Some(addr)) = (&endpoint.tunnels, addr) else { return Ok(None) };

        // A port number that the OS chose for UDP may be taken for TCP.
        let any_port = (shares_port && self.listen.port() == 0).then_some((addr.ip(), 0).into());
        let _entered = self.io.map(|thread| thread.handle().enter());
        let mut listener = TunnelListener::bind(socket, addr).or_else(|error| {
            let fallback = any_port.or_else(|| without_ipv6(addr));
            TunnelListener::bind(socket, fallback.ok_or(error)?)
        })?;

        if is_hub(self.settings) {
            listener.expect_slow_peers(self.settings.limits.max_leaves);
        }
        Ok(Some(listener))
    }
}
