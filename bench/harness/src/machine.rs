//! Describes what was measured, and where.

use std::fs::read_to_string;
use std::process::Command;

use crate::Failure;

/// The paragraphs that start a result: the command, the checked-out commit and the machine.
///
/// # Errors
/// git or `/proc` is unavailable.
pub fn provenance() -> Result<String, Failure> {
    let commit = git(&["rev-parse", "--short=8", "HEAD"])?;
    let is_clean = git(&["status", "--porcelain", "--", ":/*.rs"])?.is_empty();
    let changes = if is_clean { "" } else { " with uncommitted changes" };
    let args = Vec::from_iter(std::env::args().skip(1)).join(" ");
    let cores = std::thread::available_parallelism()?;
    let cpus = read_to_string("/proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("an unknown processor", |(_, model)| model);
    let release = read_to_string("/proc/sys/kernel/osrelease")?;
    let linux = release.split(['-', '+', '\n']).next().unwrap_or_default();
    Ok(format!(
        "Command, at `{commit}`{changes}: `cargo run --release -- {args}`\n\n\
         Machine: {cores} cores of {model}, Linux {linux}\n"
    ))
}

fn git(args: &[&str]) -> Result<String, Failure> {
    let output = Command::new("git").args(args).current_dir(env!("CARGO_MANIFEST_DIR")).output()?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(format!("cannot determine the commit: {cause}").into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
