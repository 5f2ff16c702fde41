//! The workloads with nebula's defaults.

use std::convert::Infallible;
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use harness::Failure;
use macula::Transport;
use macula::identity::NodeId;
use nebula::prelude::*;
use nebula::{NodeBuilder, Selector};
use peers::Client;
use peers::backend::Backend;
use peers::messages::{Embeddings, File, Item, Items, Labels, Order, Series, Work};
use peers::workloads::{BURST_CASTS, Call, LONG_STREAM_ITEMS, STREAM_ITEMS, majority_of};
use serde_json::Value;

const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The tag of the first server.
const FIRST_SERVER: &str = "first";

/// Served by the first server.
#[service(global)]
trait Echo {
    #[api]
    async fn item(&self, value: Item) -> Item;
    #[api]
    async fn items(&self, value: Items) -> Items;
    #[api]
    async fn file(&self, value: File) -> File;
    #[api]
    async fn embeddings(&self, value: Embeddings) -> Embeddings;
    #[api]
    async fn series(&self, value: Series) -> Series;
    #[api]
    async fn labels(&self, value: Labels) -> Labels;
    #[api]
    async fn order(&self, value: Order) -> Order;
    #[api]
    async fn json(&self, value: Value) -> Value;
    #[api]
    async fn query(&self, value: Item) -> Result<Item, String>;
    #[api]
    async fn work(&self, value: Work) -> Work;
    #[api]
    async fn raw(&self, value: Bytes) -> Bytes;
    #[api]
    async fn download(&self, value: Bytes) -> impl Stream<Item = Bytes>;
    #[api]
    async fn produce(&self, value: Item) -> impl Stream<Item = Item>;
    #[api]
    async fn consume(&self, values: Incoming<Item>) -> Option<Item>;
    #[api]
    async fn record(&self, value: Bytes);
    #[api]
    async fn record_ready(&self, value: Bytes);
    #[api]
    async fn await_burst(&self);
}

/// The contract as an older caller has it.
mod old {
    use nebula::prelude::*;
    use peers::messages::OldItem as Item;

    #[service(global)]
    pub trait Echo {
        #[api]
        async fn item(&self, value: Item) -> Item;
    }
}

/// Served by all servers.
#[service(global)]
trait Replica {
    #[api]
    async fn item(&self, value: Item) -> Item;
}

impl Echo for Backend {
    async fn item(&self, value: Item) -> Item {
        self.echo(value).await
    }

    async fn items(&self, value: Items) -> Items {
        self.echo(value).await
    }

    async fn file(&self, value: File) -> File {
        self.echo(value).await
    }

    async fn embeddings(&self, value: Embeddings) -> Embeddings {
        self.echo(value).await
    }

    async fn series(&self, value: Series) -> Series {
        self.echo(value).await
    }

    async fn labels(&self, value: Labels) -> Labels {
        self.echo(value).await
    }

    async fn order(&self, value: Order) -> Order {
        self.echo(value).await
    }

    async fn json(&self, value: Value) -> Value {
        self.echo(value).await
    }

    async fn query(&self, value: Item) -> Result<Item, String> {
        self.select(value).await
    }

    async fn work(&self, value: Work) -> Work {
        Backend::work(self, value).await
    }

    async fn raw(&self, value: Bytes) -> Bytes {
        value
    }

    async fn download(&self, value: Bytes) -> impl Stream<Item = Bytes> {
        stream::iter(repeat_n(value, STREAM_ITEMS))
    }

    async fn produce(&self, value: Item) -> impl Stream<Item = Item> {
        stream::iter(repeat_n(value, LONG_STREAM_ITEMS))
    }

    async fn consume(&self, values: Incoming<Item>) -> Option<Item> {
        peers::last_item(values.map(Ok::<Item, Infallible>), LONG_STREAM_ITEMS).await.ok()
    }

    async fn record(&self, value: Bytes) {
        self.echo(value).await;
        self.count_cast();
    }

    async fn record_ready(&self, _value: Bytes) {
        self.count_cast();
    }

    async fn await_burst(&self) {
        self.burst_handled().await;
    }
}

impl Replica for Backend {
    async fn item(&self, value: Item) -> Item {
        self.echo(value).await
    }
}

/// A node on loopback whose calls use this transport.
pub fn node(name: &str, transport: Transport) -> NodeBuilder {
    let node = Node::builder(name).cookie("for measurements on loopback only");
    let node = node.listen(([127, 0, 0, 1], 0).into()).local_discovery(false).seeds_from_env(false);
    node.tcp_links(transport == Transport::Tcp).unix_links(transport == Transport::Unix)
}

