//! Formats the rounds as Markdown.
//!
//! A ratio is the median of the ratios within each round, so that a change of the machine's speed
//! affects both candidates alike.

use harness::Failure;
use harness::versions::locked;
use peers::workloads::{Load, Workload};

#[derive(Clone)]
pub struct Round {
    /// Calls per second.
    pub rate: f64,
    /// The CPU time of the client and the servers per call.
    pub cpu_micros: f64,
    /// The cores that other processes kept busy.
    pub other_cores: f64,
    pub is_on_transport: bool,
}

pub struct Row<'a> {
    pub workload: &'a Workload,
    /// By candidate. A candidate that cannot express the workload has no rounds.
    pub rounds: Vec<Vec<Round>>,
    /// By candidate: the median and p99 of the calls of all rounds, in µs.
    pub percentiles: Vec<Option<[f64; 2]>>,
}

pub fn heading(rounds: usize, slice: u64) -> Result<String, Failure> {
    Ok(format!(
        "# Calls\n\n{}\nEach number is the median of {rounds} interleaved rounds of {slice} ms per three providers. \
         Ratios are computed within each round,\nand have their quartiles in brackets. Percentiles cover all rounds. {}, {}. \
         See the [method](../README.md#calls).\n",
        harness::machine::provenance()?,
        locked("tarpc"),
        locked("tonic"),
    ))
}

pub fn part(title: &str, names: &[&str], rows: &[Row]) -> String {
    let rounds = || rows.iter().flat_map(|row| &row.rounds).flatten();
    let [_, others, _] = quartiles(rounds().map(|round| round.other_cores)).unwrap_or_default();
    let fallbacks = rounds().filter(|round| !round.is_on_transport).count();
    let (open, closed): (Vec<_>, Vec<_>) =
        rows.iter().partition(|row| matches!(row.workload.load, Load::Rate(_)));
    let all = Vec::from_iter(rows);
    format!(
        "\n## {title}\n\nOther processes kept {others:.2} cores busy in the median round. \
         Rounds in which a link fell back to QUIC: {fallbacks}.\n{}{}{}{}",
        table("calls per second", names, &closed, |row| row.by_round(|round| round.rate)),
        table("median in µs", names, &open, |row| row.percentile(0)),
        table("p99 in µs", names, &all, |row| row.percentile(1)),
        table("CPU time per call in µs", names, &closed, |row| row.by_round(|it| it.cpu_micros)),
    )
}

/// The values of a row, by candidate.
type Values = Vec<Vec<f64>>;

impl Row<'_> {
    fn by_round(&self, value: fn(&Round) -> f64) -> Values {
        self.rounds.iter().map(|rounds| rounds.iter().map(value).collect()).collect()
    }

    fn percentile(&self, index: usize) -> Values {
        self.percentiles.iter().map(|it| Vec::from_iter(it.map(|it| it[index]))).collect()
    }
}

fn table(title: &str, names: &[&str], rows: &[&Row], values: fn(&Row) -> Values) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = format!("\n| {title} | {} |", names.join(" | "));
    text.extend(names[1..].iter().map(|name| format!(" ÷ {name} |")));
    text += &format!("\n|---|{}\n", "---:|".repeat(2 * names.len() - 1));
    for row in rows {
        let (workload, rounds) = (row.workload, values(row));
        text += &match workload.load {
            Load::Callers(count) => format!("| {count} × {} |", workload.title),
            Load::Rate(rate) => format!("| {rate}/s × {} |", workload.title),
        };
        let medians = rounds.iter().map(|rounds| {
            let [_, median, _] = quartiles(rounds.iter().copied())?;
            let decimals = usize::from(median < 100.0) + usize::from(median < 2.0);
            Some(format!("{median:.decimals$}"))
        });
        let ratios = rounds[1..].iter().map(|other| {
            let ratios = rounds[0].iter().zip(other).map(|(a, b)| a / b);
            let [low, median, high] = quartiles(ratios)?;
            let spread = (other.len() > 1).then(|| format!(" ({low:.2}–{high:.2})"));
            Some(format!("{median:.2}{}", spread.unwrap_or_default()))
        });
        text.extend(medians.chain(ratios).map(|cell| format!(" {} |", cell.unwrap_or_default())));
        text += "\n";
    }
    text
}

fn quartiles(values: impl Iterator<Item = f64>) -> Option<[f64; 3]> {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    (!values.is_empty()).then(|| [1, 2, 3].map(|number| values[values.len() * number / 4]))
}
