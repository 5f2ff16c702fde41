//! Prints the results as tables, and draws a chart.

pub mod chart;
pub mod machine;
pub mod tables;

use crate::compare::{Plan, Results, targets};

/// Prints the results.
pub fn print(plan: &Plan, results: &Results) {
    println!("{}", machine::describe(plan, results));
    if plan.has_targets() {
        println!("{}", harness::targets::table(&targets::targets(results)));
    }
    println!("{}", tables::figures(results));
}
