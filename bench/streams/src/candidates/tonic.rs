//! gRPC with tonic, using server streaming. The flow-control windows match nebula's, because the
//! defaults suit messages of a few KiB.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{Repeat, Take, repeat};
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{
    Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server as HttpServer,
    ServerTlsConfig,
};
use tonic::{Response, Status, Streaming};

use super::{Items, Peer, ReadItems, Server, WINDOW};
use generated::source_client::SourceClient;
use generated::source_server::{Source, SourceServer};
use harness::Failure;

const HOST: &str = "localhost";
/// The first and the last line of a PEM certificate.
const FIRST_LINE: &str = "-----BEGIN CERTIFICATE-----";
const LAST_LINE: &str = "-----END CERTIFICATE-----";

/// The items that a client requests.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    /// The size of an item.
    #[prost(uint64, tag = "1")]
    pub size: u64,
    /// The number of items.
    #[prost(uint64, tag = "2")]
    pub count: u64,
}

/// An item.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Item {
    /// The item's bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub payload: Bytes,
}

#[allow(missing_docs, clippy::all)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/streams.Source.rs"));
}

struct Memory;

#[tonic::async_trait]
impl Source for Memory {
    type DownloadStream = Take<Repeat<Result<Item, Status>>>;

    async fn download(
        &self,
        request: tonic::Request<Request>,
    ) -> Result<Response<Self::DownloadStream>, Status> {
        let Request { size, count } = request.into_inner();
        let invalid = |error: Failure| Status::invalid_argument(error.to_string());
        let payload = Items { size, count }.item().map_err(invalid)?;
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        Ok(Response::new(repeat(Ok(Item { payload })).take(count)))
    }
}

/// A client, with or without TLS.
#[derive(Clone)]
pub struct Tonic<const TLS: bool>(SourceClient<Channel>);

impl<const TLS: bool> Peer for Tonic<TLS> {
    type Reader = Streaming<Item>;

    async fn serve() -> Result<Server, Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut addr = listener.local_addr()?.to_string();
        let mut server = HttpServer::builder()
            .initial_stream_window_size(WINDOW / 2)
            .initial_connection_window_size(WINDOW);
        if TLS {
            let key = rcgen::generate_simple_self_signed([HOST.to_owned()])?;
            let (certificate, private) = (key.cert.pem(), key.signing_key.serialize_pem());
            let identity = Identity::from_pem(&certificate, private);
            server = server.tls_config(ServerTlsConfig::new().identity(identity))?;
            // Appends the certificate to the address, so that the client receives both on one line.
            let lines = certificate.lines().filter(|line| !line.starts_with('-'));
            addr = lines.fold(addr + ",", |addr, line| addr + line);
        }
        let serving = server
            .add_service(SourceServer::new(Memory))
            .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
        Ok(Server::new(addr, tokio::spawn(serving)))
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        let endpoint = match addr.split_once(',') {
            None => Endpoint::from_shared(format!("http://{addr}"))?,
            Some((addr, certificate)) => {
                let text = format!("{FIRST_LINE}\n{certificate}\n{LAST_LINE}\n");
                let trusted = Certificate::from_pem(text);
                let tls = ClientTlsConfig::new().ca_certificate(trusted).domain_name(HOST);
                Endpoint::from_shared(format!("https://{addr}"))?.tls_config(tls)?
            }
        };
        let endpoint = endpoint
            .initial_stream_window_size(WINDOW / 2)
            .initial_connection_window_size(WINDOW)
            .tcp_nodelay(true);
        Ok(Self(SourceClient::new(endpoint.connect().await?)))
    }

    async fn download(&self, items: Items) -> Result<Self::Reader, Failure> {
        // A client is cloned for each call, as its documentation recommends.
        let request = Request { size: items.size, count: items.count };
        Ok(self.0.clone().download(request).await?.into_inner())
    }
}

impl ReadItems for Streaming<Item> {
    async fn read(&mut self) -> Result<usize, Failure> {
        Ok(self.message().await?.map_or(0, |item| item.payload.len()))
    }
}
