use clap::Command;

use super::examples::examples;
use super::help::{GROUPS, MAX_WIDTH};
use super::*;

/// The paths of all commands, such as `nebula jobs list`.
fn paths(command: &Command, path: &str) -> Vec<String> {
    let nested = command
        .get_subcommands()
        .flat_map(|nested| paths(nested, &format!("{path} {}", nested.get_name())));
    nested.chain([path.to_owned()]).collect()
}

fn help(path: &str, flag: &str) -> String {
    command().try_get_matches_from(path.split(' ').chain([flag])).unwrap_err().to_string()
}

/// The parsed form of a command line, as its `Debug` output.
fn parsed(line: &str) -> String {
    format!("{:?}", Cli::try_parse_from(line.split(' ')).unwrap())
}

#[test]
fn options_are_consistent() {
    command().debug_assert();
}

#[test]
fn every_visible_command_is_in_exactly_one_group() {
    let root = command();
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    let mut visible = Vec::from_iter(visible.map(Command::get_name));
    let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| *names).copied());
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, visible);
    let page = help("nebula", "--help");
    for name in visible {
        assert!(page.contains(&format!("\n  {name} ")), "`{name}` is missing from:\n{page}");
    }
}

#[test]
fn every_help_page_is_wrapped_and_has_global_options_and_examples() {
    for path in paths(&command(), "nebula") {
        for page in [help(&path, "-h"), help(&path, "--help")] {
            let (own, global) = page.split_once("Global options:").expect(&page);
            assert!(!own.contains("--realm <") && global.contains("--realm <"), "{page}");
            assert!(global.contains("Examples:\n  # "), "`{path}` has no examples");
            assert!(page.lines().all(|line| line.chars().count() <= MAX_WIDTH), "{page}");
        }
    }
}

#[test]
fn every_example_parses() {
    for path in paths(&command(), "nebula") {
        for (_, line) in examples(&path) {
            assert!(line.starts_with(&path), "`{line}` is not an example of `{path}`");
            let words = line.split(' ').take_while(|word| !["|", ">"].contains(word));
            if let Err(error) = Cli::try_parse_from(words.map(|word| word.trim_matches('\''))) {
                panic!("cannot parse `{line}`: {error}");
            }
        }
    }
}

#[test]
fn every_duration_option_accepts_a_unit_and_bare_seconds() {
    for line in [
        "nebula nodes --connect-timeout {}",
        "nebula call Users.find --timeout {}",
        "nebula history --since {}",
        "nebula drain db-1 --timeout {}",
        "nebula lock backup --timeout {} --at-least {} -- true",
    ] {
        assert_eq!(parsed(&line.replace("{}", "2m")), parsed(&line.replace("{}", "120")));
    }
}
