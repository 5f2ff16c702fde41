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
    pub p99_micros: f64,
    /// The CPU time of the client and the servers per call.
    pub cpu_micros: f64,
    /// The cores that other processes kept busy.
    pub other_cores: f64,
    pub is_on_transport: bool,
}

pub struct Row {
    pub workload: &'static Workload,
    /// By candidate. A candidate that cannot express the workload has no rounds.
    pub rounds: Vec<Vec<Round>>,
}

pub fn heading(rounds: usize, slice: u64) -> Result<String, Failure> {
    Ok(format!(
        "# Calls\n\n{}\nEach number is the median of {rounds} interleaved rounds of {slice} ms. \
         Ratios are computed within each round,\nand have their quartiles in brackets. {}, {}. \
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
    format!(
        "\n## {title}\n\nOther processes kept {others:.2} cores busy in the median round. \
         Rounds in which a link fell back to QUIC: {fallbacks}.\n{}{}{}",
        table("calls per second", names, &closed, |round| round.rate),
        table("p99 in µs, open loop", names, &open, |round| round.p99_micros),
        table("CPU time per call in µs", names, &closed, |round| round.cpu_micros),
    )
}

fn table(title: &str, names: &[&str], rows: &[&Row], value: fn(&Round) -> f64) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = format!("\n| {title} | {} |", names.join(" | "));
    text.extend(names[1..].iter().map(|name| format!(" ÷ {name} |")));
    text += &format!("\n|---|{}\n", "---:|".repeat(2 * names.len() - 1));
    for Row { workload, rounds } in rows {
        text += &match workload.load {
            Load::Callers(count) => format!("| {count} × {} |", workload.title),
            Load::Rate(rate) => format!("| {rate}/s × {} |", workload.title),
        };
        let medians = rounds.iter().map(|rounds| {
            let [_, median, _] = quartiles(rounds.iter().map(value))?;
            Some(format!("{median:.*}", usize::from(median < 100.0)))
        });
        let ratios = rounds[1..].iter().map(|other| {
            let ratios = rounds[0].iter().zip(other).map(|(a, b)| value(a) / value(b));
            let [low, median, high] = quartiles(ratios)?;
            Some(format!("{median:.2} ({low:.2}–{high:.2})"))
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
