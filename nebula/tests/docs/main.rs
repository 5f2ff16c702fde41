//! Checks that the tables in the folder `conformance` are complete and name only existing tests.
//! The modules check the manual.

mod contents;
mod discarded;
mod history;
mod imports;
mod layers;
mod links;
mod log_targets;
mod names;
mod no_skips;
mod page;
mod wire_keys;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// A conformance table: its file, its cases by group, and its counts of features and pain points.
struct Table {
    file: &'static str,
    /// The case numbers by group. Gaps in the numbering were never assigned.
    cases: &'static [(&'static str, &'static [u8])],
    features: u8,
    pains: u8,
}

const NEBULA: Table = Table { file: "nebula.md", cases: &NEBULA_CASES, features: 67, pains: 25 };
const MALLA: Table = Table { file: "malla.md", cases: &MALLA_CASES, features: 90, pains: 26 };
const MACULA: Table = Table { file: "macula.md", cases: &MACULA_CASES, features: 0, pains: 0 };

const NEBULA_CASES: [(&str, &[u8]); 16] = [
    (
        "CFG",
        &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 14, 15, 16, 17, 18, 19, 20, 21, 23, 24, 25, 26, 28],
    ),
    ("SEL", &[1, 2, 3, 4, 6, 7, 8, 9, 10, 11, 12, 14]),
    ("DEF", &[1, 2, 3, 4, 5, 7, 8, 9]),
    ("INT", &[1, 2, 3, 4, 5, 6, 7]),
    ("OPT", &[1, 3, 4, 5, 7, 8, 9, 10, 11, 12, 13, 15, 17, 19, 20]),
    ("BLK", &[1, 2, 3, 4, 5, 6, 7, 8, 9]),
    ("RTE", &[1, 2, 3, 4, 7, 9, 11, 12, 14, 15]),
    ("UNI", &[1, 2, 5]),
    ("MUL", &[2, 3, 4, 5, 6, 7, 9, 11, 13]),
    ("QUO", &[1, 2, 5, 6, 7, 8, 10, 11, 13, 17, 18]),
    ("WRK", &[1, 2, 3, 4, 7, 9, 10]),
    ("HBT", &[1, 2, 5, 7]),
    ("NOD", &[1, 2, 3, 4, 5, 7, 8, 11, 13]),
    ("BOOT", &[1, 2, 4, 6, 7, 8, 9, 10, 11, 12]),
    ("TOOL", &[1, 2, 3, 4, 5]),
    ("MAP", &[1, 2, 3, 4, 5, 7, 8]),
];

const MALLA_CASES: [(&str, &[u8]); 15] = [
    ("ORD", &[1, 2, 4, 5, 6, 7, 8, 9, 10, 11, 13, 15, 16]),
    ("CB", &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 19, 20, 22, 23]),
    ("META", &[1, 2, 3, 4, 5]),
    (
        "LC",
        &[
            1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 14, 15, 16, 17, 18, 19, 20, 22, 23, 24, 25, 27, 28,
            29, 30, 31,
        ],
    ),
    ("CFG", &[1, 2, 5, 6, 8, 9, 10, 11, 13, 14]),
    ("RT", &[1, 2, 3, 4, 5, 6, 7, 11, 12, 14, 15, 17]),
    ("CALL", &[1, 2, 3, 4, 5, 6, 7, 9, 10, 11, 12, 13, 14, 15, 16, 18, 19, 21, 23, 24, 25, 26]),
    ("DISC", &[1, 4, 5, 6, 7, 8, 9, 10, 12]),
    ("VM", &[1, 2, 3, 4, 5, 6, 7]),
    ("REQ", &[1, 2, 3, 4, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17]),
    ("ST", &[1, 2, 3, 4, 5, 6, 7, 8, 10, 11, 12, 13, 14, 15]),
    ("TR", &[1, 2, 3, 4, 5, 6, 7, 8]),
    ("KV", &[1, 2, 3, 4]),
    ("CL", &[1, 2, 3, 4, 5]),
    ("EV", &[1, 2, 3, 4]),
];

const MACULA_CASES: [(&str, &[u8]); 4] = [
    ("API", &[1, 2, 3]),
    ("DHT", &[1, 2, 3, 4, 5, 6, 7]),
    ("CRDT", &[1, 2, 3, 4, 5, 6, 7, 8, 11, 12, 13, 15, 16, 17, 19]),
    ("BRIDGE", &[1, 2, 3, 4, 5, 6, 7, 8, 9]),
];

/// The directories with the tests that the tables name.
const ROOTS: [&str; 11] = [
    "extensions/federation/tests",
    "nebula/tests",
    "nebula/src",
    "macula/src",
    "macula/tests",
    "macula-macros/src",
    "macula-macros/selector/src",
    "tests/e2e/tests",
    "tests",
    "examples/tests",
    "examples/quickstart/tests",
];

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the id and the text of each row of a table.
fn rows(table: &Table) -> Vec<(String, String)> {
    let path = workspace().join("nebula/tests/docs/conformance").join(table.file);
    let text = fs::read_to_string(path).unwrap();
    let rows = text.lines().filter_map(|line| {
        let cells: Vec<_> = line.strip_prefix('|')?.strip_suffix('|')?.split('|').collect();
        let id = cells.first()?.trim();
        let is_id = id.starts_with(|c: char| c.is_ascii_uppercase())
            && id.ends_with(|c: char| c.is_ascii_digit());
        is_id.then(|| (id.to_owned(), line.to_owned()))
    });
    rows.collect()
}

#[test]
fn every_feature_and_every_case_has_one_row() {
    for table in [NEBULA, MALLA, MACULA] {
        let file = table.file;
        let mut rows: BTreeMap<String, u32> =
            rows(&table).into_iter().fold(BTreeMap::new(), |mut counts, (id, _)| {
                *counts.entry(id).or_default() += 1;
                counts
            });
        let cases = table.cases.iter().flat_map(|(group, numbers)| {
            numbers.iter().map(move |number| format!("{group}-{number:02}"))
        });
        let features = (1..=table.features).map(|number| format!("F{number}"));
        let pains = (1..=table.pains).map(|number| format!("G{number}"));
        for id in cases.chain(features).chain(pains) {
            assert_eq!(rows.remove(&id), Some(1), "{id} must have exactly one row in {file}");
        }
        assert!(rows.is_empty(), "rows with unknown ids in {file}: {rows:?}");
    }
}

#[test]
fn every_row_has_a_proof_and_names_existing_tests() {
    for table in [NEBULA, MALLA, MACULA] {
        let (rows, mut named) = (rows(&table), 0);
        let enough = rows.len() / 2;
        for (id, proof) in rows {
            let id = format!("{id} of {}", table.file);
            let tests: Vec<_> =
                proof.split('`').skip(1).step_by(2).filter(|code| code.contains(".rs")).collect();
            let reason = ["type: ", "differs: ", "not ours: "];
            let reason = reason.iter().any(|word| proof.contains(word));
            assert!(!tests.is_empty() || reason, "{id} must name a test or give a reason: {proof}");
            for test in tests {
                named += 1;
                let (file, function) = test.split_once("::").unwrap_or((test, ""));
                let is_there = ROOTS.iter().any(|root| {
                    let text = fs::read_to_string(workspace().join(root).join(file));
                    let function = format!("fn {function}(");
                    text.is_ok_and(|text| !test.contains("::") || text.contains(&function))
                });
                assert!(is_there, "{id}: test {test} not found");
            }
        }
        assert!(named > enough, "only {named} tests are named in {}", table.file);
    }
}
