//! Opens a socket, and binds it to a QUIC connection.
//!
//! The node that accepted the QUIC connection listens, and only for the duration of its offer. Over
//! TCP, both nodes authenticate their keys with TLS 1.3; on a Unix socket, they check each other's
//! user. Then each sends a proof, which is exported from the QUIC connection's TLS session
//! (RFC 5705) for its role and this socket's number.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{Socket, Transport};
use crate::identity::tls::{TlsIdentity, presented_id, server_name};
use crate::transport::MemoryNetwork;
use crate::transport::link::PeerLink;
use crate::transport::no_sigpipe::NoSigpipe;
use crate::transport::tunnel::{ByteStream, tcp_listener};
use crate::wire::SocketOffer;

/// The TLS exporter labels of the two proofs, and of the name of the Unix socket.
const DIALLER_LABEL: &[u8] = b"EXPORTER-macula-socket-dialler";
const LISTENER_LABEL: &[u8] = b"EXPORTER-macula-socket-listener";
#[cfg(target_os = "linux")]
const NAME_LABEL: &[u8] = b"EXPORTER-macula-socket-name";
/// Maximum number of unauthenticated sockets.
const MAX_HANDSHAKES: usize = 16;
/// The size of the buffers for TLS records in each direction, in bytes. Without the read buffer,
/// rustls would read 4 KiB per system call.
const TLS_READ_BUFFER: usize = 128 << 10;
const TLS_WRITE_BUFFER: usize = 256 << 10;

type Stream = Box<dyn ByteStream>;
type Handshake<'a> = BoxFuture<'a, io::Result<Socket>>;

/// What a node needs to open sockets.
#[derive(Debug)]
pub(crate) struct SocketConfig {
    pub(crate) identity: TlsIdentity,
    /// The address to which the QUIC endpoint is bound.
    pub(crate) bound: SocketAddr,
    pub(crate) memory: Option<MemoryNetwork>,
    pub(crate) allows_tcp: bool,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "Unix links need Linux"))]
    pub(crate) allows_unix: bool,
}

/// The listeners of one offer. Dropping them closes the port.
pub(crate) struct Listeners<'a> {
    pub(crate) offer: SocketOffer,
    /// Why the offer has no TCP, although that is allowed.
    pub(crate) tcp_error: Option<io::Error>,
    incoming: Vec<BoxStream<'a, Handshake<'a>>>,
}

impl Listeners<'_> {
    /// Resolves with the first socket that proves to be the peer's.
    pub(crate) async fn accept(self) -> Socket {
        let mut handshakes = stream::select_all(self.incoming).buffer_unordered(MAX_HANDSHAKES);
        while let Some(handshake) = handshakes.next().await {
            match handshake {
                Ok(socket) => return socket,
                Err(error) => tracing::debug!(
                    target: "macula::transport::socket",
                    %error,
                    "link handshake failed"
                ),
            }
        }
        std::future::pending().await
    }
}

impl SocketConfig {
    /// Starts listening for the socket with this number.
    pub(crate) fn listen<'a>(&'a self, link: &'a PeerLink, socket: u64) -> Listeners<'a> {
        let unix = self.listen_unix(link, socket);
        let (tcp, tcp_error) = match self.allows_tcp.then(|| self.listen_tcp()).transpose() {
            Ok(tcp) => (tcp, None),
            Err(error) => (None, Some(error)),
        };
        let has_tcp = tcp.is_some();
        let has_unix = unix.is_some();
        let accept = move |stream: io::Result<Stream>| {
            async move { self.accept_tls(link, socket, stream?).await }.boxed()
        };
        let incoming = tcp.map(|tcp| tcp.map(accept).boxed()).into_iter().chain(unix).collect();
        let offer = SocketOffer { socket, port: self.bound.port(), has_tcp, has_unix };
        Listeners { offer, tcp_error, incoming }
    }

    /// Connects to an offered socket. Returns `None` if no offered transport applies.
    pub(crate) async fn connect(
        &self,
        link: &PeerLink,
        offer: SocketOffer,
    ) -> io::Result<Option<Socket>> {
        let addr = link.remote_addr();
        let addr = match addr.ip().to_canonical() {
            ip if ip.is_ipv4() => SocketAddr::new(ip, addr.port()),
            _ => addr,
        };
        // A Unix socket must not bypass a proxy that the packets go through.
        if offer.has_unix
            && offer.port == addr.port()
            && let Some(stream) = self.connect_unix(link, offer.socket)
        {
            return authenticate(link, offer.socket, Transport::Unix, stream).await.map(Some);
        }
        if !offer.has_tcp || !self.allows_tcp {
            return Ok(None);
        }
        let stream: Stream = match &self.memory {
            #[cfg(feature = "testing")]
            Some(network) => Box::new(network.connect_link(self.bound, addr)?),
            _ => buffered(TcpStream::connect(addr).await?)?,
        };
        let config = self.identity.link_client().map_err(io::Error::other)?;
        let name = ServerName::try_from(server_name(Some(link.peer.id)));
        let connecting =
            TlsConnector::from(Arc::new(config)).connect(name.map_err(io::Error::other)?, stream);
        let mut stream = connecting.await?;
        stream.get_mut().1.set_buffer_limit(Some(TLS_WRITE_BUFFER));
        authenticate(link, offer.socket, Transport::Tcp, Box::new(stream)).await.map(Some)
    }

