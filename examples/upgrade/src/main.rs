//! A server and a caller of either version: see `README.md`.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::pin::pin;
use std::time::Duration;

use nebula::call::FullReply;
use nebula::{CallError, Error, Node, NodeBuilder};
use tracing_subscriber::EnvFilter;
use upgrade::{v1, v2};

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", "1", name] => {
            node(name).serve(v1::Tariff).start().await?.run_until_signal().await
        }
        ["serve", "2", name] => {
            node(name).serve(v2::Tariff).start().await?.run_until_signal().await
        }
        ["call", "1", name] => {
            let node = node(name).start().await?;
            let (shipping, parcel) = (v1::ShippingClient::new(&node), v1::Parcel { grams: 500 });
            keep_calling(&node, async || shipping.quote(parcel.clone()).reply().await).await
        }
        ["call", "2", name] => {
            let node = node(name).start().await?;
            let shipping = v2::ShippingClient::new(&node);
            let parcel = v2::Parcel { grams: 500, express: false };
            keep_calling(&node, async || shipping.quote(parcel.clone()).reply().await).await
        }
        _ => Err(Error::msg("usage: `upgrade serve 1|2 NAME` or `upgrade call 1|2 NAME`")),
    }
}

fn node(name: &str) -> NodeBuilder {
    Node::builder(name).realm("upgrade").config_env("NODE")
}

/// Calls until a signal arrives. Prints each failure, and the first reply from each process.
async fn keep_calling<T: Debug>(
    node: &Node,
    call: impl AsyncFn() -> Result<FullReply<T>, CallError>,
) -> nebula::Result<()> {
    node.wait_for_services(["Shipping"], Duration::from_secs(60)).await?;
    let (mut calls, mut failed, mut seen) = (0_u64, 0_u64, BTreeSet::new());
    let mut signal = pin!(node.until_signal());
    loop {
        tokio::select! {
            signal = &mut signal => break signal?,
            () = tokio::time::sleep(Duration::from_millis(2)) => calls += 1,
        }
        match call().await {
            Ok(reply) if seen.insert(reply.node.id) => {
                println!("{} replied {:?}", reply.node.name, reply.value);
            }
            Ok(_) => {}
            Err(error) => {
                failed += 1;
                println!("failed: {error:#}");
            }
        }
    }
    println!("{failed} of {calls} calls failed");
    node.shutdown().await?;
    if failed == 0 { Ok(()) } else { Err(Error::msg("some calls failed")) }
}
