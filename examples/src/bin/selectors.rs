//! Chooses the nodes of a call with selectors: `cargo run -p examples --bin selectors`.

use std::time::Duration;

use nebula::prelude::*;

#[service(global)]
trait Who {
    #[api(idempotent)]
    async fn are_you(&self) -> String;
}

struct Me(&'static str);

impl Who for Me {
    async fn are_you(&self) -> String {
        self.0.into()
    }
}

async fn start(name: &'static str, tags: &[&str]) -> nebula::Result<Node> {
    let node = Node::builder(name).tags(tags.iter().copied()).realm("selectors");
    node.serve(Me(name)).start().await
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let nodes = [
        start("db-1@h1", &["db"]).await?,
        start("db-2@h2", &["db", "backup"]).await?,
        start("cache@h1", &["cache"]).await?,
    ];
    let web = Node::builder("web@h3").realm("selectors").start().await?;
    web.wait_for_nodes(4, Duration::from_secs(10)).await?;
    let who = WhoClient::new(&web);

    println!("by tag:      {}", who.are_you().on(tag("cache")).await?);
    println!("negation:    {}", who.are_you().on(tag("db") & !tag("backup")).await?);
    println!("by name:     {}", who.are_you().on(node("db-2")).await?);
    println!("sel! macro:  {}", who.are_you().on(sel!(&db !@db-2)).await?);
    println!("by node id:  {}", who.are_you().to(nodes[2].id()).await?);
    let emptiest = who.are_you().pick(|nodes| {
        // The closure receives all nodes that serve the method.
        nodes
            .matching(&tag("db"))
            .min_by_key(|node| (node.memory_permille(), node.name().to_owned()))
    });
    println!("by closure:  {}", emptiest.await?);
    let either = who.are_you().on(sel!(&backup | &cache)).all().await?;
    println!("all matches: {}", either.ok().cloned().collect::<Vec<_>>().join(", "));

    // A selector that matches no node is an error, which explains why each node was excluded.
    match who.are_you().on(tag("db") & tag("gpu")).await {
        Ok(name) => panic!("{name} has no tag `gpu`"),
        Err(error) => println!("no match:    {error:#}"),
    }
    web.shutdown().await?;
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(())
}
