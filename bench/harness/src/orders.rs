//! The protocol between the main process and its child processes: an order is one line, and its answer is
//! one line of numbers.

use std::io::{BufRead, Write};

use crate::Failure;
use crate::args::Args;

/// Reports that this process is ready, with its address and other processes that belong to it.
///
/// # Errors
/// The output is closed.
pub fn ready(addr: &str, helpers: &[u32]) -> Result<(), Failure> {
    let helpers: Vec<_> = helpers.iter().map(u32::to_string).collect();
    print(&format!("{addr} {}", helpers.join(" ")))
}

/// Carries out orders until the main process closes the input. It blocks the thread, so that the
/// runtime has nothing to do but publish and receive.
///
/// # Errors
/// The output is closed. Orders that fail are reported to the main process.
pub fn carry_out(
    mut order: impl FnMut(&str, Args) -> Result<Vec<f64>, Failure>,
) -> Result<(), Failure> {
    for line in std::io::stdin().lock().lines() {
        let mut words = Args::new(line?.split_whitespace().map(str::to_owned));
        let name = words.next().unwrap_or_default();
        match order(&name, words) {
            Ok(numbers) => {
                let numbers: Vec<_> = numbers.iter().map(f64::to_string).collect();
                print(&numbers.join(" "))?;
            }
            Err(error) => print(&format!("failed {error}"))?,
        }
    }
    Ok(())
}

fn print(line: &str) -> Result<(), Failure> {
    let mut output = std::io::stdout().lock();
    writeln!(output, "{line}")?;
    Ok(output.flush()?)
}
