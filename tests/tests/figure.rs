//! Tests the script `tests/figure`, which checks the figures of the simulation. It prints for each
//! figure whether it meets its target, and fails if one does not, unless docs/reliability.md lists
//! that as a known gap.

#![cfg(unix)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

/// Tables as the simulation prints them. The figures are those of docs/reliability.md.
const TABLE: &str = include_str!("figure/table.txt");

/// Runs the script with this text in place of the output of the tests.
fn figure(rows: &[&str], printed: &str) -> Output {
    let dir = tempfile::tempdir().unwrap();
    let cargo = dir.path().join("cargo");
    fs::write(dir.path().join("printed"), printed).unwrap();
    fs::write(&cargo, format!("#!/bin/sh\ncat {}/printed\n", dir.path().display())).unwrap();
    fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("figure");
    Command::new(script).args(rows).env("PATH", path).output().unwrap()
}

/// Returns the rows of the final table, each with its verdict, and whether the script succeeded.
fn judged(rows: &[&str], printed: &str) -> (Vec<(String, String)>, bool) {
    let output = figure(rows, printed);
    let text = String::from_utf8(output.stdout).unwrap();
    let (_, table) = text.rsplit_once("|---|---|---|---|---|---|---|\n").unwrap();
    let verdict = |line: &str| {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        assert_eq!(cells.len(), 9, "{line}");
        (line.to_owned(), cells[7].to_owned())
    };
    (table.lines().map(verdict).collect(), output.status.success())
}

/// Replaces a line of the table. Returns the verdict of the only row that contains `of`, and
/// whether the script succeeded.
fn with(row: &str, of: &str, line: &str, by: &str) -> (String, bool) {
    assert_eq!(TABLE.matches(line).count(), 1, "{line}");
    let (rows, content) = judged(&[row], &TABLE.replace(line, by));
    let mut found = rows.iter().filter(|(line, _)| line.contains(of));
    let (_, verdict) = found.next().unwrap_or_else(|| panic!("no row has {of:?}: {rows:#?}"));
    assert!(found.next().is_none(), "{rows:#?}");
    (verdict.clone(), content)
}

#[test]
fn figures_of_the_document_are_met_or_known_gaps() {
    let (rows, content) = judged(&["1", "2", "3", "7", "8"], TABLE);
    let mut gaps: Vec<_> = rows.iter().filter(|(_, verdict)| verdict == "known gap").collect();
    assert!(
        rows.iter().all(|(_, verdict)| verdict == "met" || verdict == "known gap"),
        "{rows:#?}"
    );
    assert!(content, "{rows:#?}");
    // The counts are 2 and 2 of crashes, 4 and 7 of false deaths, 2 of halves, 5 of load and 1 of
    // its growth.
    assert_eq!(rows.len(), 23, "{rows:#?}");
    for of in ["N = 100, bursts, nodes", "N = 100, 5 % loss", "N = 10, 10 %", "N = 100, 10 % loss"]
    {
        let at = gaps.iter().position(|(line, _)| line.contains(of));
        gaps.remove(at.unwrap_or_else(|| panic!("{of} is none of {gaps:#?}")));
    }
    assert!(gaps.is_empty(), "{gaps:#?}");
}

#[test]
fn figure_beyond_its_target_is_not_met() {
    let missed = ("NOT MET".to_owned(), false);
    for (row, of, line, by) in [
        ("1", "N = 10,", "6.8 / 9.7 / 12.6", "6.8 / 10.1 / 12.6"),
        ("1", "N = 100,", "11.1 / 15.8 / 19.9", "11.1 / 16.1 / 19.9"),
        ("2", "N = 100,", "11.2 / 15.0 / 17.6", "11.2 / 24.1 / 25.0"),
        ("3", "N = 100, 5 % loss", "| 100000 | 0 | 0 | 4.31", "| 100000 | 1 | 0 | 4.31"),
        ("3", "N = 10, 0 % loss, crashes", "/ 12.6 | 0 |", "/ 12.6 | 1 |"),
        ("7", "N = 10 ", "0.9 / 4.1 / 6.2", "0.9 / 4.1 / 30.1"),
        ("8", "N = 10, no loss", "| 2.10 | 197 |", "| 4.10 | 197 |"),
        ("8", "N = 10, no loss", "| 2.10 | 197 |", "| 2.10 | 1201 |"),
        ("8", "N = 10 to 100, no loss", "| 2.13 | 234 |", "| 2.13 | 240 |"),
    ] {
        assert_eq!(with(row, of, line, by), missed, "{row} {of} {by}");
    }
    let not_even = ("NOT MET, and beyond the known gap".to_owned(), false);
    for (row, of, line, by) in [
        ("3", "bursts, nodes", "| 80 | 76 |", "| 8000 | 76 |"),
        ("8", "N = 100, 10 % loss", "| 12.44 | 1815 |", "| 12.44 | 9999 |"),
        ("8", "N = 100, 10 % loss", "| 12.44 | 1815 |", "| 99.99 | 1815 |"),
    ] {
        assert_eq!(with(row, of, line, by), not_even, "{row} {of} {by}");
    }
}

#[test]
fn invalid_figure_meets_no_target() {
    for by in ["| NaN | 197 |", "| | 197 |", "| 2.10 | inf |", "| 2.10 | -1 |"] {
        let (verdict, content) = with("8", "N = 10, no loss", "| 2.10 | 197 |", by);
        assert_eq!((&*verdict, content), ("NOT MET", false), "{by}");
    }
    let untried = with("3", "N = 100, 5 % loss", "| 100000 | 0 | 0 | 4.31", "| 0 | 0 | 0 | 4.31");
    assert_eq!(untried, ("NOT MET: nothing was tried".to_owned(), false));
    let (rows, content) = judged(&["7"], "running 1 test\n");
    assert!(rows.is_empty() && !content, "a row that is not printed: {rows:?}");
}

#[test]
fn rows_without_a_figure_have_the_result_of_their_test() {
    let row = "test storms::cancels ... | 19 | nothing is left | 0 | 0 | 100 |\n";
    let (rows, content) = judged(&["19"], &format!("running 1 test\n{row}"));
    assert!(content && rows[0].1 == "its test passed", "{rows:?}");
    let (rows, content) = judged(&["18"], "");
    assert!(content && rows[0].1 == "–", "{rows:?}");
}
