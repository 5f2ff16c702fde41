//! Serves `Users`, and answers health checks and scrapes over HTTP.

mod metrics;
mod store;
#[cfg(test)]
mod tests;

use nebula::plugins::Metrics;
use nebula::{Error, Node, Service};
use tokio::net::TcpListener;

use crate::store::Store;

#[tokio::main]
async fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt::init();
    // Run the fallible setup first, before other nodes discover this node.
    let path = var("DATABASE", "shop.db");
    let store = Store::open(&path).map_err(|e| Error::msg(format!("DATABASE={path}: {e}")))?;
    let address = var("PROBES", "127.0.0.1:8081");
    let listener = TcpListener::bind(&address).await;
    let listener = listener.map_err(|e| Error::msg(format!("PROBES={address}: {e}")))?;
    tracing::info!("health checks at http://{}", listener.local_addr()?);
    let metrics = metrics::install().map_err(std::io::Error::other)?;

    let name = format!("shop-server@{}", var("HOSTNAME", "localhost"));
    let builder = Node::builder(name).realm("shop").replicas(1).config_env("NODE");
    let node = builder.serve(Service::new(store).plugin(Metrics::new())).start().await?;
    tokio::spawn(axum::serve(listener, nebula_gateway::probes(&node).merge(metrics)).into_future());
    node.run_until_signal().await
}

fn var(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}
