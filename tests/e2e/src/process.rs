use std::fs;
use std::net::SocketAddr;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::patience::{PATIENCE, until};

/// A server that has reported that it is ready. It is killed when this value is dropped, and ends
/// when this process ends.
#[derive(Debug)]
pub struct Process {
    name: String,
    addr: SocketAddr,
    id: String,
    pid: u32,
    child: Child,
    /// The child leaves when this pipe closes.
    lifeline: Option<ChildStdin>,
    /// The pipe is kept open, so that the child can write.
    _lines: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Starts `command`, which must print `ready <address> <node id>` as its first line.
    ///
    /// # Panics
    /// If it does not within [`PATIENCE`].
    pub async fn start(name: &str, mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("a process");
        let lifeline = child.stdin.take();
        let stdout = child.stdout.take().expect("a pipe");
        let pid = child.id().expect("a process that was not waited for");
        let mut lines = BufReader::new(stdout).lines();
        let line = timeout(PATIENCE, lines.next_line()).await;
        let line = line.unwrap_or_else(|_| panic!("{name} is not ready after {PATIENCE:?}"));
        let line =
            line.expect("text").unwrap_or_else(|| panic!("{name} ended before it was ready"));
        let parts: Vec<_> = line.split(' ').collect();
        let [_, addr, id] = parts[..] else { panic!("{name} said {line:?}") };
        let addr = addr.parse().expect("an address");
        let (name, id) = (name.to_owned(), id.to_owned());
        Self { name, addr, id, pid, child, lifeline, _lines: lines }
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the address at which it can be reached.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the identity of its node, as text.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns its process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Kills it with SIGKILL and waits for its end.
    pub async fn kill(mut self) {
        self.child.kill().await.expect("a child of ours");
    }

    /// Starts an orderly shutdown, and returns at once.
    pub fn dismiss(&mut self) {
        self.lifeline = None;
    }

    /// Starts an orderly shutdown, and waits for its end.
    ///
    /// # Panics
    /// If it does not within [`PATIENCE`].
    pub async fn leave(mut self) -> ExitStatus {
        self.dismiss();
        let left = timeout(PATIENCE, self.child.wait()).await;
        left.unwrap_or_else(|_| panic!("{} does not leave", self.name)).expect("a child of ours")
    }

    /// Sends SIGTERM, as a supervisor does, and waits for its end.
    ///
    /// # Panics
    /// If it does not within [`PATIENCE`].
    #[cfg(unix)]
    pub async fn terminate(mut self) -> ExitStatus {
        test_support::process::signal(self.pid, test_support::process::Signal::TERM);
        let ended = timeout(PATIENCE, self.child.wait()).await;
        ended.unwrap_or_else(|_| panic!("{} does not end", self.name)).expect("a child of ours")
    }

    /// Stops it with SIGSTOP, in the middle of whatever it is doing, until it is thawed.
    ///
    /// # Panics
    /// If it continues to run.
    pub async fn freeze(&self) -> Frozen {
        // A shell stops the process. If this process ends, the shell lets the server continue,
        // which then sees that its pipe is closed.
        const HOLD: &str = "kill -STOP $1; read -r line; kill -CONT $1";
        let mut command = Command::new("sh");
        command.args(["-c", HOLD, "sh", &self.pid.to_string()]).stdin(Stdio::piped());
        let mut shell = command.spawn().expect("a shell");
        let grip = shell.stdin.take().expect("a pipe");
        let frozen = Frozen { shell, grip };
        until("the process stops", async || self.threads().iter().all(|state| *state == 'T')).await;
        frozen
    }

    /// Returns the states of its threads, as the system names them.
    fn threads(&self) -> Vec<char> {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid)).expect("a living process");
        // A thread may end while the list is read.
        let stats = tasks.flatten().filter_map(|t| fs::read_to_string(t.path().join("stat")).ok());
        stats.filter_map(|stat| stat.rsplit_once(") ")?.1.chars().next()).collect()
    }
}

/// A process that is stopped. Dropping it lets the process continue.
#[derive(Debug)]
#[must_use = "the process goes on when this is dropped"]
pub struct Frozen {
    shell: Child,
    grip: ChildStdin,
}

impl Frozen {
    /// Lets the process continue with SIGCONT.
    pub async fn thaw(mut self) {
        // An error means that the shell has ended, and has sent SIGCONT.
        let _ = self.grip.write_all(b"\n").await;
        let thawed = timeout(Duration::from_secs(10), self.shell.wait()).await;
        thawed.expect("a shell that ends").expect("a child of ours");
    }
}
