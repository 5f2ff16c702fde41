//! Opens a tunnel to a relay, and reconnects when its TCP connection closes.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use super::proxy::Proxy;
use super::socket::{OpenTunnel, TunnelSocket};
use super::stream::{ByteStream, TlsStream, for_datagrams};
use super::{TunnelId, http};
use crate::identity::tunnel_tls;
use crate::text::Safe;

/// Initial and maximum reconnect backoff: the minimum time between a tunnel's connections, which
/// doubles after each failure.
const RECONNECT_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_secs(4));

/// A TCP port at which a relay may listen.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct TunnelTarget {
    /// The host name or IP address sent to proxies and used for TLS.
    pub(crate) host: String,
    /// The address to dial without a proxy. `None` if the name did not resolve locally, though a
    /// proxy may resolve it.
    pub(crate) ip: Option<IpAddr>,
    pub(crate) port: u16,
}

impl TunnelTarget {
    pub(crate) fn at(ip: IpAddr, port: u16) -> Self {
        let ip = ip.to_canonical();
        Self { host: ip.to_string(), ip: Some(ip), port }
    }
}

impl fmt::Display for TunnelTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl TunnelSocket {
    /// Opens a tunnel. Returns its address and a task that drives the tunnel until it is no longer
    /// needed.
    ///
    /// # Errors
    /// Fails if no relay answers within the dial timeout.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        target: &TunnelTarget,
    ) -> io::Result<(SocketAddr, BoxFuture<'static, ()>)> {
        let id = TunnelId(rand::random());
        let (stream, peer) = self.connect(target, id).await?;
        let (open, target) = (self.open(id, peer), target.clone());
        let addr = open.tunnel.addr;
        let run = async move {
            tokio::select! {
                () = open.keep_connected(stream, &target, id) => {}
                () = open.until_unneeded(open.socket.limits.admission_timeout) => {}
            }
        };
        Ok((addr, run.boxed()))
    }

    /// Whether this host is reached through a proxy, which may resolve names that this machine
    /// cannot.
    pub(crate) fn has_proxy(&self, host: &str) -> bool {
        !matches!(self.proxy(host), Ok(None))
    }

    fn proxy(&self, host: &str) -> io::Result<Option<Proxy>> {
        let variable = |name: &str| std::env::var(name).ok().filter(|_| self.memory.is_none());
        Proxy::for_host(host, &variable).map_err(io::Error::other)
    }

    /// Returns a stream that is ready for datagrams, and the remote address of its TCP connection.
    fn connect<'a>(
        &'a self,
        target: &'a TunnelTarget,
        id: TunnelId,
    ) -> BoxFuture<'a, io::Result<(TlsStream, SocketAddr)>> {
        let connect = async move {
            let (stream, peer) = self.connect_tcp(target).await?;
            let name = ServerName::try_from(target.host.clone()).map_err(io::Error::other)?;
            let tls = TlsConnector::from(tunnel_tls::client().map_err(io::Error::other)?);
            let mut stream = TlsStream::new(tls.connect(name, stream).await?.into());
            match send_request(&mut stream, &http::upgrade_request(&target.to_string(), id)).await?
            {
                101 => Ok((stream, peer)),
                status => Err(io::Error::other(format!("not a relay (HTTP status {status})"))),
            }
        };
        let time = self.limits.dial_timeout;
        let late = move || io::Error::other(format!("timed out after {time:?}"));
        timeout(time, connect).map(move |done| done.unwrap_or_else(|_| Err(late()))).boxed()
    }

    async fn connect_tcp(
        &self,
        target: &TunnelTarget,
    ) -> io::Result<(Box<dyn ByteStream>, SocketAddr)> {
        let direct = async {
            let ip = target.ip.ok_or_else(|| io::Error::other("cannot resolve the host name"))?;
            let addr = SocketAddr::new(ip, target.port);
            let stream = match &self.memory {
                None => for_datagrams(TcpStream::connect(addr).await?),
                Some(network) => {
                    let own = quinn::AsyncUdpSocket::local_addr(self)?;
                    Box::new(network.connect_stream(own, addr).await?)
                }
            };
            Ok((stream, addr))
        };
        let failed = match self.proxy(&target.host) {
            Ok(None) => return direct.await,
            Ok(Some(proxy)) => match through_proxy(&proxy, target).await {
                Ok((stream, peer)) => return Ok((for_datagrams(stream), peer)),
                Err(error) => format!("proxy {}:{}: {error}", Safe(&proxy.host), proxy.port),
            },
            Err(error) => error.to_string(),
        };
        // Fall back to a direct connection, since the proxy environment variable may be meant for
        // another network.
        let direct = timeout(self.limits.dial_timeout / 2, direct).await;
        direct.ok().and_then(Result::ok).ok_or_else(|| io::Error::other(failed))
    }
}

async fn through_proxy(
    proxy: &Proxy,
    target: &TunnelTarget,
) -> io::Result<(TcpStream, SocketAddr)> {
    let mut stream = TcpStream::connect((proxy.host.as_str(), proxy.port)).await?;
    let request = http::connect_request(&target.to_string(), proxy.credentials.as_deref());
    match send_request(&mut stream, &request).await? {
        200..300 => stream.peer_addr().map(|peer| (stream, peer)),
        407 => Err(io::Error::other(
            "credentials are missing or wrong; use `http://user:password@host:port`",
        )),
        status => Err(io::Error::other(format!("unexpected HTTP status {status}"))),
    }
}

/// Sends a request, and returns the status of its response.
async fn send_request(stream: &mut dyn ByteStream, request: &str) -> io::Result<u16> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let head = http::read_head(stream).await?;
    http::status(&head).ok_or_else(|| io::Error::other("response is not HTTP"))
}

impl OpenTunnel {
    /// Reconnects, because proxies close long-lived connections. The tunnel's address is stable, so
    /// QUIC continues if reconnection is fast enough.
    async fn keep_connected(&self, first: TlsStream, target: &TunnelTarget, id: TunnelId) {
        let (mut connected, mut interval) = (Ok(first), RECONNECT_INTERVAL.0);
        loop {
            interval = match connected {
                Ok(_) => RECONNECT_INTERVAL.0,
                Err(_) => (interval * 2).min(RECONNECT_INTERVAL.1),
            };
            let next = Instant::now() + interval;
            let error = match connected {
                Ok(stream) => self.carry(stream).await,
                Err(error) => error,
            };
            tracing::debug!(
                target: "macula::transport::tunnel::dial",
                %target,
                %error,
                "TCP connection to relay closed"
            );
            if !self.tunnel.is_admitted() || cfg!(mutant = "tunnel_ends_with_its_connection") {
                return;
            }
            sleep_until(next).await;
            connected = self.socket.connect(target, id).await.map(|(stream, _)| stream);
        }
    }
}
