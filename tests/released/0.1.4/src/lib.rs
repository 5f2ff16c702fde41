//! The services and helpers that the tests and the binary of this release share.

#[path = "../../0.1.0/src/postgres.rs"]
mod postgres;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt as _;
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::{Service, event};
pub use postgres::Postgres;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

pub const SECOND: Duration = Duration::from_secs(1);
/// Only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(60);

pub fn stored(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("stored-70dcba00").join(name)
}

/// Polls the condition until it holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !holds().await {
            sleep(SECOND / 20).await;
        }
    };
    timeout(PATIENCE, poll).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}

#[event(key = number, from_leaves, idempotent)]
#[derive(Debug, Deserialize, Serialize)]
pub struct Order {
    pub number: u32,
}

#[service(global)]
pub trait Catalog {
    #[api(idempotent)]
    async fn host(&self) -> String;
    /// Fails with the name of its node, because a stored call discards a value.
    #[api(idempotent)]
    async fn locate(&self) -> Result<(), String>;
    /// Never finds anything.
    #[api(idempotent)]
    async fn find(&self) -> Option<u32>;
}

/// A replica, with the name of its node.
#[derive(Clone, Debug)]
pub struct Replica(pub String);

impl Catalog for Replica {
    async fn host(&self) -> String {
        self.0.clone()
    }

    async fn locate(&self) -> Result<(), String> {
        Err(self.0.clone())
    }

    async fn find(&self) -> Option<u32> {
        None
    }
}

#[service(global)]
pub trait Archive {
    /// Returns the number of items.
    #[api]
    async fn upload(&self, items: Incoming<u32>) -> usize;
    /// Waits a moment for the first item, and returns whether it then has a deadline to extend.
    #[api(timeout = "30s")]
    async fn extend(&self, cx: &Context, items: Incoming<u32>) -> bool;
    /// Sends the number of items, after the whole input.
    #[api(idle = "3s")]
    async fn tally(&self, items: Incoming<u32>) -> impl Stream<Item = usize>;
}

#[derive(Debug)]
pub struct Tape;

impl Archive for Tape {
    async fn upload(&self, items: Incoming<u32>) -> usize {
        items.count().await
    }

    async fn extend(&self, cx: &Context, mut items: Incoming<u32>) -> bool {
        let is_waiting = timeout(SECOND / 2, items.next()).await.is_err();
        is_waiting && cx.remaining() <= 30 * SECOND && cx.extend(40 * SECOND).is_ok()
    }

    async fn tally(&self, items: Incoming<u32>) -> impl Stream<Item = usize> {
        futures_util::stream::once(items.count())
    }
}

#[service(global, keyed, timeout = "60s")]
pub trait Basket {
    #[api]
    async fn add(&mut self, item: u32);
    #[api(idempotent)]
    async fn items(&self) -> Vec<u32>;
}

struct Items(Vec<u32>);

impl Basket for Items {
    async fn add(&mut self, item: u32) {
        self.0.push(item);
    }

    async fn items(&self) -> Vec<u32> {
        self.0.clone()
    }
}

/// The message with which the loader of the basket `broken` fails.
pub const LOAD_ERROR: &str = "the basket is unreadable";

pub fn baskets() -> Service {
    Service::keyed(async |key: Key| match key.as_str() {
        "broken" => Err(LOAD_ERROR),
        _ => Ok(Items(Vec::new())),
    })
}

#[service(leaves)]
pub trait Till {
    #[api(idempotent)]
    async fn ping(&self);
}

#[derive(Debug)]
pub struct Device;

impl Till for Device {
    async fn ping(&self) {}
}
