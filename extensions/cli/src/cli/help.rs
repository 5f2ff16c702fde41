//! Layout of the help pages: command groups, global options and examples.

use clap::{Command, CommandFactory as _};

use super::Cli;
use super::examples::examples;

/// Maximum line width, which also applies if stdout is not a terminal.
pub(super) const MAX_WIDTH: usize = 100;

/// The sections of the top-level help. clap cannot group subcommands itself.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    (
        "Inspect the cluster",
        &["nodes", "services", "routes", "describe", "keys", "lookup", "locks"],
    ),
    ("Use services", &["call", "events", "lock"]),
    (
        "Monitor and troubleshoot",
        &["doctor", "work", "trace", "why", "calls", "history", "top", "dashboard"],
    ),
    ("Operate the cluster", &["drain", "resume", "forget", "reclaim", "voters", "jobs"]),
    ("Run infrastructure", &["gateway", "relay", "bridge"]),
    ("Manage trust", &["cookie", "ca", "cert", "revoke", "policy"]),
    ("Configure the CLI", &["context", "completions"]),
];

const ENVIRONMENT: &str = "  \
  MACULA_COOKIE  Cluster secret, unless a context, a file or a local node provides it
  MACULA_CERTS   Certificate directory, as for `--certs`
  MACULA_SEEDS   Node addresses, as for `--seed`
  NO_COLOR       Disable colours";

const EXIT_STATUS: &str = "  \
  0   Success
  1   The method returned an application error, `doctor` or `voters` found a
      problem, `drain` left work in flight, `jobs` did not find or change a job,
      or `lookup`, `work` or `trace` found nothing
  2   Usage error
  3   No node was found
  4   The command failed or was interrupted, and no method ran
  5   The command failed or was interrupted, and the method ran or may have run;
      or stdout cannot be written
  6   A command for many nodes succeeded on some of them only
  75  `lock`: the lock is already held
  77  The access policy denied the command";

const FOOTER: &str = "\
Durations take a unit: ms, s, m, h or d. A bare number means seconds.
Run `nebula help COMMAND` for the options and examples of a command.";

/// The command-line parser with its complete help.
pub(crate) fn command() -> Command {
    let root =
        Cli::command().max_term_width(MAX_WIDTH).mut_args(|arg| arg.help_heading("Global options"));
    let root = with_examples(root, "nebula");
    // The template omits clap's flat list of subcommands. The groups take its place, as
    // `before-help`.
    let groups = command_groups(&root);
    let template = [
        "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}",
        &section(&root, "Global options", "{options}{after-help}"),
    ]
    .concat();
    let after_help = [
        examples_section(&root, "nebula"),
        section(&root, "Environment", ENVIRONMENT),
        section(&root, "Exit status", EXIT_STATUS),
        FOOTER.to_owned(),
    ];
    root.help_template(template).before_help(groups).after_help(after_help.join("\n\n"))
}

fn section(command: &Command, heading: &str, body: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{heading}:{style:#}\n{body}")
}

/// Renders [`GROUPS`]: a section per group, with the name and summary of each command.
fn command_groups(root: &Command) -> String {
    let style = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let line = |name: &&str| {
        let about = root.find_subcommand(name)?.get_about()?;
        Some(format!("  {style}{name:width$}{style:#}  {about}"))
    };
    let groups = GROUPS.iter().map(|(heading, names)| {
        section(root, heading, &Vec::from_iter(names.iter().filter_map(line)).join("\n"))
    });
    Vec::from_iter(groups).join("\n\n")
}

/// Adds examples to the command at `path` and to all of its subcommands.
fn with_examples(mut command: Command, path: &str) -> Command {
    for subcommand in command.get_subcommands_mut() {
        let path = format!("{path} {}", subcommand.get_name());
        *subcommand = with_examples(std::mem::take(subcommand), &path);
    }
    let examples = examples_section(&command, path);
    command.after_help(examples)
}

fn examples_section(command: &Command, path: &str) -> String {
    let examples = examples(path).iter().map(|(purpose, line)| format!("  # {purpose}\n  {line}"));
    section(command, "Examples", &Vec::from_iter(examples).join("\n\n"))
}
