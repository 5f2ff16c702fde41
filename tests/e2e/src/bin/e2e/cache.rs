//! `e2e cache NAME ADDRESS DIRECTORY`: a server of the example `cache`, with that example's variables
//! `DATABASE_URL` and `HTTP`, and with `ARBITER`. It exits with its parent.

use std::env;
use std::io::{Write as _, stderr, stdout};
use std::path::Path;

use anyhow::bail;
use cache::database::Database;
use e2e::Lifeline;
use nebula::Node;
use tokio::net::TcpListener;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub(crate) async fn start(args: &[String]) -> anyhow::Result<()> {
    let lifeline = Lifeline::hold()?;
    tracing_subscriber::fmt().with_writer(stderr).with_env_filter("info").init();
    let [name, addr, dir] = args else { bail!("usage: cache NAME ADDRESS DIRECTORY") };
    let database = Database::open(env::var("DATABASE_URL")?).await?;
    let listener = TcpListener::bind(env::var("HTTP")?).await?;

    // A link would bypass a firewall that goes by this node's address.
    let node = Node::builder(name).realm("test").tcp_links(false).unix_links(false);
    let node = node.listen(addr.parse()?).runtime_dir(Path::new(dir).join("run"));
    let node = node.arbiter(env::var("ARBITER")?).start().await?;
    writeln!(stdout(), "ready {} {}", node.local_addr(), node.id())?;
    tokio::select! {
        () = lifeline.closed() => node.shutdown().await?,
        stopped = cache::web::serve(&node, database, listener) => stopped?,
    }
    Ok(())
}
