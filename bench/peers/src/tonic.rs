//! tonic with prost, over a Unix socket or TLS. The flow-control windows match nebula's, because
//! the defaults suit messages of a few KiB.

use std::iter::{RepeatN, repeat_n};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream;
use harness::Failure;
use serde_json::Value;
use tokio::net::UnixListener;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{
    Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig,
};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use self::generated::echo_client::EchoClient;
use self::generated::echo_server::{Echo, EchoServer};
use crate::Client;
use crate::backend::Backend;
use crate::messages::{Embeddings, File, Item, Items, Labels, OldItem, Order, Raw, Series};
use crate::socket::Listen;
use crate::workloads::{Call, LONG_STREAM_ITEMS, STREAM_ITEMS};

const MAX_MESSAGE: usize = 32 << 20;
const WINDOW: u32 = 24 << 20;

#[allow(clippy::all)]
pub mod generated {
    include!(concat!(env!("OUT_DIR"), "/bench.Echo.rs"));
    include!(concat!(env!("OUT_DIR"), "/bench.Worker.rs"));
}

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Echo for Backend {
    type DownloadStream = stream::Iter<RepeatN<Result<Raw, Status>>>;
    type ProduceStream = stream::Iter<RepeatN<Result<Item, Status>>>;

    async fn item(&self, request: Request<Item>) -> Reply<Item> {
        Ok(self.echo(request.into_inner()).await.into())
    }

    async fn items(&self, request: Request<Items>) -> Reply<Items> {
        Ok(self.echo(request.into_inner()).await.into())
    }

    async fn file(&self, request: Request<File>) -> Reply<File> {
        Ok(self.echo(request.into_inner()).await.into())
    }

    async fn embeddings(&self, request: Request<Embeddings>) -> Reply<Embeddings> {
        Ok(self.echo(request.into_inner()).await.into())
    }

    async fn series(&self, request: Request<Series>) -> Reply<Series> {
        Ok(self.echo(request.into_inner()).await.into())
    }

    async fn labels(&self, request: Request<Labels>) -> Reply<Labels> {
        Ok(self.echo(request.into_inner()).await.into())
    }

    async fn order(&self, request: Request<Order>) -> Reply<Order> {
        Ok(self.echo(request.into_inner()).await.into())
    }

    async fn json(&self, request: Request<Raw>) -> Reply<Raw> {
        let invalid = |error: serde_json::Error| Status::invalid_argument(error.to_string());
        let value: Value = serde_json::from_slice(&request.get_ref().bytes).map_err(invalid)?;
        let text = serde_json::to_vec(&self.echo(value).await).map_err(invalid)?;
        Ok(Raw { bytes: text.into() }.into())
    }

    async fn query(&self, request: Request<Item>) -> Reply<Item> {
        Ok(self.select(request.into_inner()).await.map_err(Status::internal)?.into())
    }

    async fn raw(&self, request: Request<Raw>) -> Reply<Raw> {
        Ok(request.into_inner().into())
    }

    async fn download(&self, request: Request<Raw>) -> Reply<Self::DownloadStream> {
        Ok(stream::iter(repeat_n(Ok(request.into_inner()), STREAM_ITEMS)).into())
    }

    async fn produce(&self, request: Request<Item>) -> Reply<Self::ProduceStream> {
        Ok(stream::iter(repeat_n(Ok(request.into_inner()), LONG_STREAM_ITEMS)).into())
    }

    async fn consume(&self, request: Request<Streaming<Item>>) -> Reply<Item> {
        let last = crate::last_item(request.into_inner(), LONG_STREAM_ITEMS).await;
        Ok(last.map_err(Status::from_error)?.into())
    }
}

/// Serves, and returns the URL, followed by the lines of the certificate.
///
/// # Errors
/// The socket cannot be bound.
pub fn serve(listen: Listen, backend: Backend) -> Result<String, Failure> {
    let service = EchoServer::new(backend).max_decoding_message_size(MAX_MESSAGE);
    let mut server = Server::builder()
        .initial_stream_window_size(WINDOW / 2)
        .initial_connection_window_size(WINDOW);
    let ip = match listen {
        Listen::Tls(ip) => ip,
        Listen::Unix(path) => {
            let listener = UnixListener::bind(&path)?;
            let incoming = stream::poll_fn(move |cx| {
                listener.poll_accept(cx).map_ok(|(stream, _)| stream).map(Some)
            });
            tokio::spawn(server.add_service(service).serve_with_incoming(incoming));
            return Ok(format!("unix://{path}"));
        }
    };
    let incoming = TcpIncoming::bind((ip, 0).into())?.with_nodelay(Some(true));
    let addr = incoming.local_addr()?;
    let own = rcgen::generate_simple_self_signed([addr.ip().to_string()])?;
    let identity = Identity::from_pem(own.cert.pem(), own.signing_key.serialize_pem());
    server = server.tls_config(ServerTlsConfig::new().identity(identity))?;
    tokio::spawn(server.add_service(service).serve_with_incoming(incoming));
    Ok(format!("https://{addr},{}", own.cert.pem().replace('\n', ",")))
}

