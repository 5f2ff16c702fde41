//! The processes of one round: a server and its client.

use harness::Failure;
use harness::meter::cpu_time;
use harness::process::Process;

use crate::candidates::Candidate;

/// A server and a client that is connected to it.
#[derive(Debug)]
pub struct Pair {
    client: Process,
    server: Process,
}

impl Pair {
    /// Starts both processes, and waits until they are connected.
    ///
    /// # Errors
    /// A process exits.
    pub fn start(candidate: &Candidate) -> Result<Self, Failure> {
        let mut server = Process::start(&["server", candidate.id])?;
        let line = server.line()?;
        let addr = line.split_whitespace().next().ok_or("the server did not report its address")?;
        let mut client = Process::start(&["client", candidate.id, addr])?;
        client.line()?;
        Ok(Self { client, server })
    }

    /// Sends a command to the client, and waits for the numbers in its reply.
    ///
    /// # Errors
    /// The command failed.
    pub fn order<const N: usize>(&mut self, order: &str) -> Result<[f64; N], Failure> {
        self.client.order(order)
    }

    /// The CPU time that the server and the client have used so far, in seconds.
    ///
    /// # Errors
    /// A process has exited.
    pub fn cpu(&self) -> Result<[f64; 2], Failure> {
        let [server, client] = [&self.server, &self.client].map(|process| cpu_time(process.id()));
        Ok([server?.as_secs_f64(), client?.as_secs_f64()])
    }
}
