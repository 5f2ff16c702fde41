//! Processes with one node each, in one cluster.

use harness::Failure;
use harness::process::Process;

/// The seed node, in its own process.
#[derive(Debug)]
pub struct FirstNode {
    /// The node's process.
    pub process: Process,
    addr: String,
}

impl FirstNode {
    /// Starts the process.
    ///
    /// # Errors
    /// The node does not start.
    pub fn start() -> Result<Self, Failure> {
        let mut process = Process::start(&["node"])?;
        let addr = process.line()?;
        Ok(Self { process, addr })
    }

    /// Starts a process whose node joins through this seed.
    ///
    /// # Errors
    /// The node does not start.
    pub fn join(&self) -> Result<Process, Failure> {
        let mut process = Process::start(&["node", &self.addr])?;
        process.line()?;
        Ok(process)
    }
}
