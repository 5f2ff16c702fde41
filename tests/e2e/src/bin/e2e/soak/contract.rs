//! The services, events and shared objects of the soak test.

use std::time::Duration;

use nebula::prelude::*;
use nebula::shared::{Counter, Key, Map, Presence};
use nebula::stream::{self, StreamExt as _};
use nebula::{Result, event};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

/// Each server adds one when it starts.
pub const STARTS: Key<Counter> = Key::new("starts");
/// The client adds one with each write.
pub const WRITES: Key<Counter> = Key::new("writes");
pub const FLAGS: Key<Map<u64, u64>> = Key::new("flags");
pub const ONLINE: Key<Presence<String, u64>> = Key::new("online");

/// The capacity of `Work::narrow` in calls per second.
pub const NARROW_CAPACITY: u32 = 20;

#[service(global)]
pub trait Work {
    #[api(idempotent)]
    async fn find(&self, number: u64) -> u64;

    #[api]
    async fn add(&self, number: u64) -> u64;

    #[api(idempotent)]
    async fn echo(&self, text: String) -> String;

    #[api(max_concurrent = 2, queue = 4)]
    async fn narrow(&self);

    /// Streams the numbers below `end`.
    #[api]
    async fn download(&self, end: u64) -> impl Stream<Item = u64>;

    /// Returns the sum.
    #[api]
    async fn upload(&self, numbers: Incoming<u64>) -> u64;

    /// Writes to [`FLAGS`], and removes another key.
    #[api(idempotent)]
    async fn flag(&self, number: u64) -> Result<(), String>;

    /// Returns [`STARTS`] and [`WRITES`].
    #[api(idempotent)]
    async fn counters(&self) -> (i64, i64);
}

pub struct Worker(pub Node);

impl Work for Worker {
    async fn find(&self, number: u64) -> u64 {
        sleep(Duration::from_millis(20)).await;
        2 * number
    }

    async fn add(&self, number: u64) -> u64 {
        self.find(number).await
    }

    async fn echo(&self, text: String) -> String {
        text
    }

    async fn narrow(&self) {
        sleep(Duration::from_secs(2) / NARROW_CAPACITY).await;
    }

    async fn download(&self, end: u64) -> impl Stream<Item = u64> {
        stream::iter(0..end).then(|number| async move {
            sleep(Duration::from_millis(20)).await;
            number
        })
    }

    async fn upload(&self, mut numbers: Incoming<u64>) -> u64 {
        let mut sum = 0;
        while let Some(number) = numbers.next().await {
            sum += number;
        }
        sum
    }

    async fn flag(&self, number: u64) -> Result<(), String> {
        let flags = self.0.shared(FLAGS);
        let written = flags.insert(number % 32, number).and(flags.remove((number + 16) % 32));
        written.map(drop).map_err(|error| error.to_string())
    }

    async fn counters(&self) -> (i64, i64) {
        (self.0.shared(STARTS).get(), self.0.shared(WRITES).get())
    }
}

#[service(global, keyed)]
pub trait Cart {
    #[api]
    async fn add(&mut self) -> u64;
}

pub struct Items(u64);

impl Cart for Items {
    async fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

pub async fn load_cart(_: String) -> Result<Items> {
    Ok(Items(0))
}

/// Served by the remote cluster.
#[service(global)]
pub trait Stock {
    #[api(idempotent)]
    async fn count(&self, number: u64) -> u64;
}

pub struct Shelf;

impl Stock for Shelf {
    async fn count(&self, number: u64) -> u64 {
        2 * number
    }
}

/// From the client to all servers, and to their queue group.
#[event]
#[derive(Debug, Deserialize, Serialize)]
pub struct Order(pub u64);

/// From each server to the client.
#[event]
#[derive(Debug, Deserialize, Serialize)]
pub struct Heartbeat(pub u64);

/// From the remote cluster to the client.
#[event]
#[derive(Debug, Deserialize, Serialize)]
pub struct Price(pub u64);

#[service(leaves)]
pub trait Till {
    #[api(idempotent)]
    async fn total(&self, number: u64) -> u64;
}

pub struct Register;

impl Till for Register {
    async fn total(&self, number: u64) -> u64 {
        2 * number
    }
}

/// From a leaf to the client.
#[event(from_leaves)]
#[derive(Debug, Deserialize, Serialize)]
pub struct Sale(pub u64);
