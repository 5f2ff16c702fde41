//! iroh: an echo on one QUIC stream, through iroh's own relay, which uses WebSocket over TLS.

use std::sync::Arc;

use bytes::Bytes;
use harness::Failure;
use iroh::dns::DnsResolver;
use iroh::endpoint::{RecvStream, SendStream, presets};
use iroh::tls::CaTlsConfig;
use iroh::{Endpoint, EndpointAddr, NetReportConfig, RelayMode, RelayUrl, Watcher};
use iroh_relay::server::{CertConfig, RelayConfig, Server, ServerConfig, TlsConfig};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use tokio::sync::{Mutex, mpsc, oneshot};

use super::Product;
use crate::network::RELAY_IP;

const ALPN: &[u8] = b"echo";

/// The length of a reply, and the channel to its caller.
type AwaitedReply = (usize, oneshot::Sender<Bytes>);

/// A client whose callers share one stream, on which replies arrive in request order.
#[derive(Debug)]
pub struct Client {
    requests: Mutex<SendStream>,
    /// At most one entry per caller.
    awaited: mpsc::UnboundedSender<AwaitedReply>,
    _endpoint: Endpoint,
}

/// The iroh candidate.
#[derive(Debug)]
pub struct Iroh;

impl Product for Iroh {
    type Relay = Server;
    type Node = Endpoint;
    type IdleNode = Endpoint;
    type Client = Client;

    /// Starts the relay. The returned contact string is its hex-encoded certificate.
    async fn relay() -> Result<(Server, String), Failure> {
        let made = rcgen::generate_simple_self_signed([RELAY_IP.to_string()])?;
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let server_config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key.into())?;
        let mut relay = RelayConfig::new((RELAY_IP, 80));
        relay.tls = Some(TlsConfig::new((RELAY_IP, 443), CertConfig::Manual { server_config }));
        let mut config = ServerConfig::default();
        config.relay = Some(relay);
        let contact = made.cert.der().iter().map(|byte| format!("{byte:02x}")).collect();
        Ok((Server::spawn(config).await?, contact))
    }

    async fn server(relay: &str) -> Result<(Endpoint, String), Failure> {
        let endpoint = endpoint(relay).await?;
        endpoint.online().await;
        // The task exits with an error when the caller disconnects.
        tokio::spawn(echo_one_stream(endpoint.clone()));
        let contact = endpoint.id().to_string();
        Ok((endpoint, contact))
    }

    async fn client(relay: &str, server: &str) -> Result<Client, Failure> {
        let endpoint = endpoint(relay).await?;
        let server = EndpointAddr::new(server.parse()?).with_relay_url(relay_url()?);
        let (requests, replies) = endpoint.connect(server, ALPN).await?.open_bi().await?;
        let (awaited, callers) = mpsc::unbounded_channel();
        // If this task fails, the pending calls fail too.
        tokio::spawn(dispatch_replies(replies, callers));
        Ok(Client { requests: Mutex::new(requests), awaited, _endpoint: endpoint })
    }

    async fn echo(client: &Client, body: Bytes) -> Result<Bytes, Failure> {
        let (caller, reply) = oneshot::channel();
        let mut requests = client.requests.lock().await;
        client.awaited.send((body.len(), caller))?;
        requests.write_chunk(body).await?;
        drop(requests);
        Ok(reply.await?)
    }

    async fn idle_node(relay: &str, _number: usize) -> Result<Endpoint, Failure> {
        endpoint(relay).await
    }

    fn is_connected(endpoint: &Endpoint) -> bool {
        endpoint.home_relay_status().get().iter().any(|relay| relay.is_connected())
    }
}

fn relay_url() -> Result<RelayUrl, Failure> {
    Ok(format!("https://{RELAY_IP}").parse()?)
}

/// An endpoint that uses only the relay with this certificate: no other relays, no address lookup
/// and no DNS servers.
async fn endpoint(certificate: &str) -> Result<Endpoint, Failure> {
    let byte = |digits| Ok(u8::from_str_radix(str::from_utf8(digits)?, 16)?);
    let bytes = certificate.as_bytes().chunks(2).map(byte).collect::<Result<Vec<_>, Failure>>()?;
    let mut checks = NetReportConfig::default();
    checks.captive_portal_check = false;
    let builder = Endpoint::builder(presets::Minimal)
        .relay_mode(RelayMode::Custom(iroh::RelayConfig::new(relay_url()?, None).into()))
        .ca_tls_config(CaTlsConfig::custom_roots([CertificateDer::from(bytes)]))
        .dns_resolver(DnsResolver::builder().disable_fallback().build())
        .net_report_config(checks)
        .alpns(vec![ALPN.to_vec()]);
    Ok(builder.bind().await?)
}

async fn echo_one_stream(endpoint: Endpoint) -> Result<(), Failure> {
    let connection = endpoint.accept().await.ok_or("the endpoint is closed")?.await?;
    let (mut replies, mut requests) = connection.accept_bi().await?;
    let mut buffer = vec![0; 64 << 10];
    while let Some(length) = requests.read(&mut buffer).await? {
        replies.write_all(&buffer[..length]).await?;
    }
    Ok(())
}

/// Dispatches each reply to its caller.
async fn dispatch_replies(
    mut replies: RecvStream,
    mut callers: mpsc::UnboundedReceiver<AwaitedReply>,
) -> Result<(), Failure> {
    while let Some((length, caller)) = callers.recv().await {
        let mut reply = vec![0; length];
        replies.read_exact(&mut reply).await?;
        // The caller may have cancelled the call.
        let _ = caller.send(reply.into());
    }
    Ok(())
}
