//! Initial sync: the time until a joining node has all entries of a `Presence` or a `Map`.

use harness::Failure;
use harness::table::Row;

use crate::cluster::FirstNode;

/// The number of entries.
const ENTRIES: usize = 10_000;
/// The number of joining nodes for each CRDT.
const NEWCOMERS: usize = 9;
/// The target in ms.
const TARGET: f64 = 200.0;

/// Measures the initial sync of new nodes from a node that has all entries.
///
/// # Errors
/// A process fails, or a joining node lacks entries.
pub fn measure() -> Result<Vec<Row>, Failure> {
    let mut first = FirstNode::start()?;
    let [] = first.process.order(&format!("track {ENTRIES}"))?;
    let [] = first.process.order(&format!("insert {ENTRIES}"))?;
    let mut rows = Vec::new();
    for (object, name) in [("presence", "Presence"), ("map", "Map")] {
        let mut times = Vec::new();
        for _ in 0..NEWCOMERS {
            let [time, keys] = first.join()?.order(&format!("sync {object}"))?;
            if keys != ENTRIES as f64 {
                return Err(format!("a joining node has only {keys} entries").into());
            }
            times.push(time);
        }
        times.sort_by(f64::total_cmp);
        let figure =
            format!("`{name}::synced` of a new node, 10,000 entries of 64 B: median, worst");
        let measured = [NEWCOMERS / 2, NEWCOMERS - 1].map(|at| times.get(at).copied());
        rows.push(Row::new(figure, "ms", measured.into_iter().flatten()).at_most([TARGET; 2]));
    }
    Ok(rows)
}
