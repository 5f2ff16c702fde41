//! The cases of Macula's tests for replicated data types, with their numbers in
//! nebula/tests/docs/conformance/macula.md.
//!
//! The nodes here have no network. Each row lists the nodes' operations, and the value after
//! merging all replicas. It is checked for every merge order, every grouping and repeated merges.

use std::sync::Arc;

use Step::{Add, Insert, Put, Remove, Send, Set};

use crate::state::encoded::Encoded;
use crate::state::protocol::ExchangeProtocol as _;
use crate::state::replicated::logic::exchange::ReplicatedState;
use crate::state::replicated::logic::replica::Replica;
use crate::state::replicated::logic::versions::{Kind, ObjectId, Seen, ValueLocation};

/// Node indices. `A` has the lowest writer id.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// The orders in which the replicas are merged.
const ORDERS: [[usize; 3]; 6] = [[A, B, C], [A, C, B], [B, A, C], [B, C, A], [C, A, B], [C, B, A]];

/// An operation. The first field is the node that performs it.
#[derive(Debug)]
enum Step {
    /// Sets the register at this wall-clock time.
    Set(usize, u64, &'static str),
    /// Adds to the counter.
    Add(usize, i64),
    /// Inserts a value into the set.
    Insert(usize, &'static str),
    /// Inserts a key with a value into the map.
    Put(usize, &'static str, &'static str),
    /// Removes a value from the set, or a key from the map.
    Remove(usize, &'static str),
    /// Sends the node's full state to another node.
    Send(usize, usize),
}

/// The case number, the steps, and the expected value.
type Case = (u8, &'static [Step], &'static str);

#[test]
fn registers_pass_the_cases_of_macula() {
    let cases: [Case; 12] = [
        (1, &[], ""),
        (1, &[Set(A, 5, "x")], "x"),
        (2, &[Set(A, 1, "x"), Set(A, 2, "y"), Set(A, 3, "z")], "z"),
        // Unlike in Macula, a causally later write wins, even if the writer's clock is behind.
        (2, &[Set(A, 3, "x"), Set(A, 3, "y"), Set(A, 1, "z")], "z"),
        (2, &[Set(A, 3, "x"), Send(A, B), Set(B, 1, "y")], "y"),
        (3, &[Set(A, 100, "old"), Set(B, 200, "new")], "new"),
        (3, &[Set(A, 300, "new"), Set(B, 100, "old")], "new"),
        (3, &[Set(A, 100, "of a"), Set(B, 100, "of b")], "of a"),
        (3, &[Set(A, 100, "z"), Set(B, 100, "y")], "z"),
        (4, &[Set(A, 1, "x"), Set(B, 2, "y")], "y"),
        (4, &[Set(A, 2, "x"), Set(B, 3, "y"), Set(C, 1, "z")], "y"),
        (4, &[Set(A, 2, "x"), Set(B, 3, "y"), Set(C, 3, "z")], "y"),
    ];
    check(Kind::REGISTER, &cases);
}

#[test]
fn sets_pass_the_cases_of_macula() {
    let cases: [Case; 13] = [
        (5, &[], ""),
        (5, &[Insert(A, "foo")], "foo"),
        (5, &[Insert(A, "a"), Insert(A, "b"), Insert(A, "c")], "a b c"),
        (5, &[Insert(A, "foo"), Insert(A, "foo"), Insert(A, "foo")], "foo"),
        (6, &[Insert(A, "a"), Insert(A, "b"), Remove(A, "a")], "b"),
        (6, &[Insert(A, "a"), Remove(A, "b")], "a"),
        (6, &[Insert(A, "a"), Send(A, B), Remove(B, "a")], ""),
        (7, &[Insert(A, "a"), Insert(B, "b")], "a b"),
        (7, &[Insert(A, "a"), Insert(A, "b"), Insert(B, "b"), Insert(B, "c")], "a b c"),
        (7, &[Insert(A, "a"), Insert(B, "b"), Insert(C, "a"), Insert(C, "c")], "a b c"),
        (8, &[Insert(A, "a"), Remove(A, "a"), Insert(A, "a")], "a"),
        (8, &[Insert(A, "a"), Send(A, B), Remove(A, "a"), Send(A, B), Insert(B, "a")], "a"),
        // Concurrent operations.
        (8, &[Insert(A, "a"), Send(A, B), Remove(A, "a"), Insert(B, "a")], "a"),
    ];
    check(Kind::SET, &cases);
}

#[test]
fn counters_pass_the_cases_of_macula() {
    let cases: [Case; 15] = [
        (11, &[], "0"),
        (11, &[Add(A, 1)], "1"),
        (11, &[Add(A, 5)], "5"),
        (11, &[Add(A, 3), Add(A, 7)], "10"),
        (11, &[Add(A, 3), Add(B, 5)], "8"),
        (11, &[Add(A, 3), Add(B, 5), Add(C, 2)], "10"),
        (11, &[Add(A, 3), Send(A, B), Add(B, 5), Add(A, 1)], "9"),
        // Differs from Macula, which rejects these operations for a grow-only counter.
        (11, &[Add(A, 3), Add(A, 0), Add(A, -1)], "2"),
        (12, &[Add(A, 1), Add(A, 5)], "6"),
        (12, &[Add(A, 10), Add(A, -1), Add(A, -3)], "6"),
        (12, &[Add(A, 5), Add(A, -2), Add(A, 3), Add(A, -1)], "5"),
        (12, &[Add(A, -5)], "-5"),
        (12, &[Add(A, 10), Add(B, -3)], "7"),
        (12, &[Add(A, 10), Add(B, -3), Add(C, -20)], "-13"),
        (12, &[Add(A, 10), Send(A, B), Add(B, -3), Send(B, C), Add(C, -7)], "0"),
    ];
    check(Kind::COUNTER, &cases);
}

#[test]
fn maps_pass_the_cases_of_macula() {
    let cases: [Case; 6] = [
        (13, &[], ""),
        (13, &[Put(A, "k", "1")], "k=1"),
        (13, &[Put(A, "k", "1"), Remove(A, "k")], ""),
        // Unlike in Macula, a node that still has the key does not resurrect it.
        (13, &[Put(A, "k", "1"), Send(A, B), Remove(A, "k")], ""),
        (13, &[Put(A, "k", "1"), Put(A, "l", "2")], "k=1 l=2"),
        (13, &[Put(A, "k", "1"), Put(A, "k", "2")], "k=2"),
    ];
    check(Kind::MAP, &cases);
}

fn check(kind: Kind, cases: &[Case]) {
    let object = Arc::new(ObjectId { kind, name: "test".into() });
    for (number, steps, expected) in cases {
        let mut merged = Vec::new();
        for [x, y, z] in ORDERS {
            // Merges as `(from, to)` pairs. In the end, `x` has all changes.
            let one_by_one = vec![(y, x), (z, x)];
            let grouped = vec![(z, y), (y, x)];
            let repeated = vec![(y, x), (y, x), (z, x), (y, x), (x, x)];
            for merges in [one_by_one, grouped, repeated] {
                let mut nodes = [1, 2, 3].map(|run| ReplicatedState::new(Replica::new(run)));
                steps.iter().for_each(|step| take(step, &mut nodes, &object));
                merges.iter().for_each(|&(from, to)| merge(&mut nodes, from, to));
                let shown = show(&mut nodes[x], &object);
                assert_eq!(shown, *expected, "case {number}: {steps:?}, merged by {merges:?}");
                // Compare the timestamps too.
                merged.push(nodes[x].replica.delta(&Seen::default()).map(|all| all.values));
            }
        }
        merged.dedup();
        assert_eq!(merged.len(), 1, "case {number}: {steps:?}: {merged:?}");
    }
}

fn take(step: &Step, nodes: &mut [ReplicatedState; 3], object: &Arc<ObjectId>) {
    let location =
        |key: &str| ValueLocation { object: Arc::clone(object), key: key.as_bytes().into() };
    let mut put = |node: usize, time, key, value: &str| {
        nodes[node].replica.put(location(key), time, value.as_bytes().into()).unwrap();
    };
    match *step {
        Set(node, time, value) => put(node, time, "", value),
        Insert(node, value) => put(node, 0, value, ""),
        Put(node, key, value) => put(node, 0, key, value),
        Remove(node, key) => {
            nodes[node].replica.remove(&location(key));
        }
        Add(node, number) => {
            let counter = nodes[node].open_counter(object);
            counter.add(number);
            nodes[node].flush_buffered();
        }
        Send(from, to) => merge(nodes, from, to),
    }
}

/// Merges the full state of `from` into `to`, which may be the same node.
fn merge(nodes: &mut [ReplicatedState; 3], from: usize, to: usize) {
    if let Some(all) = nodes[from].replica.delta(&Seen::default()) {
        nodes[to].merge(all).unwrap();
    }
}

/// The user-visible value of an object.
fn show(node: &mut ReplicatedState, object: &Arc<ObjectId>) -> String {
    let store = &node.replica.store;
    let entries = |show: fn((&Encoded, &Encoded)) -> String| {
        store.entries(object).map(show).collect::<Vec<_>>().join(" ")
    };
    match object.kind {
        Kind::REGISTER => store.get(object, &[]).map(text).unwrap_or_default(),
        Kind::SET => entries(|(value, _)| text(value)),
        Kind::MAP => entries(|(key, value)| text(key) + "=" + &text(value)),
        _ => {
            let sum = store.sum(object);
            assert_eq!(node.open_counter(object).sum(), sum);
            sum.to_string()
        }
    }
}

fn text(encoded: &Encoded) -> String {
    String::from_utf8(encoded.to_vec()).unwrap()
}