    fn listen_tcp(&self) -> io::Result<BoxStream<'static, io::Result<Stream>>> {
        #[cfg(feature = "testing")]
        if let Some(network) = &self.memory {
            let streams = network.listen_for_links(self.bound)?;
            return Ok(streams.map(|stream| Ok(Box::new(stream) as Stream)).boxed());
        }
        let listener = tcp_listener(self.bound)?;
        let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
        Ok(until_error(accepted).map(|accepted| buffered(accepted?.0)).boxed())
    }

    async fn accept_tls(&self, link: &PeerLink, socket: u64, stream: Stream) -> io::Result<Socket> {
        let config = self.identity.link_server().map_err(io::Error::other)?;
        let mut stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let session = stream.get_mut().1;
        if session.peer_certificates().and_then(presented_id) != Some(link.peer.id) {
            return Err(io::Error::new(ErrorKind::PermissionDenied, "peer is another node"));
        }
        session.set_buffer_limit(Some(TLS_WRITE_BUFFER));
        authenticate(link, socket, Transport::Tcp, Box::new(stream)).await
    }
}

#[cfg(target_os = "linux")]
impl SocketConfig {
    fn unix_name(&self, link: &PeerLink, socket: u64) -> Option<String> {
        let is_allowed = self.allows_unix && self.memory.is_none();
        let name = link.export_secret(NAME_LABEL, socket).ok().filter(|_| is_allowed)?;
        Some(format!("macula-{name}"))
    }

    fn listen_unix<'a>(
        &self,
        link: &'a PeerLink,
        socket: u64,
    ) -> Option<BoxStream<'a, Handshake<'a>>> {
        let listener = ok_or_log(super::unix::listen(&self.unix_name(link, socket)?))?;
        let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
        let handshakes = until_error(accepted).map(move |accepted| {
            Box::pin(async move {
                let stream = super::unix::UnixSocket::from_same_user(accepted?.0)?;
                authenticate(link, socket, Transport::Unix, Box::new(stream)).await
            }) as Handshake<'a>
        });
        Some(handshakes.boxed())
    }

    fn connect_unix(&self, link: &PeerLink, socket: u64) -> Option<Stream> {
        let stream = super::unix::connect(&self.unix_name(link, socket)?);
        Some(Box::new(ok_or_log(stream.and_then(super::unix::UnixSocket::from_same_user))?))
    }
}

/// Discards the error of a Unix socket, which usually means that the peer is on another machine.
#[cfg(target_os = "linux")]
fn ok_or_log<T>(result: io::Result<T>) -> Option<T> {
    let log = |error: &io::Error| {
        tracing::debug!(target: "macula::transport::socket", %error, "cannot use a Unix link");
    };
    result.inspect_err(log).ok()
}

#[cfg(not(target_os = "linux"))]
impl SocketConfig {
    fn listen_unix<'a>(&self, _: &'a PeerLink, _: u64) -> Option<BoxStream<'a, Handshake<'a>>> {
        None
    }

    fn connect_unix(&self, _: &PeerLink, _: u64) -> Option<Stream> {
        None
    }
}

/// Stops accepting after the first error, which may be permanent, such as a lack of descriptors.
fn until_error<T>(
    accepted: impl futures_util::Stream<Item = io::Result<T>>,
) -> impl futures_util::Stream<Item = io::Result<T>> {
    accepted.scan(false, |has_failed, next| {
        let should_stop = std::mem::replace(has_failed, next.is_err());
        std::future::ready((!should_stop).then_some(next))
    })
}

fn buffered(stream: TcpStream) -> io::Result<Stream> {
    stream.set_nodelay(true)?;
    Ok(Box::new(BufReader::with_capacity(TLS_READ_BUFFER, NoSigpipe(stream))))
}

/// Exchanges the proofs. The listener sends nothing before it has verified the dialler's.
async fn authenticate(
    link: &PeerLink,
    socket_id: u64,
    transport: Transport,
    mut stream: Stream,
) -> io::Result<Socket> {
    let dialler = link.export_secret(DIALLER_LABEL, socket_id)?;
    let listener = link.export_secret(LISTENER_LABEL, socket_id)?;
    for (proof, is_local) in [(dialler, link.dialled), (listener, !link.dialled)] {
        if is_local {
            stream.write_all(proof.as_bytes()).await?;
            stream.flush().await?;
            continue;
        }
        let mut received = [0; 32];
        stream.read_exact(&mut received).await?;
        // The comparison of `blake3::Hash` takes constant time.
        if proof != received {
            return Err(io::Error::new(ErrorKind::PermissionDenied, "peer sent a wrong proof"));
        }
    }
    Ok(Socket { socket_id, transport, stream })
}
