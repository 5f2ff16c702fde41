//! The program whose data `write-samples` stores. Samples depend on its names and types.

use std::collections::BTreeSet;

use nebula::lock::RecurringJob;
use nebula::prelude::*;
use nebula::shared::{Counter, Key, Map, Register, Set};
use nebula::{Service, Share, keyed};
use serde::{Deserialize, Serialize};

use crate::{CENTURY, Log};

/// The names of the Raft voters, which are also those of their data directories.
pub const VOTERS: [&str; 3] = ["db-1", "db-2", "db-3"];

pub const HITS: Key<Counter> = Key::new("hits");
pub const BANNER: Key<Register<String>> = Key::new("banner");
pub const BANNED: Key<Set<String>> = Key::new("banned");
pub const USERS: Key<Map<u64, User>> = Key::new("users");

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct User {
    name: String,
    age: Option<u8>,
    tags: BTreeSet<String>,
}

pub fn ada() -> User {
    User { name: "Ada".into(), age: Some(36), tags: BTreeSet::from(["vip".to_owned()]) }
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Letter {
    text: String,
    post: Post,
    note: Option<String>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum Post {
    Plain,
    Insured { cents: u64 },
}

pub fn letter() -> Letter {
    Letter { text: "Grüße".into(), post: Post::Insured { cents: 1 << 40 }, note: None }
}

#[service(global)]
pub trait Mail {
    #[api(idempotent, timeout = "10m")]
    async fn send(&self, cx: &Context, to: String, letter: Letter) -> Result<(), String>;
}

/// Logs each receiver with its tenant.
#[derive(Clone, Debug, Default)]
pub struct Office {
    pub log: Log,
    pub is_closed: bool,
}

impl Mail for Office {
    async fn send(&self, cx: &Context, to: String, sent: Letter) -> Result<(), String> {
        if self.is_closed {
            return Err("the office is closed".into());
        }
        if sent != letter() {
            return Err(format!("another letter: {sent:?}"));
        }

        self.log.add(cx.header("tenant").map_or(to.clone(), |tenant| format!("{to} of {tenant}")));
        Ok(())
    }
}

#[service(global, keyed, timeout = "15s")]
pub trait Cart {
    #[api(idempotent)]
    async fn remind(&mut self);
}

struct ShoppingCart {
    key: keyed::Key,
    log: Log,
}

impl Cart for ShoppingCart {
    async fn remind(&mut self) {
        self.log.add(format!("{} is reminded", self.key));
    }
}

/// Logs each reminder with the key of its actor.
pub fn carts(log: &Log) -> Service {
    let log = log.clone();
    Service::keyed(move |key: keyed::Key| {
        std::future::ready(Ok::<_, Status>(ShoppingCart { key, log: log.clone() }))
    })
}

#[service(global)]
pub trait Catalog {
    #[api(idempotent)]
    async fn host(&self) -> String;
    /// Fails with the name of its node, because a stored call discards a value.
    #[api(idempotent)]
    async fn locate(&self) -> Result<(), String>;
}

/// A replica, with the name of its node.
#[derive(Debug)]
pub struct Replica(pub String);

impl Catalog for Replica {
    async fn host(&self) -> String {
        self.0.clone()
    }

    async fn locate(&self) -> Result<(), String> {
        Err(self.0.clone())
    }
}

/// Clients with each routing option that a stored call keeps, and the file that has a call of each.
pub fn routed_clients(node: &Node) -> Vec<(String, CatalogClient)> {
    let catalog = CatalogClient::new(node);
    let mut clients = vec![("calls/prefer.cbor".into(), catalog.with(|it| it.prefer(sel!(&c))))];
    for key in 0..4 {
        let share = Share::new(sel!(&b), 0.5).unwrap();
        let shared = catalog.with(|it| it.share(share).share_key(key));
        let sticky = catalog.with(|it| it.policy(Policy::sticky(key)));
        clients.push((format!("calls/share-{key}.cbor"), shared));
        clients.push((format!("calls/sticky-{key}.cbor"), sticky));
    }
    clients
}

/// Starts a periodic job that logs its name once in a century.
pub fn rare_job(node: &Node, name: &'static str, log: &Log) -> RecurringJob {
    let log = log.clone();
    node.every(name, CENTURY, move |_| {
        log.add(name);
        std::future::ready(())
    })
}
