//! The program that each node runs. `NAME` is the node name, and `NODE__…` are its settings. `JOBS`
//! lists any of `users`, `orders`, `billing`, `calls` and `flood`. If `VOTES` names a directory,
//! the node is a Raft voter.

use std::env;
use std::time::Duration;

use nebula::prelude::*;
use nebula_voter::Voter;
use tokio::time::sleep;

#[service(global)]
trait Users {
    #[api(idempotent)]
    async fn find(&self);
}

#[service(global, max_concurrent = 2, queue = 4)]
trait Orders {
    #[api]
    async fn place(&self);
}

#[service(global, singleton)]
trait Billing {
    #[api]
    async fn close(&self);
}

struct Shop;

impl Users for Shop {
    async fn find(&self) {}
}

impl Orders for Shop {
    async fn place(&self) {
        sleep(Duration::from_millis(400)).await;
    }
}

impl Billing for Shop {
    async fn close(&self) {}
}

#[tokio::main(worker_threads = 2)]
pub(crate) async fn run(name: String) -> nebula::Result<()> {
    tracing_subscriber::fmt().with_env_filter("info").with_ansi(false).init();
    let jobs = env::var("JOBS").unwrap_or_default();
    let builder = Node::builder(name).config_env("NODE").join_timeout(Duration::from_secs(1));
    let builder = jobs.split(',').fold(builder, |builder, job| match job {
        "users" => builder.serve_as::<UsersClient>(Shop),
        "orders" => builder.serve_as::<OrdersClient>(Shop),
        "billing" => builder.serve_as::<BillingClient>(Shop),
        _ => builder,
    });
    let node = builder.start().await?;
    if let Ok(dir) = env::var("VOTES") {
        Voter::new(dir).among(["db-1", "db-2", "db-3"]).start_on(&node).await?;
    }
    let work = async {
        loop {
            sleep(Duration::from_millis(100)).await;
            if jobs.contains("flood") {
                for orders in [(); 3].map(|()| OrdersClient::new(&node)) {
                    tokio::spawn(async move { orders.place().await });
                }
            }
            if jobs.contains("calls") {
                let _ = UsersClient::new(&node).find().await;
                // Make the voters write to disk.
                if let Ok(Some(lock)) = node.lock(format!("{:x<120}", "mail")).try_now().await {
                    lock.release().await;
                }
            }
        }
    };
    tokio::select! {
        ended = node.run_until_signal() => ended,
        () = work => Ok(()),
    }
}
