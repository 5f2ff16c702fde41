mod scenarios;
mod simulation;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::logic::cache::Cache;
use super::logic::message::{
    Coverage, MAX_KEY_BYTES, MAX_METADATA_BYTES, MAX_RECORDS, Reply, Request, Update, Value, encode,
};
use super::logic::placement::Placement;
use super::logic::store::{LEASE, Store};
use crate::identity::NodeId;

const SECOND: Duration = Duration::from_secs(1);

fn id(n: u8) -> NodeId {
    NodeId::from_bytes([n; 32])
}

fn value(ttl_seconds: u32) -> Value {
    Value { ttl: ttl_seconds * SECOND, metadata: Vec::new() }
}

/// A store whose only participant is node 1, and that node's first update.
fn store() -> (Store, Update) {
    let placement = Arc::new(Placement::new([(id(1), 1)]));
    let mut store = Store::default();
    store.set_placement(&placement);
    let changes = vec![("k".into(), Some(value(3)))];
    let complete_for = Some(placement.epoch());
    (store, Update { incarnation: 1, sequence: 1, base: None, complete_for, changes })
}

#[test]
fn format_1_is_unchanged() {
    let peer = "02".repeat(32);
    let expected = [
        "00010200010702016b013c00016d016c00",
        "01016b07",
        "02016b",
        "00",
        "01",
        "02",
        &format!("0301{peer}3c00016d0000"),
        &format!("0300000101{peer}"),
        "04013c00016d",
    ];
    let samples = super::fuzz::samples();
    let hex = |bytes: &Vec<u8>| String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    assert_eq!(Vec::from_iter(samples.iter().map(hex)), expected);
    samples.iter().for_each(|sample| super::fuzz::run(sample));

    let placement = Placement::new((1..=12).map(|n| (id(n), u64::from(n))));
    assert_eq!(placement.epoch(), 0xd5b2_b8ff_632c_326b);
    assert_eq!(Vec::from_iter(placement.owners("file/7")), [12, 1].map(id));
}

#[test]
fn oversized_keys_and_metadata_are_not_decoded() {
    let decodes = |key, metadata| {
        let value = Value { metadata: vec![0; metadata], ..value(1) };
        let update = Update { changes: vec![("k".repeat(key), Some(value))], ..store().1 };
        Request::decode(&encode(&Request::Update(update))).is_some()
    };
    assert!(decodes(MAX_KEY_BYTES, MAX_METADATA_BYTES));
    assert!(!decodes(MAX_KEY_BYTES + 1, 0));
    assert!(!decodes(1, MAX_METADATA_BYTES + 1));
}

#[test]
fn store_rejects_strangers_gaps_and_replays() {
    let (mut store, first) = store();
    let mut apply = |from, update| store.apply(id(from), update, Instant::now());
    assert_eq!(apply(2, first.clone()), Reply::UnknownPublisher);
    assert_eq!(apply(1, Update { incarnation: 0, ..first.clone() }), Reply::UnknownPublisher);
    assert_eq!(apply(1, first.clone()), Reply::Applied);
    assert_eq!(apply(1, Update { sequence: 3, base: Some(2), ..first.clone() }), Reply::OutOfSync);
    assert_eq!(apply(1, first), Reply::OutOfSync);
}

#[test]
fn store_drops_a_publisher_that_exceeds_its_limit() {
    let (mut store, first) = store();
    let now = Instant::now();
    let changes = (0..MAX_RECORDS).map(|n| (n.to_string(), Some(value(3)))).collect();
    assert_eq!(store.apply(id(1), Update { changes, ..first.clone() }, now), Reply::Applied);
    let one_more = Update { sequence: 2, base: Some(1), ..first };
    assert_eq!(store.apply(id(1), one_more, now), Reply::OutOfSync);
    assert_eq!(store.len(), 0);
}

#[test]
fn expired_record_or_lease_does_not_prove_absence() {
    let (mut store, first) = store();
    let epoch = first.complete_for.unwrap();
    let now = Instant::now();
    store.apply(id(1), first, now);
    let find = |key, age| {
        let found = store.find(key, epoch, now + age);
        (found.records, found.coverage)
    };
    assert_eq!(find("k", SECOND), (vec![(id(1), value(2))], Coverage::All));
    assert_eq!(find("k", 3 * SECOND), (vec![], Coverage::Only(vec![])));
    assert_eq!(find("other", 3 * SECOND), (vec![], Coverage::All));
    assert_eq!(find("other", LEASE), (vec![], Coverage::Only(vec![])));
}

#[test]
fn cache_keeps_the_latest_20_000_records_until_they_expire() {
    let mut cache = Cache::default();
    let now = Instant::now();
    (0..1000).for_each(|n| cache.insert(&n.to_string(), (), 50, now + SECOND));
    assert!((0..1000).filter(|n| cache.get(&n.to_string(), now).is_some()).eq(600..1000));
    assert_eq!(cache.get("999", now + SECOND), None);
}
