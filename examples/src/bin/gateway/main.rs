//! Orders over HTTP, for generated clients and for AI agents: `cargo run -p examples --bin gateway`,
//! then open http://127.0.0.1:8080/openapi.json. With `-- 8081` it serves port 8081. The folder
//! `examples/clients` has programs in TypeScript and Python that call it.

mod contract;
mod shop;

use std::time::Duration;

use nebula::prelude::*;
use nebula_gateway::{Gateway, probes, serve};
use tokio::net::TcpListener;

use crate::contract::OrderPlaced;
use crate::shop::Shop;

#[tokio::main]
async fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn").with_writer(std::io::stderr).init();
    let port = std::env::args().nth(1).unwrap_or_else(|| "8080".into());
    let Ok(port) = port.parse::<u16>() else {
        eprintln!("invalid port {port:?}; use a number such as 8081");
        std::process::exit(2);
    };
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let address = listener.local_addr()?;

    // The shop and the gateway are usually separate programs, and the gateway has none of the
    // contract's types.
    let shop = Node::builder("shop").realm("gateway").start().await?;
    shop.serve(Shop::new(&shop)).await?;
    // A node can describe an event once it has published or subscribed to it.
    let mut placed = shop.subscribe::<OrderPlaced>().await?;
    tokio::spawn(async move {
        while let Some(event) = placed.next().await {
            match event {
                Ok(event) => println!("order {} was placed", event.id),
                Err(missed) => eprintln!("{missed}"),
            }
        }
    });
    let node = Node::builder("gateway").realm("gateway").start().await?;
    node.wait_for_services(["Orders"], Duration::from_secs(60)).await?;

    let gateway = Gateway::new(&node)
        .title("Shop")
        .expose("Orders", ["place", "find", "list", "track"])
        .expose_events("OrderPlaced")
        .expose_tools("Orders", ["place", "find", "track"]);
    println!("open http://{address}/openapi.json; press Ctrl-C to stop");
    // In-flight requests need the nodes, so the nodes shut down after the requests drain.
    serve(listener, gateway.router().merge(probes(&node)), node.until_signal()).await?;
    node.shutdown().await?;
    shop.shutdown().await
}
