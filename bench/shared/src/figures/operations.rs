//! Latency of single CRDT reads and writes, on a node that replicates its changes to another node.

use harness::Failure;
use harness::table::Row;

use crate::cluster::FirstNode;

/// The number of entries in each CRDT.
const ENTRIES: usize = 10_000;
/// The targets in ns.
const COUNTER_GET: f64 = 50.0;
const COUNTER_ADD: f64 = 150.0;

/// Measures the operations.
///
/// # Errors
/// A process fails.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let mut first = FirstNode::start()?;
    let [] = first.process.order(&format!("track {ENTRIES}"))?;
    let [] = first.process.order(&format!("insert {ENTRIES}"))?;
    let mut other = first.join()?;
    for object in ["presence", "map"] {
        let [_, _] = other.order(&format!("sync {object}"))?;
    }
    let [get, add, present, price, insert] = first.process.order("operations")?;
    Ok(vec![
        Row::new("`Counter::get`", "ns", [get]).at_most([COUNTER_GET]),
        Row::new("`Counter::add`", "ns", [add]).at_most([COUNTER_ADD]),
        Row::new("`Presence::get`, 10,000 entries", "ns", [present]),
        Row::new("`Map::get`, 10,000 entries", "ns", [price]),
        Row::new("`Map::insert`, 10,000 entries", "ns", [insert]),
    ])
}
