//! Child processes that re-execute this binary in another role.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use crate::Failure;

/// Grace period for a child process to exit, in steps of 10 ms.
const EXIT_POLLS: usize = 200;

/// A child process, terminated on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Closed first, so that the process can stop its own child processes.
    orders: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl Process {
    /// Starts this program with these arguments.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(words: &[&str]) -> Result<Self, Failure> {
        Self::start_program(&std::env::current_exe()?, words)
    }

    /// Starts another build of this program.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start_program(program: &Path, words: &[&str]) -> Result<Self, Failure> {
        let mut command = Command::new(program);
        let command = command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let orders = child.stdin.take();
        let output =
            BufReader::new(child.stdout.take().ok_or("cannot capture the child's stdout")?);
        Ok(Self { child, orders, output })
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

    /// Sends a command and waits for the numbers in its reply.
    ///
    /// # Errors
    /// The command failed, or the reply does not contain exactly `N` numbers.
    pub fn order<const N: usize>(&mut self, order: &str) -> Result<[f64; N], Failure> {
        let orders = self.orders.as_mut().ok_or("the child's stdin is closed")?;
        writeln!(orders, "{order}")?;
        let line = self.line()?;
        if let Some(why) = line.strip_prefix("failed ") {
            return Err(format!("`{order}`: {why}").into());
        }
        let numbers = line.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        numbers.try_into().map_err(|_| format!("`{order}`: unexpected reply `{line}`").into())
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.orders.take());
        for _ in 0..EXIT_POLLS {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
