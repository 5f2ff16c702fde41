//! The metrics, each with its own processes and table rows.

pub mod alone;
pub mod callers;
pub mod free;
pub mod holder_killed;
pub mod idle;
pub mod leader_killed;
pub mod next_holder;

use harness::table::Row;

use crate::servers::AllServers;

/// The number of rounds per metric.
const ROUNDS: usize = 5;

/// A row with nebula's values, which have targets, next to the values of the other servers.
fn rows<const N: usize>(
    all: &AllServers,
    figure: &str,
    unit: &'static str,
    values: impl IntoIterator<Item = [f64; N]>,
    add_targets: impl Fn(Row) -> Row,
) -> Vec<Row> {
    let (mut row, mut others) = (None, Vec::new());
    for (servers, values) in all.iter().zip(values) {
        match servers.other_product() {
            None => row = Some(add_targets(Row::new(figure, unit, values))),
            Some(name) => others.push((name, values)),
        }
    }
    let compare = |row: Row, (name, values)| row.compared_with(name, values);
    row.map(|row| others.into_iter().fold(row, compare)).into_iter().collect()
}

/// The median and the maximum.
fn median_and_worst(mut values: Vec<f64>) -> [f64; 2] {
    values.sort_by(f64::total_cmp);
    [values.len() / 2, values.len().saturating_sub(1)]
        .map(|at| values.get(at).copied().unwrap_or(f64::INFINITY))
}
