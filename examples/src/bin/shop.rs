//! A small shop that is always busy, to try the command line tool on: `cargo run -p examples --bin shop`, and in another
//! terminal `nebula nodes`, `nebula top` or `nebula dashboard`. Ctrl-C ends it.
//!
//! `shop 500 200` has 500 nodes and 200 more services with ten methods each.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use nebula::prelude::*;
use nebula::{NodeBuilder, Service, event, stream};

use nebula_voter::Voter;
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const REALM: &str = "shop";
const NAMES: [&str; 4] = ["Ada", "Grace", "Hedy", "Karen"];

#[derive(Clone, Debug, Deserialize, Serialize)]
struct User {
    id: u64,
    name: String,
}

#[derive(Clone, Debug, Deserialize, IntoStatus, Serialize, thiserror::Error)]
enum RenameError {
    #[error("There is no user {id}")]
    #[status(code = 404, name = "not_found", public)]
    NoUser { id: u64 },
}

/// Keeps the customers.
#[service(global, version = "1.4.0")]
trait Users {
    /// Finds a customer.
    #[api(idempotent)]
    async fn find(&self, id: u64) -> Option<User>;
    /// Gives a customer another name.
    #[api]
    async fn rename(&self, id: u64, name: String) -> Result<(), RenameError>;
    /// Lists all customers.
    #[api]
    async fn list(&self) -> impl Stream<Item = User>;
    /// Makes a report, which takes too long at times.
    #[api(timeout = "100ms")]
    async fn report(&self, month: u8) -> String;
}

struct Store;

fn users() -> impl Iterator<Item = User> {
    (1..).zip(NAMES).map(|(id, name)| User { id, name: name.to_owned() })
}

impl Users for Store {
    async fn find(&self, id: u64) -> Option<User> {
        // As long as a database takes.
        let time = rand::rng().random_range(200..2000);
        sleep(Duration::from_micros(time)).await;
        users().find(|user| user.id == id)
    }

    async fn rename(&self, id: u64, _: String) -> Result<(), RenameError> {
        users().find(|user| user.id == id).map(drop).ok_or(RenameError::NoUser { id })
    }

    async fn list(&self) -> impl Stream<Item = User> {
        stream::iter(users())
    }

    async fn report(&self, month: u8) -> String {
        let time = rand::rng().random_range(0..120);
        sleep(Duration::from_millis(time)).await;
        format!("month {month}: all is well")
    }
}

/// Writes the invoices, on one node at a time.
#[service(global, singleton)]
trait Billing {
    #[api]
    async fn written(&self) -> u64;
}

struct Invoices;

impl Billing for Invoices {
    async fn written(&self) -> u64 {
        12
    }
}

/// A chat message of a customer.
#[event(key = room)]
#[derive(Clone, Debug, Deserialize, Serialize)]
struct Message {
    room: String,
    from: String,
    text: String,
}

/// Many of these make the shop large.
#[service(global)]
trait Stock {
    #[api]
    async fn add(&self, item: u64) -> u64;
    #[api]
    async fn take(&self, item: u64) -> u64;
    #[api]
    async fn count(&self, item: u64) -> u64;
    #[api]
    async fn weigh(&self, item: u64) -> u64;
    #[api]
    async fn price(&self, item: u64) -> u64;
    #[api]
    async fn move_to(&self, item: u64) -> u64;
    #[api]
    async fn check(&self, item: u64) -> u64;
    #[api]
    async fn order(&self, item: u64) -> u64;
    #[api]
    async fn reserve(&self, item: u64) -> u64;
    #[api]
    async fn release(&self, item: u64) -> u64;
}

struct Shelf;

impl Stock for Shelf {
    async fn add(&self, item: u64) -> u64 {
        item
    }
    async fn take(&self, item: u64) -> u64 {
        item
    }
    async fn count(&self, item: u64) -> u64 {
        item
    }
    async fn weigh(&self, item: u64) -> u64 {
        item
    }
    async fn price(&self, item: u64) -> u64 {
        item
    }
    async fn move_to(&self, item: u64) -> u64 {
        item
    }
    async fn check(&self, item: u64) -> u64 {
        item
    }
    async fn order(&self, item: u64) -> u64 {
        item
    }
    async fn reserve(&self, item: u64) -> u64 {
        item
    }
    async fn release(&self, item: u64) -> u64 {
        item
    }
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt().with_env_filter("error").init();
    let mut sizes = std::env::args().skip(1).map(|size| size.parse::<usize>());
    let (Ok(nodes), Ok(services)) = (sizes.next().unwrap_or(Ok(3)), sizes.next().unwrap_or(Ok(0)))
    else {
        eprintln!("write two numbers, of nodes and of services: shop 500 200");
        std::process::exit(2);
    };
    let db_1 =
        Node::builder("db-1").tag("db").realm(REALM).serve(Store).serve(Invoices).start().await?;
    let db_2 =
        Node::builder("db-2").tag("db").realm(REALM).serve(Store).serve(Invoices).start().await?;
    let web = Node::builder("web-1").tag("web").realm(REALM).start().await?;
    let votes = tempfile::tempdir()?;
    let _voter = Voter::new(votes.path()).among(["web-1"]).start_on(&web).await?;

    let mut others = Vec::new();
    for number in 4..=nodes {
        let builder = Node::builder(format!("worker-{number}")).tag("worker").realm(REALM);
        let own =
            (0..services).filter(|service| service % nodes.min(100) == number % nodes.min(100));
        let builder = own.fold(builder, |builder, service| {
            builder.serve(Service::new(Shelf).name(format!("Stock-{service}")))
        });
        others.push(builder.join_timeout(Duration::from_secs(30)));
    }
    // Several join at once, but not so many that the machine cannot answer them.
    let others = stream::iter(others.into_iter().map(NodeBuilder::start)).buffered(16);
    let others = others.try_collect::<Vec<_>>().await?;
    println!("{} nodes are open in the realm `{REALM}`; Ctrl-C ends them", nodes.max(3));

    tokio::select! {
        () = shop(&web) => {}
        () = talk(&db_1) => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    // They end with the process.
    drop((db_2, others));
    web.shutdown().await
}

/// Calls the services all the time. Some calls fail.
async fn shop(node: &Node) {
    let users = UsersClient::new(node);
    for number in 0_u64.. {
        let _ = users.find(number % 5).await;
        if number % 50 == 0 {
            let _ = users.rename(number % 7, "Eve".into()).await;
            let _ = users.report(1).await;
        }
    }
}

async fn talk(node: &Node) {
    for number in 0.. {
        let room = if number % 3 == 0 { "kitchen" } else { "lobby" };
        let from = NAMES[number % NAMES.len()].to_owned();
        let _ = node
            .publish(Message { room: room.into(), from, text: format!("hello {number}") })
            .await;
        sleep(Duration::from_millis(500)).await;
    }
}
