//! Measures background load from other programs.

use nix::sys::resource::{UsageWho, getrusage};

use crate::Failure;
use crate::meter::{Mark, Meter};

/// Measures background load during a step. Read it after all of the step's processes have exited.
#[derive(Debug)]
pub struct Load {
    meter: Meter,
    mark: Mark,
    children: f64,
}

impl Load {
    /// Starts the measurement.
    ///
    /// # Errors
    /// The kernel counters cannot be read.
    pub fn begin() -> Result<Self, Failure> {
        let meter = Meter::with(&[]);
        let mark = meter.mark()?;
        Ok(Self { meter, mark, children: children()? })
    }

    /// Background CPU load from other programs, in cores.
    ///
    /// # Errors
    /// The kernel counters cannot be read.
    pub fn others(&self) -> Result<f64, Failure> {
        let used = self.meter.since(self.mark)?;
        let children = (children()? - self.children) / used.lasted.as_secs_f64();
        Ok((used.others - children).max(0.0))
    }
}

/// The CPU time of all child processes that have exited, in seconds.
fn children() -> Result<f64, Failure> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let times = [usage.user_time(), usage.system_time()];
    Ok(times.iter().map(|time| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6).sum())
}

/// Formats the machine's load during each step.
pub fn text(loads: &[f64]) -> String {
    let loads: Vec<_> = loads.iter().map(|load| format!("{load:.2}")).collect();
    format!("Cores kept busy by other programs in each step: {}.\n", loads.join(", "))
}
