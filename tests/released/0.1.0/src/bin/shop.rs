//! Four nodes and a lost one for `cli.sh`, with carts, voters and stored jobs, until Ctrl-C.

use std::time::Duration;

use nebula::prelude::*;
use nebula_jobs::Jobs;
use nebula_jobs::admin::JobState;
use nebula_voter::Voter;
use released_be3309f1::postgres::Postgres;
use released_be3309f1::{CENTURY, Carts, MailClient, Office, PATIENCE, letter, until};

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let builder = |name: &str| Node::builder(name).realm("released-shop").grace(Duration::ZERO);
    let (carts, mut nodes) = (Carts::default(), Vec::new());
    let names = ["db-1", "db-2", "db-3"];
    for name in names {
        let node = builder(name).serve(carts.service()).start().await?;
        // `db-3` has no vote yet.
        let among = &names[..if name == "db-3" { 3 } else { 2 }];
        let voter = Voter::in_memory().among(among.iter().copied()).start_on(&node).await?;
        if name == "db-2" {
            voter.ready(PATIENCE).await?;
        }
        nodes.push(node);
    }
    let web = builder("web-1").serve(Office::default()).start().await?;
    let _lock = web.lock("invoices").timeout(PATIENCE).await?;

    let old = builder("old-1").serve(Office::default()).start().await?;
    nodes.push(web.clone());
    for node in &nodes {
        until("two offices", async || node.cluster().instances("Mail").len() == 2).await;
    }
    old.mesh().abort();
    for node in &nodes {
        until("the loss", async || node.nodes().get(old.id()).is_none()).await;
    }

    let postgres = Postgres::start();
    let jobs = Jobs::connect(&web, postgres.url()).await?;
    let send = async |to: &str, key: &str, after: Duration| {
        let mail = MailClient::new(&web);
        jobs.add(mail.send(to.into(), letter())).key(key).attempts(1).after(after).await
    };
    send("nobody", "order-7", Duration::ZERO).await?;
    send("ada", "order-7", Duration::ZERO).await?;
    send("bob", "order-8", CENTURY).await?;
    jobs.run().await?;
    let has_failed = async || jobs.show(1).await.unwrap().unwrap().job.state == JobState::Failed;
    until("the failure", has_failed).await;
    println!("the shop is open at {}", web.local_addr());
    web.until_signal().await
}
