//! Gives each connection that a leaf dials its own UDP source port. A leaf is a device outside the
//! cluster that attaches to one member, its hub, possibly through a load balancer.
//!
//! A load balancer keeps a flow on one backend, and identifies the flow by its addresses and ports.
//! From a single port, every dial would return to the same hub, even after that hub has exited.
//!
//! quinn can only rebind all connections of an endpoint together, while a leaf keeps its old hub
//! until it has a new one. So each port has its own endpoint.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use nebula_util::sync::Mutex;
use nebula_util::task;
use quinn::{ClientConfig, ConnectError, Connecting, EndpointConfig, TokioRuntime};
use tokio_util::sync::CancellationToken;

use super::endpoint::udp_socket;
use super::runtime::EndpointRuntime;
use super::{CLOSE_DONE, plain_udp};

/// The endpoints of a leaf's UDP connections.
#[derive(Debug)]
pub(super) struct SourcePorts {
    /// The address to bind, with port 0.
    local: SocketAddr,
    config: EndpointConfig,
    /// Cancelled when the node's main endpoint is dropped. See [`EndpointRuntime`].
    released: CancellationToken,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    endpoints: Vec<quinn::Endpoint>,
    is_closed: bool,
}

impl SourcePorts {
    pub(super) fn new(
        local: SocketAddr,
        config: EndpointConfig,
        released: CancellationToken,
    ) -> Self {
        Self { local, config, released, state: Arc::default() }
    }

    /// Starts a connection from a new port, which is closed when the connection has drained.
    pub(super) fn connect(
        &self,
        config: ClientConfig,
        mut addr: SocketAddr,
        server_name: &str,
    ) -> io::Result<Connecting> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(io::Error::other(ConnectError::EndpointStopping));
        }

        let socket = plain_udp::wrap(udp_socket(self.local)?)?;
        let runtime = Arc::new(EndpointRuntime::new(TokioRuntime, self.released.clone()));
        let endpoint =
            quinn::Endpoint::new_with_abstract_socket(self.config.clone(), None, socket, runtime)?;

        // An IPv4 socket cannot send to an IPv4-mapped address.
        if self.local.is_ipv4() {
            addr.set_ip(addr.ip().to_canonical());
        }
        let connecting =
            endpoint.connect_with(config, addr, server_name).map_err(io::Error::other)?;

        state.endpoints.push(endpoint.clone());

        // An endpoint reserves megabytes for its receive buffer, so a task drops it as soon as its
        // connection has drained, instead of leaving that to the next dial.
        let shared = Arc::clone(&self.state);
        task::spawn(async move {
            endpoint.wait_idle().await;
            shared.lock().endpoints.retain(|endpoint| endpoint.open_connections() > 0);
        });
        Ok(connecting)
    }

    /// Closes all connections, and rejects new ones.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.endpoints.iter().for_each(|endpoint| endpoint.close(CLOSE_DONE, b""));
    }

    /// Resolves when all connections have drained.
    pub(super) async fn drained(&self) {
        let endpoints = self.state.lock().endpoints.clone();
        join_all(endpoints.iter().map(quinn::Endpoint::wait_idle)).await;
    }
}
