//! [`TunnelListener`], a node's TCP listener. It speaks TLS, and on the same port plain HTTP for
//! an ingress that terminates TLS. The QUIC connection inside a tunnel is encrypted either way.
//!
//! An HTTP upgrade turns each TCP connection into a *tunnel*, which carries QUIC datagrams. The
//! upgrade authenticates nobody. The peer must then be *admitted*, by authenticating on the QUIC
//! connection inside, or its tunnel is closed after the admission timeout.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::discard::Discard as _;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::socket::{OpenTunnel, TunnelSocket};
use super::stream::{ByteStream, for_datagrams};
use super::{http, websocket};
use crate::error::StartError;
use crate::identity::tunnel_tls;
use crate::limits::{MAX_TUNNELS, SLOW_ADMISSION_FACTOR};
#[cfg(feature = "testing")]
use crate::transport::memory::MemoryListener;

/// Size of the accept backlog.
const BACKLOG: i32 = 1024;
/// Backoff after an accept error, such as file descriptor exhaustion.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The first byte of a TLS connection (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// Accepts the tunnels of other nodes.
pub(crate) struct TunnelListener {
    socket: Arc<TunnelSocket>,
    listener: Listener,
    tls: TlsAcceptor,
    /// One permit for each open TCP connection.
    permits: Arc<Semaphore>,
    /// The time for the upgrade and the admission together.
    admission_timeout: Duration,
    /// The TCP port that was bound.
    pub(crate) port: u16,
}

enum Listener {
    Tcp(TcpListener),
    #[cfg(feature = "testing")]
    Memory(MemoryListener),
}

impl TunnelListener {
    /// Listens at `addr` for tunnels, which are added to `socket`. Must be called within a runtime.
    pub(crate) fn bind(socket: &Arc<TunnelSocket>, addr: SocketAddr) -> Result<Self, StartError> {
        let bind = || match &socket.memory {
            #[cfg(feature = "testing")]
            Some(network) => {
                let local_addr = quinn::AsyncUdpSocket::local_addr(&**socket)?;
                Ok((addr.port(), Listener::Memory(network.listen(local_addr, addr)?)))
            }
            _ => {
                let listener = tcp_listener(addr)?;
                Ok((listener.local_addr()?.port(), Listener::Tcp(listener)))
            }
        };
        let (port, listener) = bind().map_err(|source| StartError::BindTcp { addr, source })?;

        let tls = tunnel_tls::server();
        let tls = tls.map_err(|error| StartError::Crypto { reason: error.to_string() })?.into();
        let permits = Arc::new(Semaphore::new(MAX_TUNNELS));
        let admission_timeout = socket.limits.admission_timeout;
        Ok(Self { socket: Arc::clone(socket), listener, tls, permits, admission_timeout, port })
    }

    /// Raises the limits for this many further peers, which may have slow links.
    pub(crate) fn expect_slow_peers(&mut self, count: usize) {
        self.permits.add_permits(count);
        self.admission_timeout *= SLOW_ADMISSION_FACTOR;
    }

    /// Accepts the next connection, and returns the future that serves it, for the caller to spawn.
    ///
    /// # Errors
    /// Accepting failed, or the limit of tunnels is reached. Later calls may succeed.
    pub(crate) async fn accept(&mut self) -> io::Result<BoxFuture<'static, ()>> {
        let accepted = self.listener.accept().await;
        if accepted.is_err() {
            sleep(ACCEPT_BACKOFF).await;
        }

        let (stream, peer) = accepted?;
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit = permit.map_err(|_| io::Error::other("limit of tunnels reached"))?;

        let socket = Arc::clone(&self.socket);
        let tls = self.tls.clone();
        let time_limit = self.admission_timeout;
        let serve = async move {
            let started_at = Instant::now();
            // Boxed, so that an open tunnel does not retain the memory of its handshake.
            match timeout(time_limit, upgrade(&socket, &tls, stream, peer).boxed()).await {
                Ok(Ok((open, stream))) => {
                    let time_left = time_limit.saturating_sub(started_at.elapsed());
                    tokio::select! {
                        () = open.serve(stream, permit) => {}
                        () = open.until_unneeded(time_left) => {}
                    }
                }
                Ok(Err(error)) => tracing::debug!(
                    target: "macula::transport::tunnel::accept",
                    %peer,
                    %error,
                    "tunnel handshake failed"
                ),
                Err(_) => tracing::debug!(
                    target: "macula::transport::tunnel::accept",
                    %peer,
                    "tunnel handshake timed out"
                ),
            }
        };
        Ok(serve.boxed())
    }
}

impl Listener {
    async fn accept(&mut self) -> io::Result<(Box<dyn ByteStream>, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((for_datagrams(stream), peer))
            }
            #[cfg(feature = "testing")]
            Self::Memory(listener) => {
                let (stream, peer) = listener.accept().await;
                Ok((Box::new(stream), peer))
            }
        }
    }
}

pub(crate) fn tcp_listener(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = tcp_socket(addr)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Binds a TCP socket that does not listen yet.
pub(crate) fn tcp_socket(addr: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        // `[::]` also accepts IPv4, where the system allows that.
        socket.set_only_v6(false).discard("the socket stays IPv6-only");
    }
    // Lets a restarted relay rebind its port immediately. Windows does not need the option, and
    // would let two programs share the port.
    socket.set_reuse_address(!cfg!(windows))?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    Ok(socket)
}

/// Performs the TLS handshake, if any, and the HTTP upgrade. Returns the registered tunnel and the
/// stream for its datagrams. Any other request, even a health check, gets its response and then
/// counts as an error.
async fn upgrade(
    socket: &Arc<TunnelSocket>,
    tls: &TlsAcceptor,
    stream: Box<dyn ByteStream>,
    peer: SocketAddr,
) -> io::Result<(OpenTunnel, Box<dyn ByteStream>)> {
    // Peek at the first byte, which tells TLS from plain HTTP. Later reads bypass this tiny buffer.
    let mut stream = BufReader::with_capacity(1, stream);
    let mut stream: Box<dyn ByteStream> = match stream.fill_buf().await? {
        [TLS_HANDSHAKE] => Box::new(tls.accept(stream).await?),
        _ => Box::new(stream),
    };

    let head = http::read_head(&mut stream).await?;
    let Some(id) = http::requested_tunnel(&head) else {
        let response =
            if http::is_health_check(&head) { http::HEALTHY } else { http::UPGRADE_REQUIRED };
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await?;
        return Err(io::Error::other("request is not a tunnel upgrade"));
    };

    // Opened before the response, so that a node which has dialled itself finds this end.
    let open = socket.open(id, peer);
    if http::is_websocket(&head) {
        stream = websocket::accept(stream, head).await?;
    } else {
        stream.write_all(http::SWITCHING_PROTOCOLS.as_bytes()).await?;
        stream.flush().await?;
    }
    Ok((open, stream))
}

impl OpenTunnel {
    /// Forwards datagrams until the TCP connection closes. If the peer was admitted, this then
    /// stays pending, which keeps the tunnel registered so that the peer can reconnect to it. The
    /// caller ends that wait with `until_unneeded`.
    async fn serve(&self, stream: Box<dyn ByteStream>, permit: OwnedSemaphorePermit) {
        let error = self.forward_datagrams(stream).await;
        drop(permit);
        tracing::debug!(
            target: "macula::transport::tunnel::accept",
            %error,
            "TCP connection from node closed"
        );
        if self.tunnel.is_admitted() {
            std::future::pending().await
        }
    }
}
