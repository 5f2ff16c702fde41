//! The workloads, each with the columns and the rows of its table.

use harness::Failure;

use crate::candidates::{CANDIDATES, Candidate, find};
use crate::pair::Pair;

/// The sizes of items in bytes.
const LARGE: u64 = 64 << 10;
const SMALL: u64 = 64;
const GIB: f64 = (1 << 30) as f64;
const MB: f64 = 1e6;

/// The length of a round.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// The number of large items.
    pub items: u64,
    /// The duration of all other workloads, in ms.
    pub time: u64,
}

impl Scale {
    /// A fraction of this scale, used to grow windows and open connections before the measurement.
    fn warm_up(self) -> Self {
        Self { items: self.items / 8, time: self.time / 8 }
    }

    /// The total size of the large items in MiB.
    pub fn mib(self) -> u64 {
        (self.items * LARGE) >> 20
    }
}

/// A workload, run against several systems under test.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The name on the command line.
    pub id: &'static str,
    /// The heading of the workload's table.
    pub title: &'static str,
    /// The columns of the table.
    pub columns: Vec<Column>,
    /// The metrics in each column.
    pub figures: &'static [Metric],
    /// Two column names: the column that the targets apply to, and its baseline.
    pub compared: [&'static str; 2],
}

/// Measures one round, and returns a value for each metric.
type Measure = fn(&mut Pair, Scale) -> Result<Vec<f64>, Failure>;

/// A column of a table.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    /// The column heading.
    pub name: &'static str,
    /// The system under test.
    pub candidate: &'static Candidate,
    /// The function that measures a round.
    pub measure: Measure,
}

/// A row of a table.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The name of the metric, with its unit.
    pub name: &'static str,
    /// `None` if the metric is only informational.
    pub limit: Option<TargetLimit>,
}

/// The target of a metric.
#[derive(Clone, Copy, Debug)]
pub enum TargetLimit {
    /// An absolute lower bound.
    AtLeast(f64),
    /// A lower bound, as a multiple of the baseline column's value.
    AtLeastTimes(f64),
    /// An upper bound, as a multiple of the baseline column's value.
    AtMostTimes(f64),
}

const fn figure(name: &'static str) -> Metric {
    Metric { name, limit: None }
}

const fn limited(name: &'static str, limit: TargetLimit) -> Metric {
    Metric { name, limit: Some(limit) }
}

const TRANSFER: &[Metric] = &[
    limited("MB/s", TargetLimit::AtLeastTimes(0.9)),
    figure("CPU time of the server for 1 GiB, s"),
    figure("CPU time of the client for 1 GiB, s"),
];
const SMALL_ITEMS: &[Metric] = &[
    limited("items/s", TargetLimit::AtLeast(1e6)),
    figure("CPU time of the server for an item, ns"),
    figure("CPU time of the client for an item, ns"),
];
const FIRST_ITEM: &[Metric] =
    &[limited("p50, µs", TargetLimit::AtMostTimes(1.3)), figure("p99, µs")];
const MIXED: &[Metric] = &[
    limited("a call, p50, µs", TargetLimit::AtMostTimes(1.2)),
    limited("a call, p99, µs", TargetLimit::AtMostTimes(1.2)),
    limited("the busy stream, MB/s", TargetLimit::AtLeastTimes(0.8)),
];

/// All workloads.
///
/// # Errors
/// A system under test is missing.
pub fn all() -> Result<Vec<Workload>, Failure> {
    let each = |measure| {
        let column = |candidate: &'static Candidate| column(candidate, candidate.name, measure);
        CANDIDATES.iter().map(column).collect::<Vec<_>>()
    };
    let (quinn, nebula) = (find("quinn")?, find("nebula")?);
    let call = "nebula, a call";
    let mut first = each(first_item);
    first.push(column(nebula, call, calls));
    let (alone, beside) = ("without unread streams", "with 63 unread streams");
    Ok(vec![
        Workload {
            id: "large",
            title: "Items of 64 KiB",
            columns: each(download),
            figures: TRANSFER,
            compared: [nebula.name, quinn.name],
        },
        Workload {
            id: "small",
            title: "Items of 64 B",
            columns: each(small_items),
            figures: SMALL_ITEMS,
            compared: [nebula.name, quinn.name],
        },
        Workload {
            id: "first",
            title: "From the call to the first item, one stream at a time",
            columns: first,
            figures: FIRST_ITEM,
            compared: [nebula.name, call],
        },
        Workload {
            id: "upload",
            title: "Upload of items of 64 KiB",
            columns: [quinn, nebula].map(|one| column(one, one.name, upload)).to_vec(),
            figures: TRANSFER,
            compared: [nebula.name, quinn.name],
        },
        Workload {
            id: "unread",
            title: "1,000 calls/s and a busy stream, with 63 unread streams",
            columns: vec![
                column(nebula, alone, |pair, scale| mixed(pair, scale, 0)),
                column(nebula, beside, |pair, scale| mixed(pair, scale, 63)),
            ],
            figures: MIXED,
            compared: [beside, alone],
        },
    ])
}

fn column(candidate: &'static Candidate, name: &'static str, measure: Measure) -> Column {
    Column { name, candidate, measure }
}

fn download(pair: &mut Pair, scale: Scale) -> Result<Vec<f64>, Failure> {
    transfer(pair, scale, "download")
}

fn upload(pair: &mut Pair, scale: Scale) -> Result<Vec<f64>, Failure> {
    transfer(pair, scale, "upload")
}

fn transfer(pair: &mut Pair, scale: Scale, direction: &str) -> Result<Vec<f64>, Failure> {
    let [_] = pair.order(&format!("{direction} {LARGE} {}", scale.warm_up().items))?;
    let before = pair.cpu()?;
    let [seconds] = pair.order(&format!("{direction} {LARGE} {}", scale.items))?;
    let [server, client] = since(before, pair.cpu()?);
    let bytes = (scale.items * LARGE) as f64;
    Ok(vec![bytes / MB / seconds, server * GIB / bytes, client * GIB / bytes])
}

fn small_items(pair: &mut Pair, scale: Scale) -> Result<Vec<f64>, Failure> {
    let [_, _] = pair.order(&format!("read {SMALL} {}", scale.warm_up().time))?;
    let before = pair.cpu()?;
    let [items, seconds] = pair.order(&format!("read {SMALL} {}", scale.time))?;
    let [server, client] = since(before, pair.cpu()?);
    Ok(vec![items / seconds, server * 1e9 / items, client * 1e9 / items])
}

fn first_item(pair: &mut Pair, scale: Scale) -> Result<Vec<f64>, Failure> {
    latency(pair, scale, "first-items")
}

fn calls(pair: &mut Pair, scale: Scale) -> Result<Vec<f64>, Failure> {
    latency(pair, scale, "calls")
}

fn latency(pair: &mut Pair, scale: Scale, order: &str) -> Result<Vec<f64>, Failure> {
    let [_, _] = pair.order(&format!("{order} {}", scale.warm_up().time))?;
    let [p50, p99] = pair.order(&format!("{order} {}", scale.time))?;
    Ok(vec![p50, p99])
}

fn mixed(pair: &mut Pair, scale: Scale, unread: usize) -> Result<Vec<f64>, Failure> {
    let [p50, p99, bytes] = pair.order(&format!("mixed {unread} {LARGE} {}", scale.time))?;
    Ok(vec![p50, p99, bytes / MB])
}

fn since(before: [f64; 2], after: [f64; 2]) -> [f64; 2] {
    [after[0] - before[0], after[1] - before[1]]
}
