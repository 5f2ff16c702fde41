//! A table of measurements and their targets.

use std::fmt::Write;

/// The heading of the table.
pub const HEADING: &str = "| what | target | measured | |\n|---|---|---|---|\n";

/// A row of the table.
#[derive(Clone, Debug, Default)]
pub struct TargetRow {
    /// The name of the metric.
    pub what: String,
    /// The target with its comparison operator and unit; empty for metrics without a target.
    pub limit: String,
    /// The measured value, or why it is missing.
    pub measured: String,
    /// Whether the target is met; `None` without a target or a value.
    pub met: Option<bool>,
}

/// Returns the table in Markdown.
pub fn table(targets: &[TargetRow]) -> String {
    let mut text = HEADING.to_owned();
    for TargetRow { what, limit, measured, met } in targets {
        let met = match met {
            Some(true) => "met",
            Some(false) => "**not met**",
            None => "",
        };
        let _ = writeln!(text, "| {what} | {limit} | {measured} | {met} |");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_says_whether_targets_are_met() {
        let target = |met| TargetRow {
            what: "delay".to_owned(),
            limit: "≤ 1 ms".to_owned(),
            measured: "2 ms".to_owned(),
            met,
        };
        let rows = table(&[target(Some(true)), target(Some(false)), target(None)]);
        let expected =
            ["met", "**not met**", ""].map(|met| format!("| delay | ≤ 1 ms | 2 ms | {met} |\n"));
        assert_eq!(rows, [HEADING.to_owned(), expected.concat()].concat());
    }
}
