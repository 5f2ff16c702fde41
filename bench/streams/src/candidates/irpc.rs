//! irpc over its fork of quinn, with server streaming. Keys and settings are those of raw quinn,
//! except for the congestion control.

use std::sync::Arc;

use bytes::Bytes;
use harness::{Failure, tls};
use irpc::channel::mpsc;
use irpc::rpc::RemoteService;
use irpc::{Client, WithChannels, rpc_requests};
use noq::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use noq::{
    ClientConfig, Endpoint, EndpointConfig, MtuDiscoveryConfig, ServerConfig, TransportConfig,
};
use serde::{Deserialize, Serialize};

use super::{Items, Peer, ReadItems, Server, WINDOW, quic};

/// Queue capacity for requests to the server, and for items to a reader in the same process.
const QUEUE: usize = 64;

/// The requests of the protocol.
#[rpc_requests(message = SourceMessage, no_spans)]
#[derive(Debug, Deserialize, Serialize)]
enum SourceProtocol {
    #[rpc(tx = mpsc::Sender<Bytes>)]
    Download(Download),
}

#[derive(Debug, Deserialize, Serialize)]
struct Download {
    size: u64,
    count: u64,
}

/// A client.
#[derive(Clone)]
pub struct Irpc(Client<SourceProtocol>);

fn endpoint() -> Result<Endpoint, Failure> {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(quic::MTU);
    let mut transport = TransportConfig::default();
    transport
        .initial_mtu(quic::MTU)
        .mtu_discovery_config(Some(discovery))
        .receive_window(WINDOW.into())
        .stream_receive_window((WINDOW / 2).into());
    let transport = Arc::new(transport);
    let mut server =
        ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls::server()?)?));
    server.transport_config(transport.clone());
    let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls::client()?)?));
    client.transport_config(transport);
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(quic::MTU)?;
    let runtime = Arc::new(noq::TokioRuntime);
    let endpoint = Endpoint::new(config, Some(server), quic::socket()?, runtime)?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

async fn send(request: Download, reader: mpsc::Sender<Bytes>) -> Result<(), Failure> {
    let Download { size, count } = request;
    let item = Items { size, count }.item()?;
    for _ in 0..count {
        reader.send(item.clone()).await?;
    }
    Ok(())
}

impl Peer for Irpc {
    type Reader = mpsc::Receiver<Bytes>;

    async fn serve() -> Result<Server, Failure> {
        let endpoint = endpoint()?;
        let addr = endpoint.local_addr()?;
        let (sender, mut requests) = tokio::sync::mpsc::channel(QUEUE);
        tokio::spawn(async move {
            while let Some(SourceMessage::Download(request)) = requests.recv().await {
                let WithChannels { inner, tx, .. } = request;
                tokio::spawn(send(inner, tx));
            }
        });
        let local = Client::<SourceProtocol>::local(sender);
        let local = local.as_local().ok_or("not a local client")?;
        let handler = SourceProtocol::remote_handler(local);
        Ok(Server::new(addr, tokio::spawn(irpc::rpc::listen(endpoint, handler))))
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        Ok(Self(Client::noq(endpoint()?, addr.parse()?)))
    }

    async fn download(&self, items: Items) -> Result<Self::Reader, Failure> {
        let request = Download { size: items.size, count: items.count };
        Ok(self.0.server_streaming(request, QUEUE).await?)
    }
}

impl ReadItems for mpsc::Receiver<Bytes> {
    async fn read(&mut self) -> Result<usize, Failure> {
        Ok(self.recv().await?.map_or(0, |item| item.len()))
    }
}
