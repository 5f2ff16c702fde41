//! Child processes that run this program in other roles, and the protocol that controls them.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use harness::Failure;

/// A child process, terminated on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Closed first, so that the process can stop its own child processes.
    commands: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

/// A server that is ready.
#[derive(Debug)]
pub struct Server {
    /// The address, in the format used by the system under test.
    pub addr: String,
    /// The PIDs of the server's processes.
    pub pids: Vec<u32>,
    _process: Process,
}

/// A client that is connected to a server.
#[derive(Debug)]
pub struct Client {
    process: Process,
}

impl Process {
    /// Starts this program with these arguments, optionally pinned to one core.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(words: &[&str], core: Option<usize>) -> Result<Self, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(words);
        if let Some(core) = core {
            command.args(["--core", &core.to_string()]);
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let commands = child.stdin.take();
        let output =
            BufReader::new(child.stdout.take().ok_or("cannot capture the child's stdout")?);
        Ok(Self { child, commands, output })
    }

    /// Reads the next line of output.
    ///
    /// # Errors
    /// The process has exited. The cause is on its stderr, which it inherits from this process.
    pub fn line(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        match self.output.read_line(&mut line)? {
            0 => Err("the child process exited before it replied".into()),
            _ => Ok(line.trim_end().to_owned()),
        }
    }

    fn send(&mut self, order: &str) -> Result<(), Failure> {
        let commands = self.commands.as_mut().ok_or("the child's stdin is closed")?;
        Ok(writeln!(commands, "{order}")?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.commands.take());
        // A hung server must not block the comparison.
        for _ in 0..100 {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Server {
    /// Starts a server and waits until it is ready.
    ///
    /// # Errors
    /// The process exits before it is ready.
    pub fn start(words: &[&str], core: Option<usize>) -> Result<Self, Failure> {
        let words: Vec<_> = std::iter::once("serve").chain(words.iter().copied()).collect();
        let mut process = Process::start(&words, core)?;
        let line = process.line()?;
        let mut parts = line.split_whitespace().skip(1);
        let addr = parts.next().ok_or("the server did not report its address")?.to_owned();
        let mut pids = parts.map(str::parse).collect::<Result<Vec<u32>, _>>()?;
        pids.push(process.child.id());
        Ok(Self { addr, pids, _process: process })
    }
}

impl Client {
    /// Starts a client of a server and waits until it is connected.
    ///
    /// # Errors
    /// The process exits before it is connected.
    pub fn start(id: &str, server: &Server, core: Option<usize>) -> Result<Self, Failure> {
        Self::start_for(id, &server.addr, &server.pids, core)
    }

    /// Starts a client for servers in these processes, one of which is at `addr`.
    ///
    /// # Errors
    /// The process exits before it is connected.
    pub fn start_for(
        id: &str,
        addr: &str,
        pids: &[u32],
        core: Option<usize>,
    ) -> Result<Self, Failure> {
        let pids: Vec<_> = pids.iter().map(u32::to_string).collect();
        let mut words = vec!["drive", id, addr];
        words.extend(pids.iter().map(String::as_str));
        let mut process = Process::start(&words, core)?;
        process.line()?;
        Ok(Self { process })
    }

    /// Sends a command and waits for the result.
    ///
    /// # Errors
    /// The command failed.
    pub fn order(&mut self, order: &str) -> Result<String, Failure> {
        self.process.send(order)?;
        let line = self.process.line()?;
        match line.strip_prefix("failed ") {
            Some(why) => Err(format!("`{order}`: {why}").into()),
            None => Ok(line),
        }
    }

    /// The PID of the client process.
    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }
}

/// Removes the environment variables that `cargo run` set for this process. They would make cargo
/// rebuild `ring` and all its dependents.
pub fn forget_package(command: &mut Command) {
    let is_of_package = |name: &str| {
        name == "OUT_DIR" || name.starts_with("CARGO_MANIFEST_") || name.starts_with("CARGO_PKG_")
    };
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_of_package) {
            command.env_remove(name);
        }
    }
}
