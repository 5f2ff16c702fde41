//! Runs the example `roles` as a build for web nodes only.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

#[test]
fn pruned_build_starts_only_as_the_nodes_whose_roles_it_has() {
    let home = tempfile::tempdir().unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_roles_web"))
        .env("MACULA_RUNTIME_DIR", home.path().join("run"))
        .env("MACULA_CONFIG_DIR", home.path().join("config"))
        .env("MACULA_COOKIE", "of this test alone")
        .env_remove("MACULA_SEEDS")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // After printing these lines, the program waits for a node that serves books.
    let lines = BufReader::new(program.stdout.take().unwrap()).lines().take(3);
    let printed: Vec<_> = lines.map(Result::unwrap).collect();
    program.kill().unwrap();
    program.wait().unwrap();
    let begins = ["this build carries: web", "db-1 does not start: ", "web-1 runs"];
    assert_eq!(printed.len(), begins.len(), "{printed:?}");
    for (line, begin) in printed.iter().zip(begins) {
        assert!(line.starts_with(begin), "{line}");
    }
}

#[test]
fn topology_is_that_of_the_example() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    assert_eq!(read("nebula.toml"), read("../../../examples/nebula.toml"));
}
