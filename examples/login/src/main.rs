//! The gateway, the server, and a command that prints a token: see `README.md`.

use std::time::{Duration, SystemTime};

use login::notes::Notebook;
use login::token::Key;
use login::user::RequireUser;
use nebula::nodes::NodeId;
use nebula::{Error, Node, NodeBuilder, Service};
use tokio::net::TcpListener;
use tracing_subscriber::EnvFilter;

const USAGE: &str =
    "usage: `login gateway ADDRESS KEY_FILE`, `login serve GATEWAY_ID…` or `login token USER`";

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["gateway", address, identity] => gateway(address, identity).await,
        ["serve", ref gateways @ ..] if !gateways.is_empty() => serve(gateways).await,
        ["token", user] => {
            println!("{}", key()?.issue(user, SystemTime::now() + Duration::from_secs(3600)));
            Ok(())
        }
        _ => Err(Error::msg(USAGE)),
    }
}

fn key() -> nebula::Result<Key> {
    match std::env::var("LOGIN_SECRET") {
        Ok(secret) if secret.len() >= 32 => Ok(Key::new(&secret)),
        _ => Err(Error::msg("set LOGIN_SECRET to at least 32 random characters")),
    }
}

fn node(role: &str) -> NodeBuilder {
    Node::builder(format!("{role}-{}", std::process::id())).realm("login").config_env("NODE")
}

async fn gateway(address: &str, identity: &str) -> nebula::Result<()> {
    let key = key()?;
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| Error::msg(format!("{address}: {error}")))?;
    let address = listener.local_addr()?;
    // The identity file keeps the node id stable, because servers recognize the gateway by that id.
    let node = node("gateway").identity(identity).start().await?;
    println!("id {}\nlistening at http://{address}", node.id());
    let app = login::gateway::router(&node, key);
    nebula_gateway::serve(listener, app, node.until_signal()).await?;
    node.shutdown().await
}

async fn serve(gateways: &[&str]) -> nebula::Result<()> {
    let gateways: Result<Vec<NodeId>, _> = gateways.iter().map(|id| id.parse()).collect();
    let gateways = gateways.map_err(|error| Error::msg(error.to_string()))?;
    let notes = Service::new(Notebook).plugin(RequireUser { gateways });
    let node = node("server").serve(notes).start().await?;
    if let Ok(database) = std::env::var("DATABASE_URL")
        && let Err(error) = login::board::serve(&node, &database).await
    {
        node.shutdown().await?;
        return Err(error);
    }
    println!("serving; press Ctrl-C to stop");
    node.run_until_signal().await
}
