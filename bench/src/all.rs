//! `-- all`: runs all benchmarks in the repository. Saves the output of each in `results/`, and
//! merges their targets into one table in `bench/targets.md`.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use harness::Failure;
use harness::args::Args;
use harness::targets;

use crate::process::forget_package;
use crate::report::machine;

/// This package's directory, which contains the directories of the other benchmarks.
const HERE: &str = env!("CARGO_MANIFEST_DIR");
/// The prefix of the line that names the machine of a result.
const MACHINE: &str = "Machine: ";

/// A command that runs a benchmark.
#[derive(Clone, Copy, Debug)]
struct BenchmarkCommand {
    /// The name used for `--only` and for the result file.
    id: &'static str,
    /// The heading of the result file, and of the benchmark's rows in the table of targets.
    title: &'static str,
    /// The command's working directory, relative to this package.
    folder: &'static str,
    command: &'static str,
}

const BENCHMARKS: &[BenchmarkCommand] = &[
    benchmark("calls", "Calls", ".", "cargo run --release -- compare --chart results/calls.svg"),
    benchmark(
        "idle-nodes",
        "Idle nodes",
        ".",
        "cargo run --release -- cluster --nodes 10,100,200 --processes 50",
    ),
    benchmark("growth", "Scaling", ".", "cargo run --release -- grow"),
    benchmark(
        "io-thread",
        "I/O on its own thread",
        ".",
        "cargo run --release -- compare --only nebula,nebula-thread,nebula-served --part calls,pinned",
    ),
    benchmark(
        "overload",
        "Overload",
        ".",
        "cargo run --release -- overload --chart ../docs/guide/overload.svg",
    ),
    benchmark("links", "TCP and Unix links", "links", "cargo run --release"),
    benchmark("streams", "Streams", "streams", "cargo run --release"),
    benchmark("events", "Events", "events", "cargo run --release"),
    benchmark("shared-state", "Shared state", "shared", "cargo run --release"),
    benchmark("locks", "Locks", "locks", "cargo run --release"),
    benchmark("jobs", "Background jobs", "jobs", "cargo run --release"),
    benchmark("keyed", "Keyed services", ".", "cargo run --release -- keyed"),
    benchmark("gateway", "Gateway", "gateway", "cargo run --release"),
    benchmark("schemas", "Schemas", "gateway", "cargo run --release -- describe"),
    benchmark("bridges", "Bridges", ".", "cargo run --release -- bridges"),
    benchmark("relays", "Relays", "relays", "cargo run --release -- --part calls"),
    benchmark("relay-memory", "Relay memory", "relays", "cargo run --release -- --part idle"),
    benchmark("compile-time", "Compile time and binary size", ".", "./methods"),
];

const fn benchmark(
    id: &'static str,
    title: &'static str,
    folder: &'static str,
    command: &'static str,
) -> BenchmarkCommand {
    BenchmarkCommand { id, title, folder, command }
}

/// `all [--only id,id]`.
///
/// # Errors
/// An argument is invalid, or some benchmarks failed. The other results are still saved.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let only = args.option("--only");
    args.end()?;
    let ids: Vec<_> = BENCHMARKS.iter().map(|one| one.id).collect();
    let chosen: Vec<_> = only.as_deref().map_or(ids.clone(), |only| only.split(',').collect());
    if let Some(unknown) = chosen.iter().find(|id| !ids.contains(id)) {
        return Err(format!("unknown benchmark `{unknown}`; use one of {}", ids.join(", ")).into());
    }
    let chosen: Vec<_> = BENCHMARKS.iter().filter(|one| chosen.contains(&one.id)).collect();
    // Build first: a running compiler, and the flushing of its output to disk, would skew the
    // results.
    for folder in chosen.iter().map(|one| one.folder).collect::<BTreeSet<_>>() {
        let status = command("cargo build --release", folder)?.status()?;
        if !status.success() {
            return Err(format!("cannot build `{folder}`").into());
        }
    }
    let mut failed = Vec::new();
    for one in chosen {
        eprintln!("== {}", one.title);
        if let Err(error) = one.run() {
            eprintln!("{}: {error}", one.title);
            failed.push(one.id);
        }
    }
    if let Some(table) = table() {
        let page = Path::new(HERE).join("targets.md");
        let text = std::fs::read_to_string(&page)?;
        std::fs::write(page, between(&text, "targets", &table)?)?;
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", ")).into()) }
}

