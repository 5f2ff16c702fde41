//! The Markdown table of metrics and targets.

use crate::targets::{self, TargetRow};

/// A row: one or more values of the same unit.
#[derive(Clone, Debug)]
pub struct Row {
    figure: String,
    unit: &'static str,
    values: Vec<f64>,
    /// The values of other products, with their names.
    others: Vec<(String, Vec<f64>)>,
    /// The upper bound for each value, if there is a target.
    targets: Vec<f64>,
    /// Whether the targets are lower bounds instead.
    is_minimum: bool,
}

impl Row {
    /// Creates a row without a target.
    pub fn new(
        figure: impl Into<String>,
        unit: &'static str,
        values: impl IntoIterator<Item = f64>,
    ) -> Self {
        let (figure, values) = (figure.into(), values.into_iter().collect());
        Self { figure, unit, values, others: Vec::new(), targets: Vec::new(), is_minimum: false }
    }

    /// Sets an upper bound for each value.
    pub fn at_most(mut self, targets: impl IntoIterator<Item = f64>) -> Self {
        self.targets = targets.into_iter().collect();
        self
    }

    /// Sets a lower bound for each value.
    pub fn at_least(self, targets: impl IntoIterator<Item = f64>) -> Self {
        Self { is_minimum: true, ..self.at_most(targets) }
    }

    /// Adds the values of another product, which has no targets.
    pub fn compared_with(mut self, name: String, values: impl IntoIterator<Item = f64>) -> Self {
        self.others.push((name, values.into_iter().collect()));
        self
    }

    fn is_met(&self) -> Option<bool> {
        let mut both = self.values.iter().zip(&self.targets);
        match self.targets.as_slice() {
            [] => None,
            _ if self.is_minimum => Some(both.all(|(value, target)| value >= target)),
            _ => Some(both.all(|(value, target)| value <= target)),
        }
    }

    fn target(&self) -> TargetRow {
        let sign = if self.is_minimum { "≥" } else { "≤" };
        let limit = match self.targets.is_empty() {
            true => String::new(),
            false => format!("{sign} {}", list(&self.targets, self.unit)),
        };
        let mut measured = list(&self.values, self.unit);
        for (name, values) in &self.others {
            measured += &format!("; {name}: {}", list(values, self.unit));
        }
        TargetRow { what: self.figure.clone(), limit, measured, met: self.is_met() }
    }
}

/// Formats the whole table.
pub fn text(rows: &[Row]) -> String {
    targets::table(&rows.iter().map(Row::target).collect::<Vec<_>>())
}

fn list(values: &[f64], unit: &str) -> String {
    let values: Vec<_> = values.iter().map(|value| format!("{} {unit}", digits(*value))).collect();
    values.join(", ")
}

/// Formats with three digits, or the whole integer part if that is longer. Integers get no
/// decimals.
fn digits(value: f64) -> String {
    match value {
        _ if value.fract() == 0.0 => format!("{value:.0}"),
        ..10.0 => format!("{value:.2}"),
        10.0..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_have_values_and_targets() {
        let row = |values: [f64; 2]| Row::new("delay", "ms", values).at_most([25.0, 60.0]);
        let rows = [
            row([1.234, 60.0]),
            row([25.01, 3.0]).compared_with("Redis".to_owned(), [0.2, 0.5]),
            Row::new("size", "B", [1234.5]),
            Row::new("rate", "/s", [99.0]).at_least([100.0]),
        ];
        let expected = "\
            | delay | ≤ 25 ms, 60 ms | 1.23 ms, 60 ms | met |\n\
            | delay | ≤ 25 ms, 60 ms | 25.0 ms, 3 ms; Redis: 0.20 ms, 0.50 ms | **not met** |\n\
            | size |  | 1234 B |  |\n\
            | rate | ≥ 100 /s | 99 /s | **not met** |\n";
        assert_eq!(text(&rows), [targets::HEADING, expected].concat());
    }
}