/// Connects to the addresses that [`serve`] returned.
///
/// # Errors
/// A server is unreachable.
pub fn connect(addrs: Vec<String>) -> BoxFuture<'static, Result<Arc<dyn Client>, Failure>> {
    Box::pin(async {
        let mut servers = Vec::new();
        for addr in addrs {
            let (url, pem) = addr.split_once(',').unwrap_or((&addr, ""));
            let mut endpoint = Endpoint::from_shared(url.to_owned())?
                .initial_stream_window_size(WINDOW / 2)
                .initial_connection_window_size(WINDOW)
                .tcp_nodelay(true);
            if !pem.is_empty() {
                let certificate = Certificate::from_pem(pem.replace(',', "\n"));
                endpoint =
                    endpoint.tls_config(ClientTlsConfig::new().ca_certificate(certificate))?;
            }
            servers.push(endpoint.connect().await?);
        }
        Ok(Arc::new(Tonic(servers)) as _)
    })
}

struct Tonic(Vec<Channel>);

async fn item(server: Channel, value: Item) -> Result<Item, Failure> {
    Ok(EchoClient::new(server).item(value).await?.into_inner())
}

/// What a client that was generated for the older message does.
async fn old_item(server: Channel, value: OldItem) -> Result<OldItem, Failure> {
    let mut server = Grpc::new(server);
    server.ready().await?;
    let path = PathAndQuery::from_static("/bench.Echo/Item");
    Ok(server.unary(Request::new(value), path, ProstCodec::default()).await?.into_inner())
}

impl Client for Tonic {
    fn supports(&self, call: &Call) -> bool {
        !call.is_burst() && !matches!(call, Call::Work(_))
    }

    fn call(&self, call: Call) -> BoxFuture<'_, Result<Call, Failure>> {
        let mut server = EchoClient::new(self.0[0].clone()).max_decoding_message_size(MAX_MESSAGE);
        let each =
            |value: Item| self.0.iter().map(move |server| item(server.clone(), value.clone()));
        Box::pin(async move {
            Ok(match call {
                Call::Item(value) => Call::Item(server.item(value).await?.into_inner()),
                Call::Selected(value) => Call::Selected(server.item(value).await?.into_inner()),
                Call::Addressed(value) => Call::Addressed(server.item(value).await?.into_inner()),
                Call::Items(value) => Call::Items(server.items(value).await?.into_inner()),
                Call::File(value) => Call::File(server.file(value).await?.into_inner()),
                Call::Embeddings(value) => {
                    Call::Embeddings(server.embeddings(value).await?.into_inner())
                }
                Call::Series(value) => Call::Series(server.series(value).await?.into_inner()),
                Call::Labels(value) => Call::Labels(server.labels(value).await?.into_inner()),
                Call::Order(value) => Call::Order(server.order(value).await?.into_inner()),
                Call::Json(value) => {
                    let reply =
                        server.json(Raw { bytes: serde_json::to_vec(&value)?.into() }).await?;
                    Call::Json(serde_json::from_slice(&reply.get_ref().bytes)?)
                }
                Call::OldItem(value) => Call::OldItem(old_item(self.0[0].clone(), value).await?),
                Call::Query(value) => Call::Query(server.query(value).await?.into_inner()),
                Call::All(value) => Call::All(crate::all(each(value).collect()).await?),
                Call::Quorum(value) => Call::Quorum(crate::quorum(each(value).collect()).await?),
                Call::Raw(bytes) => Call::Raw(server.raw(Raw { bytes }).await?.into_inner().bytes),
                Call::Download(bytes) => {
                    let items = server.download(Raw { bytes }).await?.into_inner();
                    Call::Download(crate::last_item(items, STREAM_ITEMS).await?.bytes)
                }
                Call::Produce(value) => {
                    let items = server.produce(value).await?.into_inner();
                    Call::Produce(crate::last_item(items, LONG_STREAM_ITEMS).await?)
                }
                Call::Consume(value) => {
                    let items = stream::iter(repeat_n(value, LONG_STREAM_ITEMS));
                    Call::Consume(server.consume(items).await?.into_inner())
                }
                Call::Casts(_) | Call::ReadyCasts(_) | Call::Work(_) => {
                    return Err("not measured with tonic".into());
                }
            })
        })
    }
}
