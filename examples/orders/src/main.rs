//! The server and a caller: see `README.md`.

use std::process::ExitCode;

use nebula::{Error, Node, NodeBuilder};
use nebula_jobs::Jobs;
use orders::caller::{self, Outcome};
use orders::contract::{Order, OrdersClient};
use orders::mail::Printer;
use orders::postgres::PostgresStore;
use orders::store::Store;
use tracing_subscriber::EnvFilter;

const USAGE: &str = "usage: `orders serve FILE`, `orders serve postgres://…` or `orders place REQUEST_ID ITEM COUNT`";

#[tokio::main]
async fn main() -> nebula::Result<ExitCode> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", url] if url.starts_with("postgres://") || url.starts_with("postgresql://") => {
            serve_with_mails(url).await.map(|()| ExitCode::SUCCESS)
        }
        ["serve", path] => serve(path).await.map(|()| ExitCode::SUCCESS),
        ["place", request_id, item, count] => {
            let count = count.parse().map_err(|_| Error::msg(USAGE))?;
            place(Order { request_id: request_id.into(), item: item.into(), count }).await
        }
        _ => Err(Error::msg(USAGE)),
    }
}

fn node(role: &str) -> NodeBuilder {
    Node::builder(format!("{role}-{}", std::process::id())).realm("orders").config_env("NODE")
}

async fn serve(path: &str) -> nebula::Result<()> {
    let store = Store::open(path).map_err(|error| Error::msg(format!("{path}: {error}")))?;
    let node = node("server").serve(store).start().await?;
    println!("serving; press Ctrl-C to stop");
    node.run_until_signal().await
}

async fn serve_with_mails(url: &str) -> nebula::Result<()> {
    let node = node("server").serve(Printer).start().await?;
    if let Err(error) = open_database(&node, url).await {
        // Otherwise the cluster would report this node as lost.
        node.shutdown().await?;
        return Err(error);
    }
    println!("serving; press Ctrl-C to stop");
    node.run_until_signal().await
}

async fn open_database(node: &Node, url: &str) -> nebula::Result<()> {
    let jobs = Jobs::connect(node, url).await?;
    jobs.run().await?;
    let store = PostgresStore::open(node, url, jobs).await;
    node.serve(store.map_err(|error| Error::msg(format!("{error:?}")))?).await?;
    Ok(())
}

async fn place(order: Order) -> nebula::Result<ExitCode> {
    let node = node("caller").start().await?;
    let (status, text) = match caller::place(&OrdersClient::new(&node), &order).await {
        Outcome::Placed(number) => (0, format!("placed as order {number}")),
        Outcome::Rejected(why) => (2, format!("rejected: {why}")),
        Outcome::NotRun(error) => (3, format!("this attempt did not place the order: {error}")),
        Outcome::Unknown(error) => (4, format!("outcome unknown: {error}; retry with the same id")),
    };
    println!("{text}");
    node.shutdown().await?;
    Ok(ExitCode::from(status))
}
