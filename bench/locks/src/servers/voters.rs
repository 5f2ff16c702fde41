//! Three processes with one Raft voter each.

use harness::Failure;
use harness::process::Process;
use tempfile::TempDir;

use super::LockServers;
use crate::voter::NAMES;

/// The voters, with their directories.
pub(super) struct Voters {
    voters: Vec<(Process, String)>,
    directory: TempDir,
}

impl Voters {
    pub(super) fn start() -> Result<Self, Failure> {
        let mut voters = Self { voters: Vec::new(), directory: TempDir::new()? };
        for number in 0..NAMES.len() {
            let seed = voters.voters.first().map(|(_, addr)| addr.clone());
            let voter = voters.start_voter(number, seed.as_deref())?;
            voters.voters.push(voter);
        }
        for (voter, _) in &mut voters.voters {
            let [] = voter.order("ready")?;
        }
        Ok(voters)
    }

    /// Starts a voter. Returns its process and its address.
    fn start_voter(&self, number: usize, seed: Option<&str>) -> Result<(Process, String), Failure> {
        let name = NAMES.get(number).ok_or("invalid voter index")?;
        let directory = self.directory.path().join(name);
        let directory = directory.to_str().ok_or("the temporary directory's path must be UTF-8")?;
        let mut words = vec!["voter", name, directory];
        words.extend(seed);
        let mut process = Process::start(&words)?;
        let addr = process.line()?;
        Ok((process, addr))
    }
}

impl LockServers for Voters {
    fn start_clients(&self, count: usize) -> Result<Process, Failure> {
        let (_, seed) = self.voters.first().ok_or("no voter is running")?;
        let mut process = Process::start(&["client", "nebula", seed, &count.to_string()])?;
        process.line()?;
        Ok(process)
    }

    fn find_leader(&mut self) -> Result<Option<usize>, Failure> {
        for (number, (voter, _)) in self.voters.iter_mut().enumerate() {
            if voter.order("leads")? == [1.0] {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    fn processes(&self) -> Vec<u32> {
        self.voters.iter().map(|(voter, _)| voter.id()).collect()
    }

    fn restart(&mut self, number: usize) -> Result<(), Failure> {
        let (_, seed) = self.voters.get((number + 1) % NAMES.len()).ok_or("a voter is missing")?;
        let started = self.start_voter(number, Some(seed))?;
        let voter = self.voters.get_mut(number).ok_or("invalid voter index")?;
        *voter = started;
        let [] = voter.0.order("ready")?;
        Ok(())
    }

    fn other_product(&self) -> Option<String> {
        None
    }
}
