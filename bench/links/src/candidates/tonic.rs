//! gRPC with tonic, with or without TLS. The flow-control windows match nebula's, because the
//! defaults suit messages of a few KiB.

use std::net::IpAddr;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use harness::Failure;
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{
    Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig,
};
use tonic::{Request, Response, Status};

use self::generated::echoer_client::EchoerClient;
use self::generated::echoer_server::{Echoer, EchoerServer};
use super::Peer;
use crate::load::{Load, Sample};

const MAX_MESSAGE: usize = 32 << 20;
const WINDOW: u32 = 24 << 20;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Body {
    #[prost(bytes = "bytes", tag = "1")]
    pub payload: Bytes,
}

#[allow(clippy::all)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/links.Echoer.rs"));
}

struct Parrot;

#[tonic::async_trait]
impl Echoer for Parrot {
    type RepeatStream = stream::Repeat<Result<Body, Status>>;

    async fn echo(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn repeat(&self, request: Request<Body>) -> Result<Response<Self::RepeatStream>, Status> {
        Ok(Response::new(stream::repeat(Ok(request.into_inner()))))
    }
}

#[derive(Clone)]
pub struct Tonic(EchoerClient<Channel>);

impl Peer for Tonic {
    /// With TLS, the lines of the server's certificate follow its URL.
    async fn serve(id: &str, ip: IpAddr) -> Result<String, Failure> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let (addr, mut server) = (listener.local_addr()?, Server::builder());
        let mut contact = format!("http://{addr}");
        if id == "tonic-tls" {
            let own = rcgen::generate_simple_self_signed([ip.to_string()])?;
            let identity = Identity::from_pem(own.cert.pem(), own.signing_key.serialize_pem());
            server = server.tls_config(ServerTlsConfig::new().identity(identity))?;
            contact = format!("https://{addr},{}", own.cert.pem().replace('\n', ","));
        }
        let serving = server
            .initial_stream_window_size(WINDOW / 2)
            .initial_connection_window_size(WINDOW)
            .add_service(EchoerServer::new(Parrot).max_decoding_message_size(MAX_MESSAGE))
            .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
        tokio::spawn(serving);
        Ok(contact)
    }

    async fn connect(_: &str, contact: &str) -> Result<Self, Failure> {
        let (url, pem) = contact.split_once(',').unwrap_or((contact, ""));
        let mut endpoint = Endpoint::from_shared(url.to_owned())?
            .initial_stream_window_size(WINDOW / 2)
            .initial_connection_window_size(WINDOW)
            .tcp_nodelay(true);
        if !pem.is_empty() {
            let certificate = Certificate::from_pem(pem.replace(',', "\n"));
            endpoint = endpoint.tls_config(ClientTlsConfig::new().ca_certificate(certificate))?;
        }
        Ok(Self(
            EchoerClient::new(endpoint.connect().await?).max_decoding_message_size(MAX_MESSAGE),
        ))
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        Ok(self.0.clone().echo(Body { payload }).await?.into_inner().payload)
    }

    async fn run(mut self, load: Load) -> Result<Sample, Failure> {
        if load.callers > 0 {
            return load.call(self).await;
        }
        let items = self.0.repeat(Body { payload: load.payload.clone() }).await?.into_inner();
        load.download(items.map_ok(|body| body.payload)).await
    }
}
