//! The services and sample files that the tests and the binary of this release share.

mod browser;
mod samples;

pub use browser::Browser;
use futures_util::stream;
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::pubsub::{Event, Received, Subscription};
use nebula::{Service, Topology, event};
pub use released_c0a4ff2c::{CENTURY, Log, PATIENCE, Postgres, SECOND, until, wait_for_outcome};
pub use samples::{REALM, Samples, stored};
use serde::{Deserialize, Serialize};

#[event(key = product, to_leaves, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
pub struct Price {
    pub product: String,
    pub cents: u32,
}

pub fn price(product: &str, cents: u32) -> Price {
    Price { product: product.into(), cents }
}

#[event(key = till, from_leaves, own_keys, idempotent)]
#[derive(Debug, Deserialize, Serialize)]
pub struct Sold {
    pub till: String,
    pub cents: u32,
}

/// Returns the next event, and panics on a `Missed`.
pub async fn next<E: Event>(events: &mut Subscription<E>) -> Received<E> {
    let next = tokio::time::timeout(PATIENCE, events.next()).await.expect("no event");
    next.expect("the subscription has ended").unwrap_or_else(|missed| panic!("{missed}"))
}

#[service(leaves, timeout = "60s")]
pub trait Till {
    #[api(idempotent)]
    async fn number(&self) -> u32;
    #[api(idempotent)]
    async fn caller(&self, cx: &Context) -> String;
    /// Fails on the till with this number.
    #[api]
    async fn update(&self, broken: u32) -> Result<(), String>;
    #[api(idempotent)]
    async fn is_healthy(&self) -> bool;
    #[api]
    async fn receipts(&self, count: u32) -> impl Stream<Item = u32>;
}

/// A till with its number.
#[derive(Debug)]
pub struct Device(pub u32);

impl Till for Device {
    async fn number(&self) -> u32 {
        self.0
    }

    async fn caller(&self, cx: &Context) -> String {
        cx.caller().unwrap().name.to_string()
    }

    async fn update(&self, broken: u32) -> Result<(), String> {
        if broken == self.0 { Err("disk full".into()) } else { Ok(()) }
    }

    async fn is_healthy(&self) -> bool {
        true
    }

    async fn receipts(&self, count: u32) -> impl Stream<Item = u32> {
        stream::iter(0..count)
    }
}

#[service(global, on = "&db", timeout = "60s")]
pub trait Stock {
    #[api(idempotent)]
    async fn count(&self) -> Option<u32>;
    /// Takes one second for each unit of the count.
    #[api(idempotent)]
    async fn recount(&self) -> Option<u32>;
    /// Always fails.
    #[api]
    async fn reorder(&self) -> Result<(), Status>;
    #[api]
    async fn purge(&self);
}

/// A replica with its count.
#[derive(Debug)]
pub struct Shelf(pub Option<u32>);

impl Stock for Shelf {
    async fn count(&self) -> Option<u32> {
        self.0
    }

    async fn recount(&self) -> Option<u32> {
        tokio::time::sleep(self.0.unwrap_or(0) * SECOND).await;
        self.0
    }

    async fn reorder(&self) -> Result<(), Status> {
        Err(Status::new("no_supplier", 500, "no supplier"))
    }

    async fn purge(&self) {}
}

/// The replicas of `Stock`.
pub const REPLICAS: [&str; 3] = ["db-1", "db-2", "db-3"];

pub fn topology() -> Topology {
    REPLICAS.iter().fold(Topology::new(), |nodes, name| nodes.node(*name, ["db"]).unwrap())
}

#[service(global, keyed, timeout = "60s")]
pub trait Ledger {
    #[api(idempotent)]
    async fn book(&self, cx: &Context, entry: &str);
}

struct Account(Key, Log);

impl Ledger for Account {
    async fn book(&self, cx: &Context, entry: &str) {
        let tenant = cx.headers().get("tenant").unwrap_or("-");
        self.1.add(format!("{} {entry} {tenant}", self.0));
    }
}

/// Logs each entry with its actor's key and its tenant. The loader fails for the key `broken`.
pub fn ledgers(log: &Log) -> Service {
    let log = log.clone();
    Service::keyed(move |key: Key| {
        std::future::ready(if key.as_str() == "broken" {
            Err(nebula::Error::msg("the database is down"))
        } else {
            Ok(Account(key, log.clone()))
        })
    })
}

pub fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort();
    items
}
