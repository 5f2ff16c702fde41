//! A relay for nodes behind NATs and firewalls.
//!
//! Run it on a machine that all nodes can reach, and pass the address at which they reach it:
//! `cargo run --release -p examples --bin relay -- 203.0.113.7:9443`. It prints the settings for
//! the other nodes. Stop it with Ctrl-C. For nodes in networks without UDP, the relay also listens
//! on TCP: on port 443 if permitted, otherwise on its own port.
//!
//! The realm is `default` unless `NODE__REALM` overrides it. A second relay joins with
//! `MACULA_SEEDS` set to the address of the first.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use nebula::prelude::*;

#[tokio::main]
async fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt().with_env_filter("info").init();
    let address = std::env::args().nth(1).and_then(|text| text.parse::<SocketAddr>().ok());
    let Some(address) = address else {
        eprintln!("usage: relay PUBLIC_IP:PORT\nexample: relay 203.0.113.7:9443");
        std::process::exit(2);
    };
    let listen = match address {
        _ if address.ip().is_loopback() => address.ip(),
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let https = SocketAddr::new(listen, 443);
    let has_https = !listen.is_loopback() && std::net::TcpListener::bind(https).is_ok();
    let tcp = if has_https { https } else { SocketAddr::new(listen, address.port()) };
    let relay = Node::builder(format!("relay@{}", address.ip()))
        .listen(SocketAddr::new(listen, address.port()))
        .advertise(address)
        .relay_tcp(tcp)
        .config_env("NODE")
        .start()
        .await?;
    println!(
        "relaying; start the other nodes with MACULA_SEEDS={address} and the same cluster secret"
    );
    println!("nodes without UDP connect to TCP port {}", tcp.port());
    relay.run_until_signal().await
}
