//! tarpc with bincode, over a Unix socket or TLS.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use harness::{Failure, tls};
use serde_json::Value;
use tarpc::context::{self, Context};
use tarpc::serde_transport::Transport;
use tarpc::server::{BaseChannel, Channel};
use tarpc::tokio_serde::formats::Bincode;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::Client;
use crate::backend::Backend;
use crate::messages::{Embeddings, File, Item, Items, Labels, Order, Series};
use crate::workloads::Call;

/// The read buffer below TLS, as large as nebula's. Without it, rustls reads 4 KiB at a time.
const READ_BUFFER: usize = 128 << 10;

#[tarpc::service]
trait Echo {
    async fn item(value: Item) -> Item;
    async fn items(value: Items) -> Items;
    async fn file(value: File) -> File;
    async fn embeddings(value: Embeddings) -> Embeddings;
    async fn series(value: Series) -> Series;
    async fn labels(value: Labels) -> Labels;
    async fn order(value: Order) -> Order;
    /// bincode cannot decode a `Value`, so it is sent as JSON.
    async fn json(text: String) -> Option<String>;
    async fn query(value: Item) -> Result<Item, String>;
    async fn raw(value: Bytes) -> Bytes;
}

impl Echo for Backend {
    async fn item(self, _: Context, value: Item) -> Item {
        self.echo(value).await
    }

    async fn items(self, _: Context, value: Items) -> Items {
        self.echo(value).await
    }

    async fn file(self, _: Context, value: File) -> File {
        self.echo(value).await
    }

    async fn embeddings(self, _: Context, value: Embeddings) -> Embeddings {
        self.echo(value).await
    }

    async fn series(self, _: Context, value: Series) -> Series {
        self.echo(value).await
    }

    async fn labels(self, _: Context, value: Labels) -> Labels {
        self.echo(value).await
    }

    async fn order(self, _: Context, value: Order) -> Order {
        self.echo(value).await
    }

    async fn json(self, _: Context, text: String) -> Option<String> {
        let value: Value = serde_json::from_str(&text).ok()?;
        serde_json::to_string(&self.echo(value).await).ok()
    }

    async fn query(self, _: Context, value: Item) -> Result<Item, String> {
        self.select(value).await
    }

    async fn raw(self, _: Context, value: Bytes) -> Bytes {
        value
    }
}

/// Runs the TLS handshake of the server or the client.
async fn encrypt(
    stream: TcpStream,
    is_server: bool,
) -> Result<TlsStream<BufReader<TcpStream>>, Failure> {
    stream.set_nodelay(true)?;
    let stream = BufReader::with_capacity(READ_BUFFER, stream);
    let mut stream = if is_server {
        TlsStream::from(TlsAcceptor::from(Arc::new(tls::server()?)).accept(stream).await?)
    } else {
        let connector = TlsConnector::from(Arc::new(tls::client()?));
        connector.connect("localhost".try_into()?, stream).await?.into()
    };
    match &mut stream {
        TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(2 * READ_BUFFER)),
        TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(2 * READ_BUFFER)),
    }
    Ok(stream)
}

async fn answer(
    stream: impl AsyncRead + AsyncWrite + 'static,
    backend: Backend,
) -> Result<(), Failure> {
    let transport = Transport::from((stream, Bincode::default()));
    let calls = BaseChannel::with_defaults(transport).execute(backend.serve());
    calls.for_each(async |call| drop(tokio::spawn(call))).await;
    Ok(())
}

/// Serves one client on the Unix socket at `path`, or else with TLS. Returns the address.
///
/// # Errors
/// The socket cannot be bound.
pub fn serve(
    path: Option<String>,
    backend: Backend,
) -> BoxFuture<'static, Result<String, Failure>> {
    Box::pin(async {
        if let Some(path) = path {
            let listener = UnixListener::bind(&path)?;
            tokio::spawn(async move { answer(listener.accept().await?.0, backend).await });
            return Ok(path);
        }
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let addr = listener.local_addr()?;
        tokio::spawn(async move {
            let stream = encrypt(listener.accept().await?.0, true).await?;
            answer(stream, backend).await
        });
        Ok(addr.to_string())
    })
}

fn client(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> EchoClient {
    let transport = Transport::from((stream, Bincode::default()));
    EchoClient::new(tarpc::client::Config::default(), transport).spawn()
}

/// Connects to the addresses that [`serve`] returned.
///
/// # Errors
/// A server is unreachable.
pub fn connect(addrs: Vec<String>) -> BoxFuture<'static, Result<Arc<dyn Client>, Failure>> {
    Box::pin(async {
        let mut servers = Vec::new();
        for addr in addrs {
            servers.push(match addr.parse::<SocketAddr>() {
                Ok(addr) => client(encrypt(TcpStream::connect(addr).await?, false).await?),
                Err(_) => client(UnixStream::connect(addr).await?),
            });
        }
        Ok(Arc::new(Tarpc(servers)) as _)
    })
}

struct Tarpc(Vec<EchoClient>);

async fn item(server: EchoClient, value: Item) -> Result<Item, Failure> {
    Ok(server.item(context::current(), value).await?)
}

impl Client for Tarpc {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Call, Failure>> {
        let (server, cx) = (&self.0[0], context::current());
        let each =
            |value: Item| self.0.iter().map(move |server| item(server.clone(), value.clone()));
        Box::pin(async move {
            Ok(match call {
                Call::Item(value) => Call::Item(server.item(cx, value).await?),
                Call::Items(value) => Call::Items(server.items(cx, value).await?),
                Call::File(value) => Call::File(server.file(cx, value).await?),
                Call::Embeddings(value) => Call::Embeddings(server.embeddings(cx, value).await?),
                Call::Series(value) => Call::Series(server.series(cx, value).await?),
                Call::Labels(value) => Call::Labels(server.labels(cx, value).await?),
                Call::Order(value) => Call::Order(server.order(cx, value).await?),
                Call::Json(value) => {
                    let text = server.json(cx, serde_json::to_string(&value)?).await?;
                    Call::Json(serde_json::from_str(&text.ok_or("invalid JSON")?)?)
                }
                Call::Query(value) => Call::Query(server.query(cx, value).await??),
                Call::All(value) => Call::All(crate::all(each(value).collect()).await?),
                Call::Quorum(value) => Call::Quorum(crate::quorum(each(value).collect()).await?),
                Call::Raw(value) => Call::Raw(server.raw(cx, value).await?),
                Call::OldItem(_) | Call::Download(_) => return Err("not supported by tarpc".into()),
            })
        })
    }

    fn supports(&self, call: &Call) -> bool {
        !matches!(call, Call::OldItem(_) | Call::Download(_))
    }
}
