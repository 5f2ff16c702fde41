//! Calls between nodes. On the in-memory network, a count covers both sides but not the kernel.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::future::join_all;
use harness::Failure;
use macula::{MemoryNetwork, Transport};
use nebula::nodes::{Policy, Reach};
use nebula::prelude::*;
use nebula::{NodeBuilder, Service};
use peers::backend::Backend;
use peers::workloads::{SERVERS, Workload};
use test_support::{TestCa, write_private};
use tokio::runtime::Builder;

use super::in_task;
use crate::calls;

/// The calls after which the packet size is stable.
const WARM_UP: u32 = 20;

#[service(global)]
trait Echoer {
    #[api(idempotent)]
    async fn echo(&self, payload: Bytes) -> Bytes;
}

/// [`Echoer`] with another argument name, so that calls are encoded with field names.
#[service(global, name = "Echoer")]
trait RenamedEchoer {
    #[api(idempotent)]
    async fn echo(&self, body: Bytes) -> Bytes;
}

#[service(global, keyed)]
trait KeyedEchoer {
    #[api(idempotent)]
    async fn echo(&mut self, payload: Bytes) -> Bytes;
}

struct Parrot;

impl Echoer for Parrot {
    async fn echo(&self, payload: Bytes) -> Bytes {
        payload
    }
}

struct Actor;

impl KeyedEchoer for Actor {
    async fn echo(&mut self, payload: Bytes) -> Bytes {
        payload
    }
}

fn addr(number: usize) -> SocketAddr {
    ([10, 0, 0, 1 + number as u8], 7000).into()
}

fn node(network: &MemoryNetwork, number: usize) -> NodeBuilder {
    Node::builder(format!("node-{number}")).memory(network.clone(), addr(number)).cookie("micro")
}

/// Starts a server of [`Echoer`] and a client.
async fn pair(configure: fn(NodeBuilder) -> NodeBuilder) -> Result<(Node, Node), Failure> {
    let network = MemoryNetwork::new(1);
    let server = configure(node(&network, 0)).serve(Parrot).start().await?;
    Ok((server, configure(node(&network, 1)).seed(addr(0).to_string()).start().await?))
}

/// A workload of the call benchmark, in which each caller makes `times` calls.
pub async fn workload(id: &str, times: u32) -> Result<(), Failure> {
    let (network, seed) = (MemoryNetwork::new(1), addr(0).to_string());
    let mut servers = Vec::new();
    for number in 0..SERVERS {
        let (seed, backend) = ((number > 0).then(|| seed.clone()), Backend::start(None).await?);
        servers.push(calls::nebula::serve(node(&network, number), seed, backend).await?);
    }
    let client =
        calls::nebula::connect(node(&network, SERVERS).seed(seed), Transport::Quic, SERVERS)
            .await?;
    peers::load::repeat(client, &Workload::find(id)?, times).await
}

/// Concurrent calls of a handler that does not await.
pub async fn remote(times: u32, callers: usize, bytes: usize) -> Result<(), Failure> {
    let (_server, client) = pair(|node| node).await?;
    let (echoer, payload) = (EchoerClient::new(&client), Bytes::from(vec![7; bytes]));
    let echo = async |payload| Ok::<_, Failure>(echoer.echo(payload).await?);
    for _ in 0..WARM_UP {
        echo(payload.clone()).await?;
    }
    for _ in 0..times {
        for reply in join_all((0..callers).map(|_| echo(payload.clone()))).await {
            reply?;
        }
    }
    Ok(())
}

/// Direct calls between nodes that have relay and TCP support enabled, like every node that accepts
/// remote connections.
pub async fn with_relay_sockets(times: u32) -> Result<(), Failure> {
    let (_server, client) = pair(|node| node.reach(Reach::Auto)).await?;
    let (echoer, payload) = (EchoerClient::new(&client), Bytes::from(vec![7; 64]));
    for _ in 0..times + WARM_UP {
        echoer.echo(payload.clone()).await?;
    }
    Ok(())
}

/// Calls between nodes with certificates, and optionally with a policy in the mode `deny`.
pub async fn with_certificates(times: u32, has_policy: bool) -> Result<(), Failure> {
    const POLICY: &str = "mode = 'deny'
        [services.Echoer]
        serve = ['allow @node-0']
        call = ['deny &guest', 'allow @ops', 'allow @node-*: echo']";
    let network = MemoryNetwork::new(1);
    let ca = TestCa::new();
    let dir = tempfile::tempdir()?;
    let certified = |number: usize| {
        let certs = dir.path().join(number.to_string());
        ca.issue(&certs, &format!("bench/member/node-{number}"));
        if has_policy {
            write_private(&certs.join("policy.toml"), POLICY);
        }
        node(&network, number).realm("bench").certs(certs).allow_cookie(false)
    };
    let server = certified(0).serve(Parrot).start().await?;
    assert_eq!(server.mesh().trust_status().policy.is_some(), has_policy);
    let client = certified(1).seed(addr(0).to_string()).start().await?;
    let (echoer, payload) = (EchoerClient::new(&client), Bytes::from(vec![7; 64]));
    for _ in 0..times + WARM_UP {
        echoer.echo(payload.clone()).await?;
    }
    Ok(())
}

/// Calls to a node whose contract has different argument names.
pub async fn with_names(times: u32) -> Result<(), Failure> {
    let (_server, client) = pair(|node| node).await?;
    let (echoer, payload) = (RenamedEchoerClient::new(&client), Bytes::from(vec![7; 64]));
    for _ in 0..times + WARM_UP {
        echoer.echo(payload.clone()).await?;
    }
    Ok(())
}

/// Concurrent calls for 64 keys: either to their actors, or as sticky calls.
pub async fn with_keys(times: u32, is_keyed: bool) -> Result<(), Failure> {
    let network = MemoryNetwork::new(1);
    let actors = Service::keyed(|_: String| async { nebula::Result::<_>::Ok(Actor) });
    let _server = node(&network, 0).serve(Parrot).serve(actors).start().await?;
    let client = node(&network, 1).seed(addr(0).to_string()).start().await?;
    let (keyed, plain) = (KeyedEchoerClient::new(&client), EchoerClient::new(&client));
    let echo = async |key: &String, payload| {
        Ok::<_, Failure>(if is_keyed {
            keyed.key(key).echo(payload).await?
        } else {
            plain.echo(payload).policy(Policy::sticky(key)).header("user", key).await?
        })
    };
    let keys: Vec<_> = (0..64).map(|key| format!("user-{key}")).collect();
    for key in &keys {
        echo(key, Bytes::new()).await?;
    }
    let payload = Bytes::from(vec![7; 64]);
    for _ in 0..times {
        for reply in join_all(keys.iter().map(|key| echo(key, payload.clone()))).await {
            reply?;
        }
    }
    Ok(())
}

/// Calls over UDP or a link, one at a time. Each of the two nodes has one thread.
pub fn over(transport: Transport, times: u32, bytes: usize) -> Result<(), Failure> {
    let node = |name| calls::nebula::node(name, transport);
    let serving = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let server = serving.block_on(node("server").serve(Parrot).start())?;
    let client = node("client").seed(server.local_addr().to_string());
    in_task(&Builder::new_current_thread().enable_all().build()?, async move {
        let client = client.start().await?;
        let (echoer, payload) = (EchoerClient::new(&client), Bytes::from(vec![7; bytes]));
        for _ in 0..times {
            echoer.echo(payload.clone()).await?;
        }
        Ok(())
    })
}
