//! tarpc with bincode, over a Unix socket or TLS.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use harness::Failure;
use serde_json::Value;
use tarpc::context::{self, Context};
use tarpc::serde_transport::Transport;
use tarpc::server::{BaseChannel, Channel};
use tarpc::tokio_serde::formats::Bincode;

use crate::Client;
use crate::backend::Backend;
use crate::messages::{Embeddings, File, Item, Items, Labels, Order, Series};
use crate::socket::{self, Listen, Socket};
use crate::workloads::Call;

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

async fn answer(stream: Socket, backend: Backend) -> Result<(), Failure> {
    let transport = Transport::from((stream, Bincode::default()));
    let calls = BaseChannel::with_defaults(transport).execute(backend.serve());
    calls.for_each(async |call| drop(tokio::spawn(call))).await;
    Ok(())
}

/// Serves one client, and returns the address.
///
/// # Errors
/// The socket cannot be bound.
pub fn serve(listen: Listen, backend: Backend) -> BoxFuture<'static, Result<String, Failure>> {
    Box::pin(socket::serve(listen, |socket| answer(socket, backend)))
}

fn client(stream: Socket) -> EchoClient {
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
            servers.push(client(socket::connect(&addr).await?));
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
                Call::Selected(value) => Call::Selected(server.item(cx, value).await?),
                Call::Addressed(value) => Call::Addressed(server.item(cx, value).await?),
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
                _ => return Err("not supported by tarpc".into()),
            })
        })
    }

    fn supports(&self, call: &Call) -> bool {
        let is_stream = matches!(call, Call::Download(_) | Call::Produce(_) | Call::Consume(_));
        !is_stream && !call.is_burst() && !matches!(call, Call::OldItem(_) | Call::Work(_))
    }
}
