//! Line-based protocol between the main process and its child processes. A command (an "order") is
//! one line, and its reply is one line of numbers.

use std::io::{BufRead, Write};

use crate::Failure;
use crate::args::Args;

/// Reports that this process is ready, with its address and the PIDs of its helper processes.
///
/// # Errors
/// Stdout is closed.
pub fn ready(addr: &str, helpers: &[u32]) -> Result<(), Failure> {
    let helpers: Vec<_> = helpers.iter().map(u32::to_string).collect();
    print(&format!("{addr} {}", helpers.join(" ")))
}

/// Executes commands until the main process closes stdin. Blocks the calling thread, which leaves
/// the async runtime free for publishing and receiving.
///
/// # Errors
/// Stdout is closed. Failed commands are reported to the main process.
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
