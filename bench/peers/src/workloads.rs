//! The rows of the benchmark.

use std::collections::BTreeSet;

use bytes::Bytes;
use harness::Failure;
use serde_json::{Value, json};

use self::Load::{Callers, Rate};
use crate::messages::{
    Embeddings, File, Item, Items, Labels, OldItem, Order, Payment, Point, Series, Vector, Work,
};

pub const SERVERS: usize = 3;
pub const STREAM_ITEMS: usize = 256;
pub const LONG_STREAM_ITEMS: usize = 100_000;
pub const BURST_CASTS: usize = 10_000;

/// A method and its argument, which is also the expected reply.
#[derive(Clone, PartialEq)]
pub enum Call {
    Item(Item),
    Items(Items),
    File(File),
    Embeddings(Embeddings),
    Series(Series),
    Labels(Labels),
    Order(Order),
    Json(Value),
    OldItem(OldItem),
    Query(Item),
    /// All servers have the method, and the caller chooses the first by a selector.
    Selected(Item),
    /// The same, by its id.
    Addressed(Item),
    All(Item),
    Quorum(Item),
    /// The handler does not await.
    Raw(Bytes),
    /// The reply is a stream of [`STREAM_ITEMS`] copies.
    Download(Bytes),
    /// The reply is a stream of [`LONG_STREAM_ITEMS`] copies.
    Produce(Item),
    /// The argument is such a stream, and the reply is its last item.
    Consume(Item),
    /// [`BURST_CASTS`] casts, and then a call that returns when all of them are handled.
    Casts(Bytes),
    /// The same, to a handler that does not await.
    ReadyCasts(Bytes),
    Work(Work),
}

impl Call {
    /// The number of operations that the call counts as: its casts, its items, or one.
    pub fn operations(&self) -> usize {
        match self {
            Self::Produce(_) | Self::Consume(_) => LONG_STREAM_ITEMS,
            Self::Casts(_) | Self::ReadyCasts(_) => BURST_CASTS,
            _ => 1,
        }
    }

    pub fn is_burst(&self) -> bool {
        matches!(self, Self::Casts(_) | Self::ReadyCasts(_))
    }
}

#[derive(Clone, Copy)]
pub enum Load {
    /// Closed loop: each caller sends its next call when it has the previous reply.
    Callers(u32),
    /// Open loop: calls per second, regardless of the replies.
    Rate(u32),
}

pub struct Workload {
    pub id: String,
    pub load: Load,
    pub title: String,
    pub call: Box<dyn Fn() -> Call + Send + Sync>,
    /// Replaces one call in so many, and does not count for latency.
    pub mixed_in: Option<(usize, Work)>,
}

pub const fn majority_of(servers: usize) -> usize {
    servers / 2 + 1
}

/// The rows that compare the libraries.
pub fn messages() -> Vec<Workload> {
    vec![
        row("item-1", Callers(1), "a struct of five fields", || Call::Item(item(7))),
        row("item-64", Callers(64), "a struct of five fields", || Call::Item(item(7))),
        row("selector-64", Callers(64), "a call with a selector", || Call::Selected(item(7))),
        row("to-64", Callers(64), "a call with `to(node)`", || Call::Addressed(item(7))),
        row("items", Callers(8), "500 structs", || Call::Items(Items { items: items(500) })),
        row("file", Callers(8), "a struct with a `Vec<u8>` of 256 KiB", file),
        row("embeddings", Callers(8), "32 `Vec<f32>` of 768", embeddings),
        row("series", Callers(8), "5,000 `(i64, f64)`", series),
        row("labels", Callers(8), "a map of 100 strings", labels),
        row("all-1", Callers(1), "`all()`", || Call::All(item(7))),
        row("all-32", Callers(32), "`all()`", || Call::All(item(7))),
        row("quorum-32", Callers(32), "a majority", || Call::Quorum(item(7))),
        row("prost", Callers(8), "nested prost messages", order),
        row("json", Callers(8), "a `serde_json::Value` of 20 objects", || {
            Call::Json(json!(items(20)))
        }),
        row("old-types", Callers(64), "an older version of the struct", old_item),
        row("postgres", Callers(64), "a Postgres query", || Call::Query(item(7))),
        row("bytes-1", Callers(1), "`Bytes`, 64 B", || Call::Raw(bytes(64))),
        row("bytes-64", Callers(64), "`Bytes`, 64 B", || Call::Raw(bytes(64))),
        row("bytes-4k", Callers(8), "`Bytes`, 4 KiB", || Call::Raw(bytes(4 << 10))),
        row("bytes-64k", Callers(8), "`Bytes`, 64 KiB", || Call::Raw(bytes(64 << 10))),
        row("bytes-4m", Callers(1), "`Bytes`, 4 MiB", || Call::Raw(bytes(4 << 20))),
        row("stream-64", Callers(1), "a stream of 256 × 64 B", || Call::Download(bytes(64))),
        row("stream-64k", Callers(1), "a stream of 256 × 64 KiB", || {
            Call::Download(bytes(64 << 10))
        }),
        row("open-loop", Rate(10_000), "a struct of five fields", || Call::Item(item(7))),
        row("open-all", Rate(3_000), "`all()`", || Call::All(item(7))),
        row("cold", Rate(200), "a struct of five fields", || Call::Item(item(7))),
    ]
}

