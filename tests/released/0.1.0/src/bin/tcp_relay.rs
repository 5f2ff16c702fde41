//! A relay with a TCP port, and two nodes without UDP that call through it: `tcp_relay relay|server|client`.
//! `tests/released/mixed` runs them in network namespaces, each built with one of two releases.

use macula::PeerPath;
use nebula::prelude::*;
use released_be3309f1::{MailClient, Office, PATIENCE, letter};

const RELAY: &str = "10.99.0.1:9443";

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let role = std::env::args().nth(1).expect("relay, server or client");
    let node = Node::builder(&role).realm("mixed").local_discovery(false);
    if role == "relay" {
        let node = node.listen(RELAY.parse().unwrap()).relay_tcp("0.0.0.0:443".parse().unwrap());
        return node.start().await?.run_until_signal().await;
    }
    let node = node.listen("0.0.0.0:0".parse().unwrap()).seed(RELAY);
    if role == "server" {
        return node.serve(Office::default()).start().await?.run_until_signal().await;
    }
    let node = node.start().await?;
    node.wait_for_services(["Mail"], PATIENCE).await?;
    MailClient::new(&node).send("ada".into(), letter()).timeout(PATIENCE).await.unwrap();
    let relay = node.nodes().by_name("relay").unwrap().id();
    assert!(matches!(node.mesh().path(&relay), Some(PeerPath::Tcp(_))));
    println!("called over TCP");
    node.shutdown().await
}
