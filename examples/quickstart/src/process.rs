//! Runs a server as a child process.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, timeout, timeout_at};

use crate::lifeline::GRACE;

/// Timeout for a server to become ready.
pub const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// The longest first line a server may write, in bytes.
const MAX_LINE_BYTES: u64 = 256;

/// A server that is ready. It is killed with SIGKILL when dropped.
#[derive(Debug)]
pub struct ServerProcess {
    name: String,
    pid: u32,
    addr: SocketAddr,
    child: Child,
    /// The child's standard input: the child exits when this closes.
    lifeline: ChildStdin,
}

/// An error of a server process.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// The process could not be started, killed or waited for.
    #[error("cannot {what} server {name}: {error}")]
    System {
        /// The name of the server.
        name: String,
        /// The failed operation.
        what: &'static str,
        /// The OS error.
        #[source]
        error: io::Error,
    },
    /// The process exited before it was ready.
    #[error("server {name} exited before it was ready ({status}); its log: {log}")]
    Exited {
        /// The name of the server.
        name: String,
        /// The exit status.
        status: ExitStatus,
        /// The tail of the server's log.
        log: String,
    },
    /// The process was not ready in time, and was killed.
    #[error("server {name} was not ready within {} s; its log: {log}", READY_TIMEOUT.as_secs())]
    TimedOut {
        /// The name of the server.
        name: String,
        /// The tail of the server's log.
        log: String,
    },
    /// The process printed a first line other than `ready <address>`, and was killed.
    #[error("unexpected output from server {name}: expected `ready <address>`, got {line:?}")]
    UnexpectedOutput {
        /// The name of the server.
        name: String,
        /// The first line of its output.
        line: String,
    },
    /// There is no running server with this name.
    #[error("server {0} is not running")]
    NotRunning(String),
}

impl ServerProcess {
    /// Starts `command` and waits until it is ready. Its standard error is appended to `log`.
    ///
    /// # Errors
    /// The process cannot be started, exits early, is not ready within [`READY_TIMEOUT`] or prints
    /// an unexpected line. No process is left behind.
    pub async fn start(
        name: &str,
        mut command: Command,
        log: PathBuf,
    ) -> Result<Self, ProcessError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        let system = |error| system(name, "start", error);
        let errors = File::options().create(true).append(true).open(&log).map_err(system)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors).kill_on_drop(true);
        let mut child = command.spawn().map_err(system)?;
        let gone = || system(io::Error::other("the child has no pipes or no process id"));
        let lifeline = child.stdin.take().ok_or_else(gone)?;
        let stdout = child.stdout.take().ok_or_else(gone)?;
        let pid = child.id().ok_or_else(gone)?;

        let line = match timeout_at(deadline, first_line(stdout)).await {
            Ok(line) => line.map_err(system)?,
            Err(_) => {
                return Err(ProcessError::TimedOut { name: name.to_owned(), log: tail(&log) });
            }
        };
        if let Some(addr) = line.strip_prefix("ready ").and_then(|addr| addr.trim().parse().ok()) {
            return Ok(Self { name: name.to_owned(), pid, addr, child, lifeline });
        }
        if line.is_empty()
            && let Ok(status) = timeout_at(deadline, child.wait()).await
        {
            let status = status.map_err(system)?;
            return Err(ProcessError::Exited { name: name.to_owned(), status, log: tail(&log) });
        }
        Err(ProcessError::UnexpectedOutput { name: name.to_owned(), line })
    }

    /// The server's listen address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The server's process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Whether the process has exited, for example because the user killed it.
    ///
    /// # Errors
    /// An OS error, which is not expected for a child process.
    pub fn has_exited(&mut self) -> Result<bool, ProcessError> {
        let status =
            self.child.try_wait().map_err(|error| system(&self.name, "wait for", error))?;
        Ok(status.is_some())
    }

    /// Kills the server with SIGKILL (or the platform's equivalent) and waits for it to exit.
    ///
    /// # Errors
    /// An OS error, which is not expected for a child process.
    pub async fn kill(mut self) -> Result<ExitStatus, ProcessError> {
        self.child.start_kill().map_err(|error| system(&self.name, "kill", error))?;
        self.wait().await
    }

    /// Shuts the server down gracefully, and kills it after twice [`GRACE`].
    ///
    /// # Errors
    /// An OS error, which is not expected for a child process.
    pub async fn stop(self) -> Result<ExitStatus, ProcessError> {
        let Self { name, mut child, lifeline, .. } = self;
        drop(lifeline);
        if let Ok(status) = timeout(2 * GRACE, child.wait()).await {
            return status.map_err(|error| system(&name, "wait for", error));
        }
        child.start_kill().map_err(|error| system(&name, "kill", error))?;
        child.wait().await.map_err(|error| system(&name, "wait for", error))
    }

    async fn wait(&mut self) -> Result<ExitStatus, ProcessError> {
        self.child.wait().await.map_err(|error| system(&self.name, "wait for", error))
    }
}

