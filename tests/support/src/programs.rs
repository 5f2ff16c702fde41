//! Finds the external programs that some tests need.

use std::env;
use std::path::PathBuf;

/// Returns the path of a program in `PATH`.
///
/// # Panics
/// If the program is not found.
#[track_caller]
pub fn require(program: &str) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let name = format!("{program}{}", env::consts::EXE_SUFFIX);
    let found = env::split_paths(&path).map(|dir| dir.join(&name)).find(|file| file.is_file());
    let Some(found) = found else {
        panic!("this test needs `{program}` in PATH: `.ci/run install` installs it on Debian");
    };
    found
}

/// Returns the path of a program of another package, for which Cargo sets no `CARGO_BIN_EXE_…`.
///
/// # Panics
/// If the program has not been built.
#[track_caller]
pub fn workspace_program(program: &str) -> PathBuf {
    // Test programs are in `build/PACKAGE/HASH/out`, and `build` is next to the other programs.
    let test = env::current_exe().unwrap();
    let build = test.ancestors().nth(4).expect("the test must run from the target folder");
    let path = build.with_file_name(format!("{program}{}", env::consts::EXE_SUFFIX));
    assert!(path.is_file(), "this test needs `{program}`: `.ci/run test-all --no-run` builds it");
    path
}

/// A command that runs a bash script in network namespaces with two NATs, each `easy` or `hard`.
/// `tests/support/wide-network` describes them. Further arguments are `$@` of the script.
///
/// # Panics
/// Without root, iproute2 or nftables.
#[cfg(target_os = "linux")]
#[track_caller]
pub fn wide_network(nats: [&str; 2], script: &str) -> std::process::Command {
    assert!(rustix::process::geteuid().is_root(), "this test needs root for network namespaces");
    for program in ["ip", "nft", "unshare"] {
        require(program);
    }
    let mut command =
        std::process::Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/wide-network"));
    command.args(nats).arg(script);
    command
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic = "needs `no-such-program` in PATH"]
    fn missing_program_fails_the_test() {
        super::require("no-such-program");
    }
}
