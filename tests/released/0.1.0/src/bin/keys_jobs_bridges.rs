//! Keyed calls, background jobs and bridges between two releases: `keys_jobs_bridges old|new [CONTACT]`.
//! `tests/released/mixed` builds it with each release, and passes the first one's contact to the second.

use std::collections::BTreeSet;

use nebula::prelude::*;
use nebula::stream::{self, StreamExt as _};
use nebula::{NodeBuilder, event};
use nebula_federation::Bridge;
use nebula_jobs::Jobs;
use released_be3309f1::postgres::Postgres;
use released_be3309f1::{CartClient, Carts, MailClient, Office, PATIENCE, SECOND, letter, until};
use serde::{Deserialize, Serialize};

const KEYS: usize = 40;

#[service(global)]
trait Stock {
    /// Returns the cluster of the server, and the clusters that the call has left.
    #[api(idempotent)]
    async fn route(&self, cx: &Context) -> (String, Option<String>);
    #[api]
    async fn double(&self, numbers: Incoming<u64>) -> impl Stream<Item = u64>;
}

struct Shelf(String);

impl Stock for Shelf {
    async fn route(&self, cx: &Context) -> (String, Option<String>) {
        (self.0.clone(), cx.header("nebula-via").map(str::to_owned))
    }

    async fn double(&self, numbers: Incoming<u64>) -> impl Stream<Item = u64> {
        numbers.map(|number| 2 * number)
    }
}

#[event(key = from)]
#[derive(Debug, Deserialize, Serialize)]
struct Heartbeat {
    from: String,
}

/// How the second process reaches the first: a seed for each realm, and a database for each side.
#[derive(Deserialize, Serialize)]
struct Contact {
    mixed: String,
    first_cluster: String,
    second_cluster: String,
    world: String,
    databases: [String; 2],
}

fn builder(realm: &str, name: &str, seed: Option<&String>) -> NodeBuilder {
    let node = Node::builder(name).realm(realm).cookie(format!("the secret of {realm}"));
    seed.into_iter().fold(node.local_discovery(false), |node, seed| node.seed(seed))
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let mut args = std::env::args().skip(1);
    let name = args.next().expect("old or new");
    let other = if name == "old" { "new" } else { "old" };
    let first: Option<Contact> = args.next().map(|text| serde_json::from_str(&text).unwrap());
    let (first, office, carts) = (first.as_ref(), Office::default(), Carts::default());

    let node = builder("mixed", &name, first.map(|it| &it.mixed));
    let node = node.serve(carts.service()).serve(office.clone()).start().await?;
    // Each process has its own cluster's node and the other cluster's bridge, so each of the three
    // hops of a call is between the releases.
    let till = builder(&name, "till", first.map(|it| &it.second_cluster));
    let till = till.serve(Shelf(name.clone())).start().await?;
    let inner = builder(other, "bridge", first.map(|it| &it.first_cluster));
    let outer = builder("world", other, first.map(|it| &it.world));
    let bridge =
        Bridge::builder(other, inner, outer).export(["Stock"]).export_events(["Heartbeat"]);
    let bridge =
        bridge.import([format!("Stock@{name}")]).import_events([format!("Heartbeat@{name}")]);
    let bridge = bridge.start().await?;

    let postgres = first.is_none().then(Postgres::start);
    let [own_database, other_database] = match (first, &postgres) {
        (Some(Contact { databases: [first, second], .. }), _) => [second.clone(), first.clone()],
        (None, postgres) => ["shop", "postgres"].map(|it| postgres.as_ref().unwrap().url_of(it)),
    };
    let contact = Contact {
        mixed: node.local_addr().to_string(),
        first_cluster: till.local_addr().to_string(),
        second_cluster: bridge.inner().local_addr().to_string(),
        world: bridge.outer().local_addr().to_string(),
        databases: [own_database.clone(), other_database.clone()],
    };
    // Each release creates the tables of its own database.
    let queue = Jobs::connect(&node, own_database).poll_interval(SECOND / 10).await?;
    println!("at {}", serde_json::to_string(&contact).unwrap());

    let heartbeats = tokio::spawn(publish_heartbeats(till.clone(), name.clone()));
    keyed_calls(&node, &carts, &name).await;
    let runner = queue.run().await?;
    let other_queue = Jobs::connect(&node, other_database).await?;
    other_queue
        .add(MailClient::new(&node).send(other.into(), letter()).header("tenant", &name))
        .await?;
    office.log.wait_for(&format!("{name} of {other}")).await;
    runner.stop().await?;
    bridged_calls_and_events(&till, &name, other).await;
    println!("{name} has called {other}");

    // The input is closed when the other side is done too.
    let _ = tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin())).await;
    heartbeats.abort();
    bridge.shutdown().await?;
    till.shutdown().await?;
    node.shutdown().await
}

/// Both releases must place each key on the same node.
async fn keyed_calls(node: &Node, carts: &Carts, name: &str) {
    until("both serve carts", async || node.cluster().instances("Cart").len() == 2).await;
    let cart = |key: usize| CartClient::new(node).key(key);
    for key in 0..KEYS {
        cart(key).add(name.into()).await.unwrap();
    }
    // Each side has its own storage, so an object that moved or existed twice would lack an item.
    for key in 0..KEYS {
        until("both items", async || cart(key).items().await.unwrap().len() == 2).await;
    }
    let loaded = BTreeSet::from_iter(carts.log.lines()).len();
    assert!((1..KEYS).contains(&loaded), "{loaded} of {KEYS} objects are on {name}");
}

async fn publish_heartbeats(till: Node, from: String) {
    loop {
        till.publish(Heartbeat { from: from.clone() }).await.unwrap();
        tokio::time::sleep(SECOND / 10).await;
    }
}

async fn bridged_calls_and_events(till: &Node, name: &str, other: &str) {
    let service = format!("Stock@{other}");
    till.wait_for_services([&service], PATIENCE).await.unwrap();
    let stock = StockClient::named(till, &service).unwrap();
    assert_eq!(stock.route().await, Ok((other.into(), Some(name.into()))));
    let doubled = stock.double(stream::iter(0..1000)).await.unwrap();
    assert_eq!(doubled.collect::<Vec<_>>().await, Vec::from_iter((0..1000).map(|n| Ok(2 * n))));
    let mut heartbeats = till.subscribe::<Heartbeat>().key(other).await.unwrap();
    let heartbeat = tokio::time::timeout(PATIENCE, heartbeats.next()).await.unwrap();
    assert_eq!(heartbeat.unwrap().unwrap().from, other);
}
