//! Runs the current test again in a child process.

use std::process::{Command, Output};
use std::{env, thread};

const ISOLATED: &str = "TEST_IS_ISOLATED";

/// Runs the rest of the test in a process of its own. Make it the first statement of a test that
/// measures the heap or the threads, or that installs a global subscriber or panic hook.
#[macro_export]
macro_rules! isolate {
    () => {
        if !$crate::is_isolated() {
            return $crate::rerun_isolated();
        }
    };
}

/// Whether no other test runs in this process.
pub fn is_isolated() -> bool {
    env::var_os(ISOLATED).is_some()
        || env::var("NEXTEST_EXECUTION_MODE").is_ok_and(|mode| mode == "process-per-test")
}

/// Runs the current test in a child process, and panics unless it passes there. See [`isolate!`].
pub fn rerun_isolated() {
    let [program, args @ ..] = rerun_args();
    assert_rerun_passed(&Command::new(program).args(args).env(ISOLATED, "1").output().unwrap());
}

/// The program and arguments that run only the current test, even if it is ignored. Call this on
/// the test's own thread, which libtest names after the test.
pub fn rerun_args() -> [String; 5] {
    let program = env::current_exe().unwrap().display().to_string();
    let test = thread::current().name().expect("must be called on a test's thread").to_owned();
    [program, "--exact".into(), test, "--include-ignored".into(), "--nocapture".into()]
}

/// Prints the output of a run with [`rerun_args`], and panics unless one test ran and passed.
/// Checking the exit status is not enough, because it is also 0 if the filter matched no test.
#[track_caller]
pub fn assert_rerun_passed(output: &Output) {
    let stdout = String::from_utf8_lossy(&output.stdout);
    // The panic message is on stderr. Print it first, because CI truncates long output.
    println!("{}{stdout}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the child process failed: {}", output.status);
    assert!(stdout.contains("test result: ok. 1 passed"), "the child process ran no test");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "ran no test"]
    fn rerun_that_matches_no_test_fails() {
        let [program, ..] = rerun_args();
        assert_rerun_passed(&Command::new(program).arg("no_such_name").output().unwrap());
    }

    #[test]
    fn failure_in_the_child_process_fails_the_test() {
        if env::var_os(ISOLATED).is_some() {
            panic!("deliberate failure of the child");
        }
        assert!(std::panic::catch_unwind(rerun_isolated).is_err());
    }
}
