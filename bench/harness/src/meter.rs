//! Measures the resource usage of processes from kernel counters.

use std::time::{Duration, Instant};

use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::Failure;

/// The ticks per second in `/proc`, the same on all current Linux systems.
const TICKS: f64 = 100.0;

/// Measures the CPU time of some processes, including system time, and of the rest of the machine.
#[derive(Clone, Debug)]
pub struct Meter {
    processes: Vec<u32>,
}

/// The start of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    at: Instant,
    used: Duration,
    machine: Duration,
}

/// The resources used since a [`Mark`].
#[derive(Clone, Copy, Debug)]
pub struct Used {
    /// The time since the mark.
    pub lasted: Duration,
    /// CPU time of the processes.
    pub cpu: Duration,
    /// Background CPU load from all other processes, in cores.
    pub others: f64,
}

impl Meter {
    /// Creates a meter for this process and the PIDs in `others`.
    pub fn with(others: &[u32]) -> Self {
        let mut processes = others.to_vec();
        processes.push(std::process::id());
        Self { processes }
    }

    /// Starts a measurement.
    ///
    /// # Errors
    /// One of the processes has exited.
    pub fn mark(&self) -> Result<Mark, Failure> {
        Ok(Mark { at: Instant::now(), used: self.used()?, machine: machine()? })
    }

    /// The resources used since the mark.
    ///
    /// # Errors
    /// One of the processes has exited.
    pub fn since(&self, mark: Mark) -> Result<Used, Failure> {
        let (lasted, cpu) = (mark.at.elapsed(), self.used()?.saturating_sub(mark.used));
        let machine = machine()?.saturating_sub(mark.machine);
        let others = machine.saturating_sub(cpu).as_secs_f64() / lasted.as_secs_f64();
        Ok(Used { lasted, cpu, others })
    }

    fn used(&self) -> Result<Duration, Failure> {
        self.processes.iter().map(|process| cpu_time(*process)).sum()
    }
}

/// The total CPU time of a process.
///
/// # Errors
/// The process has exited.
pub fn cpu_time(process: u32) -> Result<Duration, Failure> {
    let clock = clock_getcpuclockid(Pid::from_raw(process.cast_signed()))?;
    Ok(clock_gettime(clock)?.into())
}

/// The busy time of all cores since boot, with a resolution of 10 ms.
fn machine() -> Result<Duration, Failure> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let first = stat.lines().next().ok_or("/proc/stat is empty")?;
    // The first seven fields: user, nice, system, idle, iowait, irq, softirq. The eighth, steal
    // time, is excluded because other virtual machines consumed it.
    let fields = first.split_whitespace().skip(1).take(7).enumerate();
    let busy = fields.filter(|(at, _)| !matches!(at, 3 | 4));
    let ticks = busy.map(|(_, text)| text.parse::<f64>()).sum::<Result<f64, _>>()?;
    Ok(Duration::from_secs_f64(ticks / TICKS))
}
