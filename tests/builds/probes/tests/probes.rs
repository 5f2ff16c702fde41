//! Runs the program with unwinding.

use std::process::Command;

fn run(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_probes")).args(arguments).output().unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn panics_on_invented_values_are_not_printed() {
    assert_eq!(run(&[]), (true, String::new()));
}

#[test]
fn other_panics_reach_the_hook_of_the_application() {
    let (has_passed, printed) = run(&["panic"]);
    assert!(!has_passed && printed.contains("unexpected argument"), "{printed}");
    assert_eq!(printed.matches("application's hook").count(), 1, "{printed}");
}

#[test]
fn calls_and_events_work_without_probing() {
    let output =
        Command::new(env!("CARGO_BIN_EXE_probes")).env("NEBULA_PROBING", "0").output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}
