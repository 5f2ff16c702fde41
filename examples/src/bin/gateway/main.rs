//! Orders over HTTP, for generated clients and for AI agents: `cargo run -p examples --bin gateway`,
//! then open http://127.0.0.1:8080/openapi.json. With `-- 8081` it serves port 8081, and with
//! `-- 8081 500` its first order has the id 500. The folder `examples/clients` has programs in
//! TypeScript and Python that call it.

mod contract;
mod shop;

use std::time::Duration;

use nebula::prelude::*;
use nebula_gateway::{Gateway, Tool, probes, serve};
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
    let first_id = std::env::args().nth(2).unwrap_or_else(|| "1".into());
    let Ok(first_id) = first_id.parse() else {
        eprintln!("invalid order id {first_id:?}; use a number such as 500");
        std::process::exit(2);
    };
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let address = listener.local_addr()?;

    // The shop and the gateway are usually separate programs, and the gateway has none of the
    // contract's types.
    let shop = Node::builder("shop").realm("gateway").start().await?;
    shop.serve(Shop::new(&shop, first_id)).await?;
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
        .version("1.0.0")
        .expose("Orders", ["place", "find", "list", "track"])
        .expose_public_events("OrderPlaced")
        .tool(Tool::new("Orders", "place").destructive(false))
        .tool(Tool::new("Orders", "find").read_only())
        .tool(Tool::new("Orders", "track").read_only());
    println!("open http://{address}/openapi.json; press Ctrl-C to stop");
    // In-flight requests need the nodes, so the nodes shut down after the requests drain.
    serve(listener, gateway.router().merge(probes(&node)), node.until_signal()).await?;
    node.shutdown().await?;
    shop.shutdown().await
}
