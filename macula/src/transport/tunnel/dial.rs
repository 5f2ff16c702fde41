//! Opens a tunnel to a relay, and reconnects when its TCP connection closes.

use std::fmt;
use std::future::ready;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::backoff::Backoff;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_rustls::TlsConnector;

use super::proxy::{Proxy, ProxyUrlError};
use super::socket::{OpenTunnel, TunnelSocket};
use super::stream::{ByteStream, for_datagrams};
use super::{TunnelId, http, websocket};
use crate::identity::tunnel_tls;
use crate::transport::DialError;
use crate::util::race::{RaceOutcome, race};

/// The minimum time between a tunnel's connections, which doubles after each failure.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));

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
    pub(crate) fn from_ip(ip: IpAddr, port: u16) -> Self {
        let ip = ip.to_canonical();
        Self { host: ip.to_string(), ip: Some(ip), port }
    }
}

impl fmt::Display for TunnelTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Why a proxy could not be used.
#[derive(Clone, Debug)]
pub(crate) struct ProxyFailure {
    /// The proxy's host and port, or the variable with its invalid URL.
    pub(crate) proxy: String,
    pub(crate) reason: String,
}

#[derive(Clone, Copy)]
enum Route<'r> {
    Direct,
    /// The flag is set while the proxy itself appears to work.
    Proxy(&'r Proxy, &'r AtomicBool),
}

/// The HTTP upgrade that opens a tunnel, or reconnects it.
#[derive(Clone, Copy)]
struct Handshake {
    id: TunnelId,
    is_websocket: bool,
}

/// A stream, and the remote address of its TCP connection.
type StreamWithPeerAddr = (Box<dyn ByteStream>, SocketAddr);

/// A stream that is ready for datagrams.
struct UpgradedStream {
    stream: Box<dyn ByteStream>,
    peer: SocketAddr,
    handshake: Handshake,
}

impl TunnelSocket {
    /// Opens a tunnel. Returns its address and a task that drives the tunnel until it is no longer
    /// needed.
    ///
    /// # Errors
    /// Fails if no other node answers within the dial timeout.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        target: &TunnelTarget,
    ) -> Result<(SocketAddr, BoxFuture<'static, ()>), DialError> {
        let first =
            self.connect(target, None).await.map_err(|error| DialError::Tcp(error.to_string()))?;
        if self.peer_at(first.handshake.id.addr()).is_some() {
            return Err(DialError::OwnAddress);
        }
        let open = self.open(first.handshake.id, first.peer);
        let target = target.clone();
        let addr = open.tunnel.addr;
        let admission_timeout = self.limits.admission_timeout * self.timeout_factor.load(Relaxed);
        let run = async move {
            tokio::select! {
                () = open.keep_connected(first, &target) => {}
                () = open.until_unneeded(admission_timeout) => {}
            }
        };
        Ok((addr, run.boxed()))
    }

    /// Whether this host is reached through a proxy, which may resolve names that this machine
    /// cannot.
    pub(crate) fn has_proxy(&self, host: &str) -> bool {
        !matches!(self.proxy(host), Ok(None))
    }

    fn dial_timeout(&self) -> Duration {
        self.limits.dial_timeout * self.timeout_factor.load(Relaxed)
    }

    fn proxy(&self, host: &str) -> Result<Option<Proxy>, ProxyUrlError> {
        let variable = |name: &str| std::env::var(name).ok().filter(|_| self.memory.is_none());
        Proxy::for_host(host, &variable)
    }

    /// Connects through the proxy, if there is one, and races that against a direct connection,
    /// since the proxy variable may be meant for another network. `previous` is the handshake of
    /// the connection to replace.
    fn connect<'a>(
        &'a self,
        target: &'a TunnelTarget,
        previous: Option<Handshake>,
    ) -> BoxFuture<'a, io::Result<UpgradedStream>> {
        Box::pin(async move {
            let dial_timeout = self.dial_timeout();
            let deadline = Instant::now() + dial_timeout;
            let attempt = |route| {
                let upgraded = timeout_at(deadline, self.upgrade(target, route, previous));
                let timed_out =
                    move |_| Err(io::Error::other(format!("timed out after {dial_timeout:?}")));
                upgraded.map(move |result| result.unwrap_or_else(timed_out)).boxed()
            };
            let proxy = self.proxy(&target.host);
            let is_usable = AtomicBool::new(false);
            let (name, proxied) = match &proxy {
                Ok(None) => return attempt(Route::Direct).await,
                Ok(Some(proxy)) => (proxy.to_string(), attempt(Route::Proxy(proxy, &is_usable))),
                Err(error) => {
                    let invalid = ready(Err(io::Error::other(error.to_string())));
                    (format!("`{}`", error.variable()), invalid.boxed())
                }
            };
            let report = |reason: String| {
                self.proxy_failure.send_replace(Some(ProxyFailure { proxy: name.clone(), reason }));
            };
            match race(proxied, dial_timeout / 3, attempt(Route::Direct)).await {
                RaceOutcome::First(connected) => Ok(connected),
                RaceOutcome::Fallback(connected, error) => {
                    let error = error.map_or("no response".to_owned(), |error| error.to_string());
                    report(format!("{error}; connected to {target} without the proxy"));
                    Ok(connected)
                }
                RaceOutcome::Neither(proxied, direct) => {
                    // A working proxy also fails if the target is down, or is no relay.
                    if !is_usable.load(Relaxed) {
                        report(proxied.to_string());
                    }
                    Err(io::Error::other(format!("proxy {name}: {proxied} (direct: {direct})")))
                }
            }
        })
    }

    /// Upgrades a connection to `macula/1`, which has no overhead.
    /// Races that against a WebSocket, because many ingresses forward no other upgrade.
    async fn upgrade(
        &self,
        target: &TunnelTarget,
        route: Route<'_>,
        previous: Option<Handshake>,
    ) -> io::Result<UpgradedStream> {
        let opened = self.connect_tls(target, route).await?;
        if let Some(handshake) = previous {
            return handshake.perform(opened, target).await;
        }
        // The ids differ, so that the slower connection cannot replace the faster one.
        let [native, websocket] = [false, true]
            .map(|is_websocket| Handshake { id: TunnelId(rand::random()), is_websocket });
        let fallback =
            async { websocket.perform(self.connect_tls(target, route).await?, target).await };
        match race(native.perform(opened, target), self.dial_timeout() / 3, fallback).await {
            RaceOutcome::First(connected) | RaceOutcome::Fallback(connected, _) => Ok(connected),
            RaceOutcome::Neither(_, error) => Err(error),
        }
    }

    async fn connect_tls(
        &self,
        target: &TunnelTarget,
        route: Route<'_>,
    ) -> io::Result<StreamWithPeerAddr> {
        let (stream, peer) = match route {
            Route::Direct => self.connect_directly(target).await?,
            Route::Proxy(proxy, is_usable) => through_proxy(proxy, target, is_usable).await?,
        };
        let name = ServerName::try_from(target.host.clone()).map_err(io::Error::other)?;
        let tls = TlsConnector::from(tunnel_tls::client().map_err(io::Error::other)?);
        Ok((Box::new(tls.connect(name, stream).await?), peer))
    }

    async fn connect_directly(&self, target: &TunnelTarget) -> io::Result<StreamWithPeerAddr> {
        let ip = target.ip.ok_or_else(|| io::Error::other("cannot resolve the host name"))?;
        let addr = SocketAddr::new(ip, target.port);
        let stream: Box<dyn ByteStream> = match &self.memory {
            #[cfg(feature = "testing")]
            Some(network) => {
                let local_addr = quinn::AsyncUdpSocket::local_addr(self)?;
                Box::new(network.connect_stream(local_addr, addr).await?)
            }
            _ => for_datagrams(TcpStream::connect(addr).await?),
        };
        Ok((stream, addr))
    }
}

