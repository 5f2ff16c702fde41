//! Formats the results as Markdown tables.

use std::fmt::Write;

use harness::targets::{self, TargetRow};

use crate::compare::{Plan, Results};
use crate::sample::{Sample, median, spread};
use crate::versions;
use crate::workload::{Measure, TargetLimit, Workload};

/// Minimum event size for which MB/s are also shown.
const LARGE: usize = 4 << 10;

/// A column heading, and a function that formats a candidate's samples as a cell.
type Column = (&'static str, Box<dyn Fn(&[Sample]) -> String>);

/// The settings, the versions and a table for each workload.
pub fn text(plan: &Plan, results: &[Results]) -> String {
    let mut text = settings(plan, results);
    let versions: Vec<_> = plan.candidates.iter().map(|one| versions::of(one.id)).collect();
    let _ = writeln!(text, "Versions: {}.\n", versions.join("; "));
    text += &targets::table(&results.iter().filter_map(target).collect::<Vec<_>>());
    for results in results {
        table(&mut text, results);
    }
    text
}

/// The target row of a workload, with nebula's value next to those of the other candidates.
fn target(results: &Results) -> Option<TargetRow> {
    let subscribers = results.workload.subscribers as f64;
    let rate = |samples: &[Sample]| median(samples, |one| one.delivered) / subscribers;
    let value = |samples: &[Sample]| match results.workload.limit {
        _ if samples.is_empty() => "failed".to_owned(),
        TargetLimit::PerSecond(_) => thousands(rate(samples)),
        TargetLimit::Micros(_) => {
            let times = [median(samples, |one| one.p50), median(samples, |one| one.p99)];
            times.map(|time| format!("{} µs", format_number(time))).join(", ")
        }
        TargetLimit::Times(_) => format!("{:.1} ×", p99_slowdown(samples)),
    };
    let (_, samples) = results.rows.iter().find(|(one, _)| one.id == "nebula")?;
    let (what, limit, met) = match results.workload.limit {
        TargetLimit::PerSecond(least) => {
            let limit = format!("≥ {}", thousands(least));
            ("events/s per subscriber", limit, rate(samples) >= least)
        }
        TargetLimit::Micros([p50, p99]) => {
            let met =
                median(samples, |one| one.p50) <= p50 && median(samples, |one| one.p99) <= p99;
            ("half of a round trip, p50, p99", format!("≤ {p50} µs, {p99} µs"), met)
        }
        TargetLimit::Times(most) => {
            ("call p99", format!("≤ {most} × alone"), p99_slowdown(samples) <= most)
        }
    };
    let others = results.rows.iter().filter(|(one, _)| one.id != "nebula");
    let others = others.map(|(one, samples)| format!("; {}: {}", one.name, value(samples)));
    Some(TargetRow {
        what: format!("{}: {what}", results.workload.title),
        limit,
        measured: [value(samples), others.collect()].concat(),
        met: (!samples.is_empty()).then_some(met),
    })
}

/// The ratio of call p99 with concurrent events to call p99 without events.
fn p99_slowdown(samples: &[Sample]) -> f64 {
    median(samples, |one| one.p99_beside) / median(samples, |one| one.p99)
}

/// The settings, and the background load from other programs.
fn settings(plan: &Plan, results: &[Results]) -> String {
    let (rounds, slice) = (plan.rounds, plan.times.slice.as_millis());
    let rows = results.iter().flat_map(|results| &results.rows);
    let samples: Vec<_> = rows.flat_map(|(_, samples)| samples).copied().collect();
    let usual = median(&samples, |sample| sample.others);
    let worst = samples.iter().map(|sample| sample.others).fold(0.0, f64::max);
    format!(
        "Medians of {rounds} rounds of {slice} ms each.\nOther programs \
         kept {usual:.2} cores busy in the median round and {worst:.2} in the worst.\n"
    )
}

fn table(text: &mut String, results: &Results) {
    let columns = columns(results.workload);
    let heads: Vec<_> = columns.iter().map(|(head, _)| *head).collect();
    let _ = writeln!(text, "\n### {}\n", results.workload.title);
    let _ = writeln!(text, "| candidate | {} |", heads.join(" | "));
    let _ = writeln!(text, "|---|{}", "---:|".repeat(columns.len()));
    for (candidate, samples) in &results.rows {
        let cells = columns.iter().map(|(_, cell)| match samples.as_slice() {
            [] => "failed".to_owned(),
            samples => cell(samples),
        });
        let cells: Vec<_> = cells.collect();
        let _ = writeln!(text, "| {} | {} |", candidate.name, cells.join(" | "));
    }
}

fn columns(workload: &Workload) -> Vec<Column> {
    let bytes = workload.bytes as f64;
    match workload.measure {
        Measure::Throughput => {
            let mut columns = vec![
                column("published/s", |all| thousands(median(all, |one| one.published))),
                column("delivered/s", |all| thousands(median(all, |one| one.delivered))),
                column("±", |all| format!("{:.0} %", spread(all, |one| one.delivered) * 100.0)),
            ];
            if workload.bytes >= LARGE {
                columns.push(column("delivered MB/s", move |all| {
                    format!("{:.0}", median(all, |one| one.delivered) * bytes / 1e6)
                }));
            }
            columns.push(column("CPU µs", |all| format_number(median(all, |one| one.cpu))));
            columns.push(column("lost", |all| share(all, |one| one.lost)));
            columns.push(column("out of order", |all| share(all, |one| one.out_of_order)));
            columns
        }
        Measure::Latency => vec![
            column("p50 µs", |all| format_number(median(all, |one| one.p50))),
            column("p99 µs", |all| format_number(median(all, |one| one.p99))),
            column("CPU µs", |all| format_number(median(all, |one| one.cpu))),
        ],
        Measure::Calls => vec![
            column("p50 alone, µs", |all| format_number(median(all, |one| one.p50))),
            column("p99 alone, µs", |all| format_number(median(all, |one| one.p99))),
            column("p99 during events, µs", |all| {
                format_number(median(all, |one| one.p99_beside))
            }),
            column("ratio", |all| format!("{:.2}", p99_slowdown(all))),
            column("events/s", |all| thousands(median(all, |one| one.delivered))),
        ],
    }
}

fn column(head: &'static str, cell: impl Fn(&[Sample]) -> String + 'static) -> Column {
    (head, Box::new(cell))
}

/// The event count summed over all rounds, with its share of the expected events if nonzero.
fn share(samples: &[Sample], value: impl Fn(&Sample) -> f64) -> String {
    let count: f64 = samples.iter().map(value).sum();
    let expected: f64 = samples.iter().map(|sample| sample.expected).sum();
    match count {
        0.0 => "0".to_owned(),
        _ => format!("{} ({:.2} %)", thousands(count), count / expected * 100.0),
    }
}

/// Formats with three digits, or the whole integer part if that is longer.
fn format_number(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        10.0..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

/// Formats an integer with thousands separators.
fn thousands(value: f64) -> String {
    let digits = format!("{value:.0}");
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        assert_eq!([1.234, 12.34, 1234.5].map(format_number), ["1.23", "12.3", "1234"]);
        assert_eq!([0.0, 999.0, 1234567.0].map(thousands), ["0", "999", "1,234,567"]);
    }

    #[test]
    fn lost_events_are_added_up() {
        let samples = [0.0, 5.0].map(|lost| Sample { lost, expected: 500.0, ..Sample::default() });
        assert_eq!(share(&samples, |sample| sample.lost), "5 (0.50 %)");
        assert_eq!(share(&samples, |sample| sample.out_of_order), "0");
    }
}
