//! `-- micro`: runs a separate binary, because counting allocations slows allocation down.

use std::process::Command;

use harness::Failure;

use crate::process::forget_package;

/// Builds and runs the program.
///
/// # Errors
/// The program cannot be built, or fails.
pub fn rebuild() -> Result<(), Failure> {
    let status = cargo().status()?;
    status.success().then_some(()).ok_or_else(|| "the micro-benchmarks failed".into())
}

/// The allocations of a call to a local client, as the program prints them.
///
/// # Errors
/// The program cannot be built, or its output is invalid.
pub fn local_allocations() -> Result<usize, Failure> {
    let output = cargo().arg("--").arg("allocations").output()?;
    let text = String::from_utf8(output.stdout)?;
    text.trim().parse().map_err(|_| "the micro-benchmarks failed".into())
}

fn cargo() -> Command {
    let program = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let mut command = Command::new(program);
    forget_package(&mut command);
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    command.args(["run", "--release", "--quiet", "--bin", "micro", "--manifest-path", manifest]);
    command
}
