//! The services and sample files that the tests and the binary of this release share.

#[path = "../../0.1.0/src/postgres.rs"]
mod postgres;
mod samples;

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::pubsub::{Event, Received, Subscription};
use nebula::{Service, event};
pub use postgres::Postgres;
pub use samples::{REALM, Samples, stored};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

pub const SECOND: Duration = Duration::from_secs(1);
/// Only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Polls the condition until it holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !holds().await {
            sleep(SECOND / 50).await;
        }
    };
    timeout(PATIENCE, poll).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}

#[event(key = product, to_leaves, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
pub struct Price {
    pub product: String,
    pub cents: u32,
}

pub fn price(product: &str, cents: u32) -> Price {
    Price { product: product.into(), cents }
}

/// Its key is not a string.
#[event(key = order, from_leaves, idempotent)]
#[derive(Debug, Deserialize, Serialize)]
pub struct Sold {
    pub order: i64,
}

/// Returns the next event, and panics on a `Missed`.
pub async fn next<E: Event>(events: &mut Subscription<E>) -> Received<E> {
    let next = timeout(PATIENCE, events.next()).await.expect("no event");
    next.expect("the subscription has ended").unwrap_or_else(|missed| panic!("{missed}"))
}

#[service(global, on = "&db", timeout = "60s")]
pub trait Stock {
    #[api(idempotent)]
    async fn count(&self) -> u32;
    #[api(idempotent)]
    async fn tenant(&self, cx: &Context) -> Option<String>;
    /// Always fails.
    #[api(idempotent)]
    async fn reorder(&self) -> Result<(), String>;
    #[api(idempotent)]
    async fn purge(&self);
}

/// A replica with its count.
#[derive(Debug)]
pub struct Shelf(pub u32);

impl Stock for Shelf {
    async fn count(&self) -> u32 {
        self.0
    }

    async fn tenant(&self, cx: &Context) -> Option<String> {
        cx.header("tenant").map(str::to_owned)
    }

    async fn reorder(&self) -> Result<(), String> {
        Err("no supplier".into())
    }

    async fn purge(&self) {}
}

/// More than the default of 512.
pub const STREAMS: usize = 600;

#[service(global, timeout = "60s")]
pub trait Files {
    #[api(idempotent)]
    async fn sync(&self);
    /// Sends one chunk of this length.
    #[api]
    async fn download(&self, length: usize) -> impl Stream<Item = Bytes>;
    /// Returns the number of bytes, or `None` if the upload is aborted.
    #[api]
    async fn upload(&self, chunks: Incoming<Bytes>) -> Option<u64>;
    /// Sends the number of items, after the whole input.
    #[api(idle = "3s")]
    async fn tally(&self, items: Incoming<u32>) -> impl Stream<Item = usize>;
    /// Sends one item, and stays open.
    #[api(max_concurrent = 600)]
    async fn follow(&self) -> impl Stream<Item = u32>;
}

#[derive(Debug)]
pub struct Disk;

impl Files for Disk {
    async fn sync(&self) {}

    async fn download(&self, length: usize) -> impl Stream<Item = Bytes> {
        stream::iter([Bytes::from(vec![7; length])])
    }

    async fn upload(&self, chunks: Incoming<Bytes>) -> Option<u64> {
        tokio::io::copy(&mut chunks.into_reader(), &mut tokio::io::sink()).await.ok()
    }

    async fn tally(&self, items: Incoming<u32>) -> impl Stream<Item = usize> {
        stream::once(items.count())
    }

    async fn follow(&self) -> impl Stream<Item = u32> {
        stream::iter([7]).chain(stream::pending())
    }
}

/// Opens as many streams as `follow` declares, and reads an item of each while all are open.
pub async fn open_many_streams(node: &Node) {
    let (files, mut open) = (FilesClient::new(node), Vec::new());
    for _ in 0..STREAMS {
        open.push(files.follow().await.unwrap());
    }
    for stream in &mut open {
        assert_eq!(stream.next().await, Some(Ok(7)));
    }
}

/// More than a mailbox holds.
pub const CASTS: u32 = 1500;

#[service(global, keyed, timeout = "60s")]
pub trait Journal {
    #[api(max_extensions = 2)]
    async fn append(&mut self, cx: &Context, number: u32);
    /// Returns the numbers, and how often the first `append` could extend its deadline.
    #[api(idempotent)]
    async fn read(&self) -> (Vec<u32>, usize);
}

#[derive(Default)]
struct Entries {
    numbers: Vec<u32>,
    extensions: usize,
}

impl Journal for Entries {
    async fn append(&mut self, cx: &Context, number: u32) {
        if self.numbers.is_empty() {
            self.extensions = (0..5).take_while(|_| cx.extend(SECOND).is_ok()).count();
            // Lets the mailbox fill up.
            sleep(2 * SECOND).await;
        }
        self.numbers.push(number);
    }

    async fn read(&self) -> (Vec<u32>, usize) {
        (self.numbers.clone(), self.extensions)
    }
}

pub fn journals() -> Service {
    Service::keyed(async |_: Key| Ok::<_, Status>(Entries::default()))
}

/// Casts faster than the actor runs, and returns the numbers that it has appended in the end.
pub async fn flood(node: &Node) -> Vec<u32> {
    let journal = JournalClient::new(node).key("ada");
    for number in 0..CASTS {
        journal.append(number).cast().await.unwrap();
    }
    let have_finished = async || {
        let counts = node.cast_counts();
        counts.begun == counts.answered + counts.failed
    };
    until("the casts", have_finished).await;
    let (numbers, extensions) = journal.read().await.unwrap();
    assert_eq!(extensions, 2, "the wait for capacity must not change the method's budget");
    numbers
}

#[service(leaves, timeout = "60s")]
pub trait Till {
    #[api(idempotent)]
    async fn caller(&self, cx: &Context) -> String;
    /// Returns the number of bytes.
    #[api(idempotent, idle = "1m")]
    async fn install(&self, image: Incoming<Bytes>) -> usize;
}

#[derive(Debug)]
pub struct Device;

impl Till for Device {
    async fn caller(&self, cx: &Context) -> String {
        cx.caller().unwrap().name.to_string()
    }

    async fn install(&self, image: Incoming<Bytes>) -> usize {
        image.fold(0, async |sum, chunk| sum + chunk.len()).await
    }
}
