//! Runs a closure in a copy of this process.

use std::io::{self, Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitStatus;

/// The exit status of a Rust program that has panicked.
const PANICKED: i32 = 101;

/// Returns the bytes that `work` returns in a child process, and panics if the child fails.
pub(crate) fn in_child(work: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let (mut reader, mut writer) = io::pipe().unwrap();
    let child = fork();
    if child == 0 {
        let is_ok = catch_unwind(AssertUnwindSafe(|| writer.write_all(&work()).unwrap())).is_ok();
        let _ = io::stdout().flush();
        // SAFETY: `_exit` has no preconditions. It skips the exit handlers of the parent.
        unsafe { libc::_exit(if is_ok { 0 } else { PANICKED }) }
    }
    drop(writer);
    let mut result = Vec::new();
    reader.read_to_end(&mut result).unwrap();
    let mut status = 0;
    // SAFETY: `status` is valid for writes.
    let waited = unsafe { libc::waitpid(child, &raw mut status, 0) };
    assert_eq!(waited, child, "cannot wait for the run: {}", io::Error::last_os_error());
    let status = ExitStatus::from_raw(status);
    assert!(status.success(), "the run failed: {status}");
    result
}

/// Returns the id of the child in the parent, and 0 in the child.
fn fork() -> libc::pid_t {
    let mut stdout = io::stdout().lock();
    let _stderr = io::stderr().lock();
    // Otherwise both processes would print the buffered output.
    stdout.flush().unwrap();
    // SAFETY: The child must need no lock that another thread holds. The only other thread of an
    // isolated test is the test harness, which waits or prints. This thread holds the locks of the
    // output, and glibc takes those of its allocator.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "cannot fork: {}", io::Error::last_os_error());
    if child == 0 {
        // SAFETY: This option takes a signal number, which the child gets if the test is killed.
        unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong) };
    }
    child
}