/// Reads the first line, which is empty at EOF. Later output is read and discarded, so that the
/// child never blocks on a full pipe.
async fn first_line(stdout: ChildStdout) -> io::Result<String> {
    let mut limited = BufReader::new(stdout.take(MAX_LINE_BYTES));
    let mut line = String::new();
    limited.read_line(&mut line).await?;
    let mut rest = limited.into_inner().into_inner();
    tokio::spawn(async move { tokio::io::copy(&mut rest, &mut tokio::io::sink()).await });
    Ok(line.trim_end().to_owned())
}

/// The last lines of a log, on one line.
fn tail(log: &Path) -> String {
    const LINES: usize = 8;
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().collect();
    match lines.get(lines.len().saturating_sub(LINES)..) {
        Some(last) if !last.is_empty() => last.join(" | "),
        _ => "empty".to_owned(),
    }
}

fn system(name: &str, what: &'static str, error: io::Error) -> ProcessError {
    ProcessError::System { name: name.to_owned(), what, error }
}

#[cfg(all(test, unix))]
mod tests {
    use std::assert_matches;
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    async fn start(script: &str) -> Result<ServerProcess, ProcessError> {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        ServerProcess::start("s1", command, dir.path().join("s1.log")).await
    }

    const EXITS_AT_EOF: &str = "echo ready 127.0.0.1:9; cat >/dev/null; exit 7";

    #[tokio::test]
    async fn server_exits_when_its_stdin_closes() {
        let server = start(EXITS_AT_EOF).await.unwrap();
        assert_eq!(server.addr(), "127.0.0.1:9".parse().unwrap());
        assert_eq!(server.stop().await.unwrap().code(), Some(7));
    }

    #[tokio::test]
    async fn killed_server_exits_with_sigkill() {
        let server = start("trap '' TERM INT HUP; echo ready 127.0.0.1:9; exec cat").await.unwrap();
        assert_eq!(server.kill().await.unwrap().signal(), Some(9));
    }

    #[tokio::test]
    async fn server_output_is_drained() {
        let script = "echo ready 127.0.0.1:9; head -c 1000000 /dev/zero; exit 0";
        assert_eq!(start(script).await.unwrap().stop().await.unwrap().code(), Some(0));
    }

    #[tokio::test]
    async fn early_exit_error_includes_the_log() {
        let Err(error) = start("echo no such table >&2; exit 2").await else { panic!() };
        let message = error.to_string();
        assert!(message.contains("exit status: 2"), "{message}");
        assert!(message.ends_with("its log: no such table"), "{message}");
    }

    #[tokio::test]
    async fn ready_line_without_an_address_is_rejected() {
        for line in ["ready", "ready here", "hello", &"x".repeat(10_000)] {
            let Err(error) = start(&format!("echo {line}; cat >/dev/null")).await else { panic!() };
            assert_matches!(error, ProcessError::UnexpectedOutput { .. }, "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_server_times_out() {
        let Err(error) = start("exec cat").await else { panic!() };
        assert_matches!(error, ProcessError::TimedOut { .. }, "{error}");
    }
}
