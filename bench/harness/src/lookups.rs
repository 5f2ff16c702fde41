//! The workload of the benchmarks `dht` and `kad`: sequential lookups of keys with one provider.

use std::time::{Duration, Instant};

use crate::Failure;
use crate::meter::cpu_time;

/// The processes that publish and store records.
pub const SERVERS: usize = 3;
/// The keys of each server. Together, they stay within libp2p-kad's default limit.
const KEYS: usize = 300;
/// Candidates take turns, so that a change of the machine's load affects all of them.
pub const ROUNDS: usize = 20;

/// The keys that a server provides.
pub fn keys(server: usize) -> impl Iterator<Item = String> {
    (0..KEYS).map(move |number| format!("file/{server}/{number}"))
}

/// The measurements of one candidate.
#[derive(Debug, Default)]
pub struct Samples {
    latencies: Vec<Duration>,
    cpu: Duration,
}

impl Samples {
    /// Looks up each key once. `look_up` returns the number of providers.
    ///
    /// # Errors
    ///
    /// A lookup fails, or does not find exactly one provider.
    pub async fn round(
        &mut self,
        servers: &[u32],
        mut look_up: impl AsyncFnMut(&str) -> Result<usize, Failure>,
    ) -> Result<(), Failure> {
        let cpu = || {
            servers
                .iter()
                .copied()
                .chain([std::process::id()])
                .map(cpu_time)
                .sum::<Result<Duration, _>>()
        };
        let before = cpu()?;
        for key in (0..SERVERS).flat_map(keys) {
            let began = Instant::now();
            let found = look_up(&key).await?;
            self.latencies.push(began.elapsed());
            if found != 1 {
                return Err(format!("`{key}` has {found} providers").into());
            }
        }
        self.cpu += cpu()? - before;
        Ok(())
    }

    /// Prints the median, the 99th percentile and the CPU time per lookup as a row in Markdown.
    pub fn print(mut self, name: &str) {
        self.latencies.sort();
        let count = self.latencies.len();
        let [median, tail] = [50, 99].map(|percent| self.latencies[count * percent / 100]);
        println!("| {name} | {median:.1?} | {tail:.1?} | {:.1?} |", self.cpu / count as u32);
    }
}