/// Returns a command that runs in `folder` and builds as if invoked from a shell.
fn command(line: &str, folder: &str) -> Result<Command, Failure> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().ok_or("the command is empty")?);
    command.args(words).current_dir(Path::new(HERE).join(folder)).stderr(Stdio::inherit());
    forget_package(&mut command);
    // Incremental builds produce slower binaries.
    command.env_remove("CARGO_INCREMENTAL");
    Ok(command)
}

impl BenchmarkCommand {
    fn file(&self) -> PathBuf {
        Path::new(HERE).join("results").join(self.id).with_extension("md")
    }

    /// Runs the command and saves its output.
    fn run(&self) -> Result<(), Failure> {
        let output = command(self.command, self.folder)?.output()?;
        if !output.status.success() {
            // The output may contain partial results.
            eprint!("{}", String::from_utf8_lossy(&output.stdout));
            return Err(format!("`{}` failed: {}", self.command, output.status).into());
        }
        let printed = String::from_utf8(output.stdout)?;
        let folder = Path::new("bench").join(self.folder);
        let folder = folder.components().collect::<PathBuf>();
        let text = format!(
            "# {}\n\n<!-- Written by `cargo run --release -- all` in `bench`. -->\n\n\
             Command in `{}`: `{}`\n\n{MACHINE}{}\n\n{}\n",
            self.title,
            folder.display(),
            self.command,
            machine::name(),
            printed.trim(),
        );
        std::fs::create_dir_all(Path::new(HERE).join("results"))?;
        Ok(std::fs::write(self.file(), text)?)
    }
}

/// Builds the combined table of all results' targets, and lists the machines on which they were
/// measured. `None` if there are no results.
fn table() -> Option<String> {
    let (mut rows, mut machines) = (String::new(), BTreeSet::new());
    for one in BENCHMARKS {
        let Ok(text) = std::fs::read_to_string(one.file()) else { continue };
        machines
            .extend(text.lines().find_map(|line| line.strip_prefix(MACHINE)).map(str::to_owned));
        let targets = target_rows(&text);
        if !targets.is_empty() {
            let _ = writeln!(rows, "| **[{}](results/{}.md)** | | | |", one.title, one.id);
        }
        targets.iter().for_each(|row| {
            let _ = writeln!(rows, "{row}");
        });
    }
    let machines: Vec<_> = machines.into_iter().collect();
    let text = format!("{}{rows}\nMeasured on {}.", targets::HEADING, machines.join(" and "));
    (!rows.is_empty()).then_some(text)
}

/// Returns the rows of all target tables in `text`.
fn target_rows(text: &str) -> Vec<&str> {
    let tables = text.split(targets::HEADING).skip(1);
    tables.flat_map(|table| table.lines().take_while(|line| line.starts_with('|'))).collect()
}

/// Replaces the text between two markers.
fn between(text: &str, name: &str, new: &str) -> Result<String, Failure> {
    let (begin, end) = (format!("<!-- {name}: begin -->"), format!("<!-- {name}: end -->"));
    let missing = || format!("bench/targets.md lacks `{begin}` or `{end}`");
    let (head, rest) = text.split_once(&begin).ok_or_else(missing)?;
    let (_, tail) = rest.split_once(&end).ok_or_else(missing)?;
    Ok(format!("{head}{begin}\n{}\n{end}{tail}", new.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use harness::targets::TargetRow;

    #[test]
    fn target_rows_are_found_among_other_tables() {
        let target = |what: &str| TargetRow { what: what.to_owned(), ..TargetRow::default() };
        let first = targets::table(&[target("a"), target("b")]);
        let second = targets::table(&[target("c")]);
        let text = format!("| x |\n|---|\n| 1 |\n\n{first}\nWords.\n\n{second}");
        assert_eq!(target_rows(&text), ["| a |  |  |  |", "| b |  |  |  |", "| c |  |  |  |"]);
        assert!(target_rows("nothing").is_empty());
    }

    #[test]
    fn between_replaces_only_the_marked_text() {
        let text = "a\n<!-- x: begin -->\nold\n<!-- x: end -->\nb\n";
        let new = between(text, "x", "new\n").unwrap();
        assert_eq!(new, "a\n<!-- x: begin -->\nnew\n<!-- x: end -->\nb\n");
        assert_eq!(between(&new, "x", "new").unwrap(), new, "replacing must be idempotent");
        assert!(between(text, "y", "new").is_err());
    }
}