impl Handshake {
    async fn perform(
        self,
        (mut stream, peer): StreamWithPeerAddr,
        target: &TunnelTarget,
    ) -> io::Result<UpgradedStream> {
        let authority = target.to_string();
        if self.is_websocket {
            stream = websocket::connect(stream, &authority, self.id).await?;
        } else {
            let request = http::upgrade_request(&authority, self.id);
            match send_request(&mut stream, &request).await? {
                101 => {}
                status => return Err(http::upgrade_error(status)),
            }
        }
        Ok(UpgradedStream { stream, peer, handshake: self })
    }
}

async fn through_proxy(
    proxy: &Proxy,
    target: &TunnelTarget,
    is_usable: &AtomicBool,
) -> io::Result<StreamWithPeerAddr> {
    let mut stream = TcpStream::connect((proxy.host.as_str(), proxy.port)).await?;
    // A proxy responds only once it has connected to the target, so a delay is not its fault.
    is_usable.store(true, Relaxed);
    let request = http::connect_request(&target.to_string(), proxy.credentials.as_deref());
    let status = send_request(&mut stream, &request).await;
    is_usable.store(status.as_ref().is_ok_and(|status| *status != 407), Relaxed);
    match status? {
        200..300 => stream.peer_addr().map(|peer| (for_datagrams(stream), peer)),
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
    async fn keep_connected(&self, first: UpgradedStream, target: &TunnelTarget) {
        let handshake = first.handshake;
        let mut connected = Ok(first);
        let mut backoff = RECONNECT_BACKOFF;
        loop {
            if connected.is_ok() {
                backoff.reset();
            }
            let reconnect_at = Instant::now() + backoff.next_delay();
            let error = match connected {
                Ok(connected) => self.forward_datagrams(connected.stream).await,
                Err(error) => error,
            };
            tracing::debug!(
                target: "macula::transport::tunnel::dial",
                %target,
                %error,
                "TCP connection to relay closed"
            );
            if !self.tunnel.is_admitted() {
                return;
            }
            sleep_until(reconnect_at).await;
            connected = self.socket.connect(target, Some(handshake)).await;
        }
    }
}
