//! Formats the results as Markdown tables.

use std::fmt::Write;

use harness::targets::TargetRow;

use crate::workloads::{Metric, TargetLimit, Workload};

/// The versions of the libraries that nebula is compared with.
pub fn versions() -> String {
    ["quinn", "tonic", "irpc"].map(harness::versions::locked).join(", ")
}

/// The table of a workload. `turns` holds the values of each round, by column.
pub fn table(workload: &Workload, turns: &[Vec<Vec<f64>>]) -> String {
    let heads: Vec<_> = workload.columns.iter().map(|column| column.name).collect();
    let encrypted = workload.columns.iter().map(|column| match column.candidate.is_encrypted {
        true => "yes",
        false => "no",
    });
    let mut text = format!("\n### {}\n\n| | {} |\n", workload.title, heads.join(" | "));
    let _ = writeln!(text, "|---|{}", "---:|".repeat(heads.len()));
    let _ = writeln!(text, "| encrypted | {} |", encrypted.collect::<Vec<_>>().join(" | "));
    for (row, figure) in workload.figures.iter().enumerate() {
        let cells: Vec<_> =
            medians(turns, row).iter().map(|value| value.map_or("failed".into(), digits)).collect();
        let _ = writeln!(text, "| {} | {} |", figure.name, cells.join(" | "));
    }
    text
}

/// The performance targets of a workload.
pub fn targets(workload: &Workload, turns: &[Vec<Vec<f64>>]) -> Vec<TargetRow> {
    let figures = workload.figures.iter().enumerate();
    let target = |(row, figure)| target(workload, figure, &medians(turns, row));
    figures.filter_map(target).collect()
}

/// The median of one metric for each column.
fn medians(turns: &[Vec<Vec<f64>>], row: usize) -> Vec<Option<f64>> {
    turns.iter().map(|turns| median(turns, row)).collect()
}

/// The median of one metric (the upper median for an even count).
fn median(turns: &[Vec<f64>], row: usize) -> Option<f64> {
    let mut values: Vec<_> = turns.iter().filter_map(|values| values.get(row).copied()).collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

/// The target of a metric, and whether it is met.
fn target(workload: &Workload, figure: &Metric, medians: &[Option<f64>]) -> Option<TargetRow> {
    let [measured, reference] = workload.compared.map(|name| {
        let at = workload.columns.iter().position(|column| column.name == name);
        at.and_then(|at| medians.get(at).copied().flatten())
    });
    let times = measured.zip(reference).map(|(measured, reference)| measured / reference);
    let other = workload.compared[1];
    let (limit, met) = match figure.limit? {
        TargetLimit::AtLeast(least) => {
            (format!("≥ {}", digits(least)), measured.map(|value| value >= least))
        }
        TargetLimit::AtLeastTimes(least) => {
            (format!("≥ {least} × {other}"), times.map(|times| times >= least))
        }
        TargetLimit::AtMostTimes(most) => {
            (format!("≤ {most} × {other}"), times.map(|times| times <= most))
        }
    };
    let value = |value: Option<f64>| value.map_or("failed".to_owned(), digits);
    let measured = match (figure.limit?, times) {
        (TargetLimit::AtLeast(_), _) | (_, None) => value(measured),
        (_, Some(times)) => {
            format!("{times:.2} × ({}, {other} {})", value(measured), value(reference))
        }
    };
    let what = format!("{}: {}", workload.title, figure.name);
    Some(TargetRow { what, limit, measured, met })
}

/// Formats with three digits, or from 100 upwards as an integer with thousands separators.
fn digits(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        10.0..100.0 => format!("{value:.1}"),
        _ => {
            let digits = format!("{value:.0}");
            let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
            groups.collect::<Vec<_>>().join(",")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads;

    #[test]
    fn table_has_medians_and_targets() {
        let workloads = workloads::all().unwrap();
        let upload = workloads.iter().find(|workload| workload.id == "upload").unwrap();
        let turns = |rates: [f64; 3]| rates.map(|rate| vec![rate, 1.234]).to_vec();
        let all = [turns([1000.0, 900.0, 2000.0]), turns([800.0, 1.0, 9000.0])];
        let text = table(upload, &all);
        assert!(text.contains("| MB/s | 1,000 | 800 |"), "{text}");
        assert!(text.contains("for 1 GiB, s | 1.23 | 1.23 |"), "{text}");
        let [rate] = &targets(upload, &all)[..] else { panic!("expected one target") };
        assert_eq!(rate.limit, "≥ 0.9 × raw quinn");
        assert_eq!(
            (rate.measured.as_str(), rate.met),
            ("0.80 × (800, raw quinn 1,000)", Some(false))
        );
        let failed = [turns([1.0; 3]), Vec::new()];
        let text = table(upload, &failed);
        assert!(text.contains("| MB/s | 1.00 | failed |"), "{text}");
        let [rate] = &targets(upload, &failed)[..] else { panic!("expected one target") };
        assert_eq!((rate.measured.as_str(), rate.met), ("failed", None));
    }
}
