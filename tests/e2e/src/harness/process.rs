use std::fs;
use std::net::SocketAddr;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::harness::patience::{PATIENCE, until};

/// A server that has reported ready. It is killed on drop, and exits when this process exits.
#[derive(Debug)]
pub struct Process {
    name: String,
    addr: SocketAddr,
    id: String,
    pid: u32,
    child: Child,
    /// The child shuts down when this pipe closes.
    lifeline: Option<ChildStdin>,
    /// The pipe is kept open, so that the child can write.
    _lines: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Starts `command`, which must print `ready <address> <node id>` as its first line.
    ///
    /// # Panics
    /// If the line does not arrive within [`PATIENCE`].
    pub async fn start(name: &str, mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("cannot spawn the process");
        let lifeline = child.stdin.take();
        let stdout = child.stdout.take().expect("a pipe");
        let pid = child.id().expect("the process was already reaped");
        let mut lines = BufReader::new(stdout).lines();
        let line = timeout(PATIENCE, lines.next_line()).await;
        let line = line.unwrap_or_else(|_| panic!("{name} is not ready after {PATIENCE:?}"));
        let line = line
            .expect("cannot read stdout")
            .unwrap_or_else(|| panic!("{name} exited before it was ready"));
        let parts: Vec<_> = line.split(' ').collect();
        let [_, addr, id] = parts[..] else { panic!("unexpected output from {name}: {line:?}") };
        let addr = addr.parse().expect("invalid address");
        let (name, id) = (name.to_owned(), id.to_owned());
        Self { name, addr, id, pid, child, lifeline, _lines: lines }
    }

    /// Returns the server's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the address at which the server can be reached.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the node id, as a string.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub async fn kill(mut self) {
        self.child.kill().await.expect("cannot kill the child");
    }

    /// Starts a graceful shutdown, and returns immediately.
    pub fn dismiss(&mut self) {
        self.lifeline = None;
    }

    /// Starts a graceful shutdown, and waits for the process to exit.
    ///
    /// # Panics
    /// If the process does not exit within [`PATIENCE`].
    pub async fn leave(mut self) -> ExitStatus {
        self.dismiss();
        let left = timeout(PATIENCE, self.child.wait()).await;
        left.unwrap_or_else(|_| panic!("{} did not exit", self.name))
            .expect("cannot wait for the child")
    }

    /// Sends SIGTERM, as a supervisor does, and waits for the process to exit.
    ///
    /// # Panics
    /// If the process does not exit within [`PATIENCE`].
    #[cfg(unix)]
    pub async fn terminate(mut self) -> ExitStatus {
        test_support::process::signal(self.pid, test_support::process::Signal::TERM);
        let ended = timeout(PATIENCE, self.child.wait()).await;
        ended
            .unwrap_or_else(|_| panic!("{} did not exit", self.name))
            .expect("cannot wait for the child")
    }

    /// Suspends the process with SIGSTOP, at an arbitrary point, until it is thawed.
    ///
    /// # Panics
    /// If the process keeps running.
    pub async fn freeze(&self) -> Frozen {
        // A helper shell sends the signals, so that if this process exits, the server is resumed
        // and sees that its stdin is closed.
        const HOLD: &str = "kill -STOP $1; read -r line; kill -CONT $1";
        let mut command = Command::new("sh");
        command.args(["-c", HOLD, "sh", &self.pid.to_string()]).stdin(Stdio::piped());
        let mut shell = command.spawn().expect("cannot spawn a shell");
        let grip = shell.stdin.take().expect("a pipe");
        let frozen = Frozen { shell, grip };
        until("the process stops", async || self.threads().iter().all(|state| *state == 'T')).await;
        frozen
    }

    /// Returns the states of the process's threads, as the OS reports them.
    fn threads(&self) -> Vec<char> {
        let tasks =
            fs::read_dir(format!("/proc/{}/task", self.pid)).expect("the process has exited");
        // A thread may exit while the list is read.
        let stats = tasks.flatten().filter_map(|t| fs::read_to_string(t.path().join("stat")).ok());
        stats.filter_map(|stat| stat.rsplit_once(") ")?.1.chars().next()).collect()
    }
}

/// A suspended process. Dropping this value resumes the process.
#[derive(Debug)]
#[must_use = "the process resumes when this is dropped"]
pub struct Frozen {
    shell: Child,
    grip: ChildStdin,
}

impl Frozen {
    /// Resumes the process with SIGCONT.
    pub async fn thaw(mut self) {
        // An error means that the shell has exited, and has sent SIGCONT.
        let _ = self.grip.write_all(b"\n").await;
        let thawed = timeout(Duration::from_secs(10), self.shell.wait()).await;
        thawed.expect("the shell did not exit").expect("cannot wait for the shell");
    }
}
