//! Raw quinn, the baseline. Each stream of items is an unframed unidirectional stream, so the
//! reader gets whatever bytes have arrived instead of single items.
//!
//! The client starts each stream with the size and count of the items that it requests. If the
//! count is zero, the client's own items follow, and the server replies with their total size in
//! bytes.

use std::sync::Arc;

use bytes::BytesMut;
use harness::{Failure, tls};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, MtuDiscoveryConfig, RecvStream, SendStream,
    ServerConfig, TransportConfig,
};

use super::congestion::BoundedCubicFactory;
use super::{Items, Peer, ReadItems, Server, WINDOW, quic};

/// The size in bytes of the chunks that are written.
const CHUNK: usize = 64 << 10;
/// The size of a request, and of each of its numbers.
const REQUEST: usize = 2 * NUMBER;
const NUMBER: usize = size_of::<u64>();

/// A client.
#[derive(Clone)]
pub struct Quinn {
    connection: Connection,
    _endpoint: Endpoint,
}

fn endpoint() -> Result<Endpoint, Failure> {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(quic::MTU);
    let mut transport = TransportConfig::default();
    transport
        .initial_mtu(quic::MTU)
        .mtu_discovery_config(Some(discovery))
        .congestion_controller_factory(Arc::new(BoundedCubicFactory::default()))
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
    let runtime = Arc::new(quinn::TokioRuntime);
    let mut endpoint = Endpoint::new(config, Some(server), quic::socket()?, runtime)?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

/// Handles one stream from the client.
async fn answer(connection: Connection, mut request: RecvStream) -> Result<(), Failure> {
    let (size, count) = (read_number(&mut request).await?, read_number(&mut request).await?);
    let mut answer = connection.open_uni().await?;
    if count > 0 {
        return write(&mut answer, Items { size, count }).await;
    }
    let mut received = 0;
    while let Some(chunk) = request.read_chunk(usize::MAX, true).await? {
        received += chunk.bytes.len() as u64;
    }
    answer.write_all(&received.to_be_bytes()).await?;
    Ok(answer.finish()?)
}

async fn read_number(stream: &mut RecvStream) -> Result<u64, Failure> {
    let mut number = [0; NUMBER];
    stream.read_exact(&mut number).await?;
    Ok(u64::from_be_bytes(number))
}

/// Writes items. Small items are coalesced into large chunks, because quinn is slow with many small
/// chunks.
async fn write(stream: &mut SendStream, items: Items) -> Result<(), Failure> {
    let (item, mut chunk) = (items.item()?, BytesMut::new());
    for _ in 0..items.count {
        if item.len() >= CHUNK {
            stream.write_chunk(item.clone()).await?;
            continue;
        }
        if chunk.len() + item.len() > CHUNK {
            stream.write_chunk(chunk.split().freeze()).await?;
        }
        if chunk.is_empty() {
            chunk.reserve(CHUNK);
        }
        chunk.extend_from_slice(&item);
    }
    stream.write_chunk(chunk.freeze()).await?;
    Ok(stream.finish()?)
}

impl Quinn {
    async fn request(&self, size: u64, count: u64) -> Result<SendStream, Failure> {
        let mut request = self.connection.open_uni().await?;
        let mut numbers = [0; REQUEST];
        numbers[..NUMBER].copy_from_slice(&size.to_be_bytes());
        numbers[NUMBER..].copy_from_slice(&count.to_be_bytes());
        request.write_all(&numbers).await?;
        Ok(request)
    }
}

impl Peer for Quinn {
    type Reader = RecvStream;

    async fn serve() -> Result<Server, Failure> {
        let endpoint = endpoint()?;
        let addr = endpoint.local_addr()?;
        let accepting = tokio::spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                tokio::spawn(async move {
                    let connection = incoming.await?;
                    while let Ok(request) = connection.accept_uni().await {
                        tokio::spawn(answer(connection.clone(), request));
                    }
                    Ok::<_, Failure>(())
                });
            }
        });
        Ok(Server::new(addr, accepting))
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        let endpoint = endpoint()?;
        let connection = endpoint.connect(addr.parse()?, "localhost")?.await?;
        Ok(Self { connection, _endpoint: endpoint })
    }

    async fn download(&self, items: Items) -> Result<RecvStream, Failure> {
        self.request(items.size, items.count).await?.finish()?;
        Ok(self.connection.accept_uni().await?)
    }

    async fn upload(&self, items: Items) -> Result<u64, Failure> {
        write(&mut self.request(0, 0).await?, items).await?;
        read_number(&mut self.connection.accept_uni().await?).await
    }
}

impl ReadItems for RecvStream {
    async fn read(&mut self) -> Result<usize, Failure> {
        let chunk = self.read_chunk(usize::MAX, true).await?;
        Ok(chunk.map_or(0, |chunk| chunk.bytes.len()))
    }
}
