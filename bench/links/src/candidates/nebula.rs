//! Typed calls with nebula's defaults, or with links turned off.

use std::net::IpAddr;

use bytes::Bytes;
use futures_util::{Stream, stream};
use harness::Failure;
use nebula::prelude::*;

use super::Peer;
use crate::load::{Load, Sample};

#[service(global)]
pub trait Echoer {
    /// Returns its argument.
    #[api(idempotent)]
    async fn echo(&self, payload: Bytes) -> Bytes;
    /// Sends its argument until the caller stops reading.
    #[api]
    async fn repeat(&self, payload: Bytes) -> impl Stream<Item = Bytes>;
}

struct Parrot;

impl Echoer for Parrot {
    async fn echo(&self, payload: Bytes) -> Bytes {
        payload
    }

    async fn repeat(&self, payload: Bytes) -> impl Stream<Item = Bytes> {
        stream::repeat(payload)
    }
}

#[derive(Clone)]
pub struct Nebula {
    echoer: EchoerClient,
    _node: Node,
}

fn node(name: &str, id: &str) -> nebula::NodeBuilder {
    let has_links = id != "nebula-quic";
    let node = Node::builder(name).cookie("for measurements only").tcp_links(has_links);
    node.unix_links(has_links).local_discovery(false).seeds_from_env(false)
}

impl Peer for Nebula {
    async fn serve(id: &str, ip: IpAddr) -> Result<String, Failure> {
        let node = node("server", id).listen((ip, 0).into()).serve(Parrot).start().await?;
        Ok(Box::leak(Box::new(node)).local_addr().to_string())
    }

    async fn connect(id: &str, contact: &str) -> Result<Self, Failure> {
        let node = node("client", id).seed(contact).start().await?;
        Ok(Self { echoer: EchoerClient::new(&node), _node: node })
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        Ok(self.echoer.echo(payload).await?)
    }

    async fn run(self, load: Load) -> Result<Sample, Failure> {
        if load.callers > 0 {
            return load.call(self).await;
        }
        load.download(self.echoer.repeat(load.payload.clone()).await?).await
    }
}
