//! Programs that the macros must reject, each with its error. `nebula/tests/macros` has those that
//! they must accept.
//!
//! After changing a message, run `TRYBUILD=overwrite cargo test -p ui --test ui -- --ignored`, and read the
//! diff as a user would.

use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

/// The flags with which trybuild compiles the cases. It compiles the dependencies without the last
/// one at first, and a second time with it.
const FLAGS: [&str; 6] =
    ["--cfg", "trybuild", "--verbose", "-A", "dead_code", "--diagnostic-width=140"];
/// Set in the process that runs the cases.
const RUNS_CASES: &str = "UI_RUNS_CASES";

/// Runs itself in a process whose environment has the flags, so that the dependencies are compiled
/// once.
#[test]
#[ignore = "slow: compiles nebula again"]
fn macros_say_what_is_wrong_when_they_refuse() {
    if env::var_os(RUNS_CASES).is_some() {
        place_topologies().unwrap();
        let cases = trybuild::TestCases::new();
        cases.compile_fail("fail/*/*.rs");
        return;
    }
    let [program, args @ ..] = test_support::rerun_args();
    let output = Command::new(program)
        .args(args)
        .env(RUNS_CASES, "1")
        .env("CARGO_ENCODED_RUSTFLAGS", FLAGS.join("\x1f"))
        .output();
    test_support::assert_rerun_passed(&output.unwrap());
}

/// `topology!` reads files from the folder of the manifest, which trybuild keeps among what is
/// built.
fn place_topologies() -> io::Result<()> {
    let manifest = Path::new(env!("CARGO_TARGET_TMPDIR")).join("../tests/trybuild/ui");
    fs::create_dir_all(&manifest)?;
    let topologies = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../nebula/tests/topologies");
    for file in fs::read_dir(topologies)? {
        let file = file?;
        fs::copy(file.path(), manifest.join(file.file_name()))?;
    }
    Ok(())
}