/// The rows for which nebula has a target.
pub fn targets() -> Vec<Workload> {
    let mut rows = messages();
    rows.retain(|row| ["item-1", "item-64", "all-32", "quorum-32"].contains(&row.id.as_str()));
    rows.extend([
        row("casts", Callers(1), "a cast of 100 B", || Call::Casts(bytes(100))),
        row("casts-ready", Callers(1), "a cast of 100 B, no await", || {
            Call::ReadyCasts(bytes(100))
        }),
        row("download", Callers(1), "an item of a download", || Call::Produce(item(7))),
        row("upload", Callers(1), "an item of an upload", || Call::Consume(item(7))),
    ]);
    rows
}

/// The rows with expensive handlers, which compare two builds of nebula.
pub fn handlers() -> Vec<Workload> {
    let mut rows = Vec::new();
    for (micros, verb) in
        [(5, "compute"), (20, "compute"), (100, "compute"), (5000, "compute"), (2000, "block")]
    {
        for when in ["before", "after"] {
            let work = Work { micros, blocks: verb == "block", is_after_await: when == "after" };
            for (mix, call, one_in) in [
                ("alone", Call::Work(work), None),
                ("mixed", Call::Item(item(7)), Some(20)),
                ("rare", Call::Work(Work::default()), Some(1000)),
            ] {
                let id = format!("{verb}-{micros}-{when}-{mix}");
                let title = format!("{verb} for {micros} µs {when} an await, {mix}");
                let row = row(&id, Callers(32), &title, move || call.clone());
                rows.push(Workload { mixed_in: one_in.map(|count| (count, work)), ..row });
            }
        }
    }
    rows
}

impl Workload {
    /// # Errors
    /// No workload has this id.
    pub fn find(id: &str) -> Result<Self, Failure> {
        let all = || messages().into_iter().chain(targets()).chain(handlers());
        all().find(|workload| workload.id == id).ok_or_else(|| {
            let ids = Vec::from_iter(BTreeSet::from_iter(all().map(|workload| workload.id)));
            format!("unknown workload `{id}`; use one of {}", ids.join(", ")).into()
        })
    }
}

fn row(
    id: &str,
    load: Load,
    title: &str,
    call: impl Fn() -> Call + Send + Sync + 'static,
) -> Workload {
    Workload { id: id.into(), load, title: title.into(), call: Box::new(call), mixed_in: None }
}

fn item(id: u64) -> Item {
    let (name, note) = (format!("item number {id}"), Some("ships within two days".to_owned()));
    Item { id, name, price: id as f64 + 0.25, in_stock: true, note }
}

fn items(count: u64) -> Vec<Item> {
    (0..count).map(item).collect()
}

fn old_item() -> Call {
    let Item { id, name, price, in_stock, .. } = item(7);
    Call::OldItem(OldItem { id, name, price, in_stock })
}

fn bytes(length: usize) -> Bytes {
    (0..length).map(|at| at as u8).collect()
}

fn file() -> Call {
    Call::File(File { name: "report.pdf".to_owned(), content: bytes(256 << 10).into() })
}

fn embeddings() -> Call {
    let vector = Vector { values: (0..768_u16).map(|at| f32::from(at).sin()).collect() };
    Call::Embeddings(Embeddings { vectors: vec![vector; 32] })
}

fn series() -> Call {
    let point = |at: i64| Point(1_700_000_000_000 + 1000 * at, (at as f64).sin());
    Call::Series(Series { points: (0..5000).map(point).collect() })
}

fn labels() -> Call {
    let label = |at| (format!("label-{at}"), format!("the value of label {at}"));
    Call::Labels(Labels { labels: (0..100).map(label).collect() })
}

fn order() -> Call {
    let payment = Some(Payment::Card("card-4242".to_owned()));
    Call::Order(Order {
        id: "order-1001".to_owned(),
        gift: Some(item(7)),
        lines: items(10),
        payment,
    })
}