/// Starts a server. All but the first have a seed.
pub async fn serve(
    node: NodeBuilder,
    seed: Option<String>,
    backend: Backend,
) -> Result<Node, Failure> {
    let node = match seed {
        Some(seed) => node.seed(seed),
        None => node.tag(FIRST_SERVER).serve_as::<EchoClient>(backend.clone()),
    };
    Ok(node.serve_as::<ReplicaClient>(backend).start().await?)
}

/// Starts a client, and waits until it has discovered all servers.
pub async fn connect(
    node: NodeBuilder,
    transport: Transport,
    servers: usize,
) -> Result<Arc<dyn Client>, Failure> {
    let node = node.start().await?;
    let replicas = ReplicaClient::new(&node);
    let discovered = async {
        while replicas.item(Item::default()).available_nodes().len() < servers {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DISCOVERY_TIMEOUT, discovered).await?;
    let (server, old) = (EchoClient::new(&node), old::EchoClient::new(&node));
    let first = server.item(Item::default()).available_nodes().first().ok_or("no server")?.id;
    let selector = tag(FIRST_SERVER);
    Ok(Arc::new(Nebula { server, old, replicas, selector, first, node, transport, servers }))
}

struct Nebula {
    server: EchoClient,
    old: old::EchoClient,
    replicas: ReplicaClient,
    /// Both choose the first server.
    selector: Selector,
    first: NodeId,
    node: Node,
    transport: Transport,
    servers: usize,
}

impl Client for Nebula {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Call, Failure>> {
        let Self { server, old, replicas, .. } = self;
        Box::pin(async move {
            Ok(match call {
                Call::Item(value) => Call::Item(server.item(value).await?),
                Call::Selected(value) => {
                    Call::Selected(replicas.item(value).on(self.selector.clone()).await?)
                }
                Call::Addressed(value) => {
                    Call::Addressed(replicas.item(value).to(self.first).await?)
                }
                Call::Items(value) => Call::Items(server.items(value).await?),
                Call::File(value) => Call::File(server.file(value).await?),
                Call::Embeddings(value) => Call::Embeddings(server.embeddings(value).await?),
                Call::Series(value) => Call::Series(server.series(value).await?),
                Call::Labels(value) => Call::Labels(server.labels(value).await?),
                Call::Order(value) => Call::Order(server.order(value).await?),
                Call::Json(value) => Call::Json(server.json(value).await?),
                Call::OldItem(value) => Call::OldItem(old.item(value).await?),
                Call::Query(value) => {
                    Call::Query(server.query(value).await.map_err(|error| error.to_string())?)
                }
                Call::All(value) => {
                    let replies = replicas.item(value).all().await?;
                    let last =
                        replies.into_iter().flat_map(|entry| entry.result).nth(self.servers - 1);
                    Call::All(last.ok_or("a reply is missing")?)
                }
                Call::Quorum(value) => {
                    let votes =
                        replicas.item(value).quorum(at_least(majority_of(self.servers))).await?;
                    Call::Quorum(votes.into_iter().next().ok_or("no vote")?.result?)
                }
                Call::Work(value) => Call::Work(server.work(value).await?),
                Call::Raw(value) => Call::Raw(server.raw(value).await?),
                Call::Download(value) => {
                    let items = server.download(value).await?;
                    Call::Download(peers::last_item(items, STREAM_ITEMS).await?)
                }
                Call::Produce(value) => {
                    let items = server.produce(value).await?;
                    Call::Produce(peers::last_item(items, LONG_STREAM_ITEMS).await?)
                }
                Call::Consume(value) => {
                    let items = stream::iter(repeat_n(value, LONG_STREAM_ITEMS));
                    Call::Consume(server.consume(items).await?.ok_or("wrong number of items")?)
                }
                Call::Casts(value) => {
                    for _ in 0..BURST_CASTS {
                        server.record(value.clone()).cast().await?;
                    }
                    server.await_burst().await?;
                    Call::Casts(value)
                }
                Call::ReadyCasts(value) => {
                    for _ in 0..BURST_CASTS {
                        server.record_ready(value.clone()).cast().await?;
                    }
                    server.await_burst().await?;
                    Call::ReadyCasts(value)
                }
            })
        })
    }

    fn is_on_transport(&self, call: &Call) -> bool {
        let nodes = match call {
            Call::All(_) | Call::Quorum(_) => self.replicas.item(Item::default()).available_nodes(),
            _ => self.server.item(Item::default()).available_nodes(),
        };
        nodes.iter().all(|node| self.node.mesh().transport(&node.id) == Some(self.transport))
    }
}
