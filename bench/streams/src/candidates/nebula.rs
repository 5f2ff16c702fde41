//! nebula: methods that return and take streams.

use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use harness::Failure;
use nebula::prelude::*;
use nebula::stream;

use super::{Items, Peer, ReadItems, Server};

/// The service.
#[service(global)]
pub trait Source {
    /// Sends items of this size.
    #[api]
    async fn download(&self, size: u64, count: u64) -> impl Stream<Item = Bytes>;
    /// Returns the number of bytes received.
    #[api]
    async fn upload(&self, items: Incoming<Bytes>) -> u64;
    /// Returns its argument.
    #[api(idempotent)]
    async fn echo(&self, payload: Bytes) -> Bytes;
}

struct Memory;

fn repeat(items: Items) -> impl Stream<Item = Bytes> {
    let item = items.item().unwrap_or_default();
    stream::iter((0..items.count).map(move |_| item.clone()))
}

impl Source for Memory {
    async fn download(&self, size: u64, count: u64) -> impl Stream<Item = Bytes> {
        repeat(Items { size, count })
    }

    async fn upload(&self, mut items: Incoming<Bytes>) -> u64 {
        let mut received = 0;
        while let Some(item) = items.next().await {
            received += item.len() as u64;
        }
        received
    }

    async fn echo(&self, payload: Bytes) -> Bytes {
        payload
    }
}

/// A calling node.
#[derive(Clone)]
pub struct Nebula {
    source: SourceClient,
    node: Node,
}

fn node(name: &str) -> nebula::NodeBuilder {
    Node::builder(name)
        .realm("bench")
        .cookie("bench")
        .listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
        .local_discovery(false)
        .tcp_links(false)
        .unix_links(false)
        .seeds_from_env(false)
}

impl Peer for Nebula {
    type Reader = nebula::Streaming<Bytes>;

    async fn serve() -> Result<Server, Failure> {
        let node = node("server").serve(Memory).start().await?;
        Ok(Server::new(node.local_addr(), node))
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        let node = node("client").seed(addr).start().await?;
        Ok(Self { source: SourceClient::new(&node), node })
    }

    async fn download(&self, items: Items) -> Result<Self::Reader, Failure> {
        Ok(self.source.download(items.size, items.count).await?)
    }

    async fn upload(&self, items: Items) -> Result<u64, Failure> {
        Ok(self.source.upload(repeat(items)).await?)
    }

    async fn call(&self) -> Result<(), Failure> {
        self.source.echo(Bytes::from_static(&[7; 64])).await?;
        Ok(())
    }

    async fn close(self) -> Result<(), Failure> {
        Ok(self.node.shutdown().await?)
    }
}

impl ReadItems for nebula::Streaming<Bytes> {
    async fn read(&mut self) -> Result<usize, Failure> {
        Ok(self.next().await.transpose()?.map_or(0, |item| item.len()))
    }
}
