//! Line-based protocol between the main process and its child processes. A command (an "order") is
//! one line, and its reply is one line of numbers.

use std::io::{BufRead, Write};

use crate::Failure;
use crate::args::Args;

/// Reports that this process is ready, with its address.
///
/// # Errors
/// Stdout is closed.
pub fn ready(addr: &str) -> Result<(), Failure> {
    print(addr)
}

/// Executes commands until the main process closes stdin. Blocks the calling thread, which leaves
/// the async runtime free for the calls.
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
