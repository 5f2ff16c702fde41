//! One web server with its cache: see `README.md`.

use std::env;

use cache::database::Database;
use nebula::{Error, Node};
use tokio::net::TcpListener;
use tracing_subscriber::EnvFilter;

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();

    let url =
        env::var("DATABASE_URL").map_err(|_| Error::msg("set DATABASE_URL to a Postgres URL"))?;
    let database = Database::open(url.clone()).await.map_err(Error::new)?;
    let address = env::var("HTTP").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let listener = TcpListener::bind(&address).await;
    let listener = listener.map_err(|error| Error::msg(format!("HTTP={address}: {error}")))?;

    // A name need not be stable, and there is no replica count.
    let name = env::var("POD_NAME").unwrap_or_else(|_| format!("cache-{}", std::process::id()));
    let node = Node::builder(name).realm("shop").arbiter(url).config_env("NODE").start().await?;
    println!("listening at http://{}", listener.local_addr()?);
    cache::web::serve(&node, database, listener).await
}
